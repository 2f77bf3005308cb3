//! An index of the Secrets that a node needs to mount CSI volumes. Pure.

use api::json::{non_empty_str, str_field};
use kinds::catalog::core;
use serde_json::Value;
use store::KeyValue;

use crate::{
    authz::node_graph::{ReferenceKind, ReferencedObject},
    storage::{index::Index, keys},
    util::multimap::MultiMap,
};

const SECRET_REF_FIELDS: [&str; 3] = ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];

/// The claims of the PersistentVolumes that reference each Secret.
#[derive(Default)]
pub struct VolumeSecrets(MultiMap<ReferencedObject, ReferencedObject>);

impl VolumeSecrets {
    pub fn claims(&self, secret: &ReferencedObject) -> Vec<&ReferencedObject> {
        self.0.get(secret)
    }
}

impl Index for VolumeSecrets {
    const LOGS_UNDECODABLE: bool = false;

    fn ranges() -> Vec<keys::Range> {
        vec![keys::collection(core("persistentvolumes"), "")]
    }

    fn add(&mut self, stored: &KeyValue) {
        let volume: Value = serde_json::from_slice(&stored.value).unwrap_or_default();
        for secret in secrets(&volume) {
            self.0.add(secret, claim_of(&volume));
        }
    }

    fn remove(&mut self, stored: &KeyValue) {
        let volume: Value = serde_json::from_slice(&stored.value).unwrap_or_default();
        for secret in secrets(&volume) {
            self.0.remove(&secret, &claim_of(&volume));
        }
    }
}

pub fn claim_of(volume: &Value) -> ReferencedObject {
    let claim_ref = &volume["spec"]["claimRef"];
    let namespace = str_field(claim_ref, "namespace").to_owned();
    ReferencedObject { kind: ReferenceKind::Claim, namespace, name: str_field(claim_ref, "name").to_owned() }
}

fn secrets(volume: &Value) -> impl Iterator<Item = ReferencedObject> {
    SECRET_REF_FIELDS.into_iter().filter_map(move |field| {
        let secret_ref = &volume["spec"]["csi"][field];
        Some(ReferencedObject::secret(str_field(secret_ref, "namespace"), non_empty_str(secret_ref, "name")?))
    })
}
