//! A pod's CSI volume, and what its CSIDriver allows.

use std::collections::BTreeMap;

use client::object;
use k8s_openapi::api::{
    core::v1::{Pod, SecretReference, Volume},
    storage::v1::CSIDriverSpec,
};
use sha2::{Digest, Sha256};
use shared::storage::{check_lifecycle_mode, csi_source, is_block, mount_options, unique_volume_name};

use crate::{
    plugins::messages::csi::volume_capability::{AccessMode, MountVolume, access_mode::Mode},
    podenv::env::{BoundClaim, Sources},
};

/// A volume in CSI terms.
pub struct CsiVolume {
    pub driver: String,
    pub handle: String,
    /// The name of its directory.
    pub name: String,
    pub attributes: BTreeMap<String, String>,
    pub mount: MountVolume,
    pub access_modes: Vec<String>,
    pub read_only: bool,
    pub stage_secret: Option<SecretReference>,
    pub publish_secret: Option<SecretReference>,
    pub expand_secret: Option<SecretReference>,
    /// `None` for an inline ephemeral volume.
    pub bound_claim: Option<BoundClaim>,
}

impl CsiVolume {
    pub fn from_pod_volume(pod: &Pod, volume: &Volume, sources: &Sources) -> Option<CsiVolume> {
        if let Some(source) = &volume.csi {
            let secret = source.node_publish_secret_ref.as_ref().map(|secret| SecretReference {
                name: Some(secret.name.clone()),
                namespace: pod.metadata.namespace.clone(),
            });
            return Some(CsiVolume {
                driver: source.driver.clone(),
                handle: format!("csi-{}", hex::encode(Sha256::digest([object::uid(pod), &volume.name].concat()))),
                name: volume.name.clone(),
                attributes: source.volume_attributes.clone().unwrap_or_default(),
                mount: MountVolume { fs_type: source.fs_type.clone().unwrap_or_default(), ..MountVolume::default() },
                access_modes: vec!["ReadWriteOnce".to_owned()],
                read_only: source.read_only == Some(true),
                stage_secret: None,
                publish_secret: secret,
                expand_secret: None,
                bound_claim: None,
            });
        }
        let claim = shared::storage::claim_of(pod, volume)?;
        let bound_claim = sources.bound_claims.get(&claim)?.as_ref().ok()?.clone();
        let (found, source) = (bound_claim.volume.clone(), csi_source(&bound_claim.volume)?.clone());
        let spec = found.spec.clone().unwrap_or_default();
        let claim_read_only = volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only) == Some(true);
        Some(CsiVolume {
            driver: source.driver,
            handle: source.volume_handle,
            name: object::name(&*found).to_owned(),
            attributes: source.volume_attributes.unwrap_or_default(),
            mount: MountVolume {
                fs_type: source.fs_type.unwrap_or_default(),
                mount_flags: mount_options(&found),
                ..MountVolume::default()
            },
            access_modes: spec.access_modes.unwrap_or_default(),
            read_only: claim_read_only || source.read_only == Some(true),
            stage_secret: source.node_stage_secret_ref,
            publish_secret: source.node_publish_secret_ref,
            expand_secret: source.node_expand_secret_ref,
            bound_claim: Some(bound_claim),
        })
    }

    /// Maps the first access mode to the CSI enum. `multi_writer_aware` says whether the driver has the
    /// `SINGLE_NODE_MULTI_WRITER` capability.
    pub fn access_mode(&self, multi_writer_aware: bool) -> AccessMode {
        let mode = match (self.access_modes.first().map(String::as_str), multi_writer_aware) {
            (Some("ReadOnlyMany"), _) => Mode::MultiNodeReaderOnly,
            (Some("ReadWriteMany"), _) => Mode::MultiNodeMultiWriter,
            (Some("ReadWriteOncePod"), true) => Mode::SingleNodeSingleWriter,
            (_, true) => Mode::SingleNodeMultiWriter,
            (_, false) => Mode::SingleNodeWriter,
        };
        AccessMode { mode: mode.into() }
    }

    pub fn unique_name(&self) -> String {
        unique_volume_name(&self.driver, &self.handle)
    }

    pub fn is_block(&self) -> bool {
        self.bound_claim.as_ref().is_some_and(|bound_claim| is_block(&bound_claim.volume))
    }

    /// Unique per driver and volume.
    pub fn staging_path(&self) -> String {
        let digest = hex::encode(Sha256::digest(&self.handle));
        format!("/var/lib/kubelet/plugins/kubernetes.io/csi/{}/{digest}/globalmount", self.driver)
    }

    pub fn check_lifecycle_mode(&self, driver_spec: Option<&CSIDriverSpec>) -> Result<(), String> {
        let mode = if self.bound_claim.is_some() { "Persistent" } else { "Ephemeral" };
        check_lifecycle_mode(&self.driver, driver_spec, mode)
    }

    /// Whether the node applies `fsGroup`, unless the driver can do so itself.
    pub fn supports_fs_group(&self, driver_spec: &CSIDriverSpec) -> bool {
        if self.read_only || self.is_block() {
            return false;
        }
        let is_single_node = |mode: &String| matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod");
        match driver_spec.fs_group_policy.as_deref() {
            Some("File") => true,
            Some("None") => false,
            _ => !self.mount.fs_type.is_empty() && self.access_modes.iter().any(is_single_node),
        }
    }
}
