//! Shrinks the trash when its disk runs short.
//!
//! This server's node counts the trash as free space, up to what is really free. So the trash causes no eviction as
//! long as it is no larger than the free space, and need not know the node's thresholds.

use std::time::Duration;

use api::meta::time::rfc3339;
use kinds::{catalog::core, status::Status};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::MAX_BYTES;
use crate::{
    app::App,
    registry::change::{Payload, Write, WriteOp},
    replicated_log::log::SEGMENTS,
    request::info::{RequestInfo, Verb},
    util::clock::{self, LogThrottle},
};

/// With less free disk than this, the trash shrinks. That also leaves room to rewrite its segments.
const YIELD_BELOW_FREE_BYTES: usize = MAX_BYTES;
/// It keeps this much even then: less would not help the store.
const MIN_BYTES: usize = MAX_BYTES / SEGMENTS;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// On a disk that stays short, any check may shrink the trash.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);

pub async fn run(app: &App) {
    let log = &app.trash.log;
    // Opens the log, so that its size is known and the first deletion need not wait.
    if let Err(error) = log.with(|_| Ok(())).await {
        tracing::warn!(error = error.message, dir = %log.dir.display(), "failed to open the trash");
    }
    let mut bytes = log.bytes.subscribe();
    let mut reports = LogThrottle::default();
    while bytes.wait_for(|bytes| *bytes > MIN_BYTES).await.is_ok() {
        let checked = async {
            let free_disk_bytes = log.with(|log| log.free_disk_bytes()).await?;
            shrink(app, free_disk_bytes, &mut reports).await
        };
        if let Err(error) = checked.await {
            tracing::debug!(error = error.message, "failed to shrink the trash");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Removes the oldest objects if the disk is short, and says so in the log and in an Event.
pub async fn shrink(app: &App, free_disk_bytes: usize, reports: &mut LogThrottle) -> Result<(), Status> {
    let has_shrunk = app.trash.log.with(move |log| {
        let Some(budget) = budget(log.bytes(), free_disk_bytes) else { return Ok(false) };
        log.remove_other_clusters()?;
        log.shrink(budget).map(|()| true)
    });
    if has_shrunk.await? && reports.is_due(REPORT_INTERVAL) {
        tracing::warn!(free_disk_bytes, "the disk is nearly full; removed the oldest deleted objects from the trash");
        let write = create_event(&app.cluster.member_name);
        // A store without a leader must not delay the next check.
        if !matches!(timeout(CHECK_INTERVAL, app.write(&write)).await, Ok(Ok(_))) {
            *reports = LogThrottle::default();
        }
    }
    Ok(())
}

/// Returns the size to which the trash must shrink, if it must.
fn budget(bytes: usize, free_disk_bytes: usize) -> Option<usize> {
    // What the trash gives up becomes free, so half of the difference makes it no larger than the free space.
    let shortfall =
        YIELD_BELOW_FREE_BYTES.saturating_sub(free_disk_bytes).max(bytes.saturating_sub(free_disk_bytes) / 2);
    // Each compaction reads the whole log, so it frees a segment more than is needed now.
    (shortfall > 0 && bytes > MIN_BYTES).then(|| bytes.saturating_sub(shortfall + MIN_BYTES).max(MIN_BYTES))
}

/// The Event is about the server's Node, like those of the volumes' trash. As in the kubelet's, the name is the UID.
fn create_event(server: &str) -> Write {
    let name = format!("trash.{:x}", clock::micros());
    let now = rfc3339(clock::seconds());
    let event = json!({
        "metadata": {"name": name},
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": server, "uid": server},
        "type": "Warning",
        "reason": "ObjectTrashPurged",
        "message": "Purged the oldest deleted objects from the server's trash: its disk is short of space",
        "source": {"component": "kube-apiserver", "host": server},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    });
    let target = RequestInfo {
        kind: core("events").clone(),
        verb: Verb::Create,
        namespace: "default".to_owned(),
        name,
        subresource_spec: None,
    };
    Write::internal(target, WriteOp::Create(Payload::Value(event)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gives_a_short_disk_what_it_lacks_and_keeps_a_minimum() {
        for (size, free, expected) in [
            (200, 256, None),
            (200, 236, Some(164)),
            (200, 0, Some(16)),
            (16, 0, None),
            (900, 900, None),
            (900, 700, Some(784)),
        ] {
            assert_eq!(budget(size << 20, free << 20).map(|bytes| bytes >> 20), expected, "{size} {free}");
        }
    }
}
