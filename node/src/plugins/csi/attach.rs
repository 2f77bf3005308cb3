//! Waits until a volume is attached to this node, and can no longer be detached.

use std::{collections::BTreeMap, time::Duration};

use client::{Client, object};
use k8s_openapi::api::{
    core::v1::Node,
    storage::v1::{CSIDriverSpec, VolumeAttachment},
};
use shared::storage::{attachment_name, csi_source};
use tonic::Code;
use utils::Backoff;

use super::{Error, volume::CsiVolume};

/// The kubelet's limit.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(120);
/// Backoff bounds for polling the Node and the VolumeAttachment.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(3);

/// Returns the publish context.
pub async fn wait(
    client: &Client,
    volume: &CsiVolume,
    driver_spec: &CSIDriverSpec,
    node: &str,
) -> Result<BTreeMap<String, String>, Error> {
    let work = async {
        wait_reported_in_use(client, volume, node).await?;
        wait_attached(client, volume, driver_spec, node).await
    };
    let timed_out = |_| format!("driver {} did not attach the volume within {ATTACH_TIMEOUT:?}", volume.driver);
    tokio::time::timeout(ATTACH_TIMEOUT, work).await.map_err(timed_out)?
}

/// The attach/detach controller detaches no volume that is in the Node's `volumesInUse`.
async fn wait_reported_in_use(client: &Client, volume: &CsiVolume, node: &str) -> client::Result<()> {
    let mut backoff = Backoff::new(POLL_MIN, POLL_MAX);
    loop {
        let status = client.get::<Node>("", node).await?.status.unwrap_or_default();
        if status.volumes_in_use.unwrap_or_default().contains(&volume.unique_name()) {
            return Ok(());
        }
        backoff.sleep().await;
    }
}

async fn wait_attached(
    client: &Client,
    volume: &CsiVolume,
    driver_spec: &CSIDriverSpec,
    node: &str,
) -> Result<BTreeMap<String, String>, Error> {
    let mut backoff = Backoff::new(POLL_MIN, POLL_MAX);
    let source = volume.bound_claim.as_ref().and_then(|bound_claim| csi_source(&bound_claim.volume));
    let name = source.map(|source| attachment_name(source, node)).unwrap_or_default();
    loop {
        let status = match client.get::<VolumeAttachment>("", &name).await {
            // A volume that is being detached still reports `attached`, so ignore its status and keep waiting.
            Ok(attachment) if object::is_deleting(&attachment) => Default::default(),
            Ok(attachment) => attachment.status.unwrap_or_default(),
            Err(error) if error.is_not_found() => Default::default(),
            Err(error) => return Err(error.into()),
        };
        if status.attached {
            return Ok(status.attachment_metadata.unwrap_or_default());
        }
        if let Some(error) = status.attach_error {
            let message = error.message.unwrap_or_default();
            // Only a driver that updates its limit keeps the pod's replacement away from this node.
            let updates_limit = driver_spec.node_allocatable_update_period_seconds.is_some();
            if updates_limit && error.error_code == Some(Code::ResourceExhausted.into()) {
                return Err(Error::AttachLimit(message));
            }
            return Err(Error::Other(format!("failed to attach the volume to this node: {message}")));
        }
        backoff.sleep().await;
    }
}
