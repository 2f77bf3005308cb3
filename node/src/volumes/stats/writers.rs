//! Stops the pods that write to an overfull claim when its disk runs short. [`crate::eviction::overfull`] decides.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    os::unix::fs::MetadataExt,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use client::{events::EventNote, object};
use host::util::pod_object::containers;
use k8s_openapi::api::core::v1::{Pod, Volume};
use parking_lot::Mutex;
use shared::storage::capacity_bytes;
use tokio::{sync::Notify, time::timeout};
use utils::spawn_blocking;

use super::{
    MountedClaim, VolumeStatsLoop, file_system_stats,
    holds::{Hold, Holds},
};
use crate::{
    eviction::{
        EVICTED, Eviction, Signal, has_critical_priority,
        headroom::{self, MAX_POLL_INTERVAL},
        overfull::{ClaimUsage, DiskHistory},
        server_trash,
    },
    volumes::local,
};

/// How soon a hold notices that its writers have ended, or that its disk has room.
const HOLD_REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// The claims whose writers were stopped.
#[derive(Default)]
pub struct StoppedWriters {
    pub holds: Holds,
    /// For the pod manager, by pod UID.
    evictions: Mutex<HashMap<String, Eviction>>,
    evictions_added: Notify,
}

impl StoppedWriters {
    /// See [`Holds::open`].
    pub fn open(state_dir: PathBuf) -> StoppedWriters {
        StoppedWriters { holds: Holds::open(state_dir), ..StoppedWriters::default() }
    }

    /// Waits for pods to evict, and returns them by UID. Cancellation loses none.
    pub async fn next_evictions(&self) -> HashMap<String, Eviction> {
        self.evictions_added.notified().await;
        std::mem::take(&mut *self.evictions.lock())
    }
}

/// A local volume, and the pods that can write to it.
struct WrittenClaim {
    mounted: MountedClaim,
    handle: String,
    usage: ClaimUsage,
    writers: Vec<Arc<Pod>>,
}

impl VolumeStatsLoop {
    /// Runs until dropped.
    pub(super) async fn watch_writers(self: &Arc<Self>) {
        let mut disks = BTreeMap::new();
        let mut measurements = self.stats.measured.subscribe();
        loop {
            let claims = self.written_claims();
            let mut wait = MAX_POLL_INTERVAL;
            if !claims.is_empty() {
                let this = Arc::clone(self);
                let checked = spawn_blocking(move || (this.check_writers(claims, &mut disks), disks)).await;
                (wait, disks) = checked.unwrap_or((wait, BTreeMap::new()));
            } else {
                disks.clear();
            }
            let _ = timeout(wait, measurements.changed()).await;
        }
    }

    /// Runs until dropped. Apart from the checks, so that the measurement of a large claim delays no stop.
    pub(super) async fn watch_holds(&self) {
        let holds = &self.stats.stopped_writers.holds;
        loop {
            let written = self.written_claims().into_iter().map(|claim| claim.mounted.claim_uid).collect();
            let stats = Arc::clone(&self.stats);
            let _ = spawn_blocking(move || stats.stopped_writers.holds.review(&written)).await;
            let wait = if holds.is_empty() { Duration::MAX } else { HOLD_REVIEW_INTERVAL };
            let _ = timeout(wait, holds.changed.notified()).await;
        }
    }

    fn written_claims(&self) -> Vec<WrittenClaim> {
        let mut claims: BTreeMap<String, WrittenClaim> = BTreeMap::new();
        if self.stats.growth.lock().is_empty() {
            return Vec::new();
        }
        for pod in self.pods.list() {
            for (mounted, _) in self.stats.for_pod(&pod) {
                let usage = self.stats.growth.lock().get(&mounted.claim_uid).copied();
                let Some((usage, volume)) = usage.zip(self.local_volumes.get("", &mounted.volume)) else { continue };
                if api::pod::is_terminal(&pod) || written_volumes(&pod).all(|written| written.name != mounted.name) {
                    continue;
                }
                let handle = local::handle(&volume).unwrap_or_default().to_owned();
                let usage = ClaimUsage { size: capacity_bytes(&volume).unsigned_abs(), ..usage };
                let claim = claims.entry(mounted.claim_uid.clone());
                claim
                    .or_insert(WrittenClaim { mounted, handle, usage, writers: Vec::new() })
                    .writers
                    .push(Arc::clone(&pod));
            }
        }
        claims.into_values().collect()
    }

    /// Returns how long the next check may wait. Blocks.
    fn check_writers(&self, claims: Vec<WrittenClaim>, disks: &mut BTreeMap<u64, DiskHistory>) -> Duration {
        let mut by_device: BTreeMap<u64, Vec<WrittenClaim>> = BTreeMap::new();
        for claim in claims {
            if let Ok(meta) = fs::metadata(&claim.mounted.path) {
                by_device.entry(meta.dev()).or_default().push(claim);
            }
        }
        disks.retain(|device, _| by_device.contains_key(device));
        let mut wait = MAX_POLL_INTERVAL;
        for (device, claims) in by_device {
            let Ok(disk) = file_system_stats(&claims[0].mounted.path) else { continue };
            // The trash goes first, and meanwhile no claim is a candidate.
            let awaits_purge = self.trash.is_worth_waiting_for(&claims[0].mounted.path, &self.eviction);
            let candidates = if awaits_purge { &[] } else { &claims[..] };
            let usages: Vec<ClaimUsage> = candidates.iter().map(|claim| claim.usage).collect();
            let history = disks.entry(device).or_default();
            let available = server_trash::available_bytes(&claims[0].mounted.path, disk.available_bytes);
            let plan = history.plan(&self.eviction, disk.capacity_bytes, available, &usages, Instant::now());
            if plan.measure {
                self.stats.disk_ran_short.send_replace(());
            }
            for claim in plan.stop.iter().map(|index| &claims[*index]) {
                if let Err(error) = self.stop_writers(claim, plan.resume_level) {
                    let claim = &claim.mounted.claim;
                    tracing::warn!(%claim, %error, "failed to stop the writers of an overfull claim");
                }
            }
            wait = wait.min(headroom::poll_interval(plan.spare_bytes, u64::MAX));
        }
        wait
    }

    fn stop_writers(&self, claim: &WrittenClaim, resume_level: u64) -> io::Result<()> {
        let WrittenClaim { mounted, handle, usage, writers } = claim;
        // The pod's path may be a bind mount, which goes with the pod.
        let dir = local::directory(&self.storage, handle).map_err(io::Error::other)?;
        let hold = Hold::new(dir.canonicalize()?, usage.used, resume_level);
        let message = hold.message(&mounted.claim.name, usage.size);
        tracing::warn!(claim = %mounted.claim, cause = message, "evicting the writers of an overfull claim");
        let stopped = &self.stats.stopped_writers;
        stopped.holds.add(mounted.claim_uid.clone(), hold);
        self.events.claim(&mounted.claim, &mounted.claim_uid, EventNote::warning("VolumeWritersStopped", &message));
        let signal = Some(Signal::NodeFsAvailable.name());
        // Not a disruption: the pod exceeds its own claim.
        let eviction = Eviction { reason: EVICTED, message, grace_seconds: 0, is_disruption: false, signal };
        stopped.evictions.lock().extend(writers.iter().map(|pod| (object::uid(&**pod).to_owned(), eviction.clone())));
        stopped.evictions_added.notify_one();
        Ok(())
    }
}

/// The volumes that a pod mounts for writing. A critical pod is exempt, as from its other storage limits.
pub(super) fn written_volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let is_written = move |volume: &&Volume| {
        let containers = pod.spec.iter().flat_map(containers);
        let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
        volume.persistent_volume_claim.as_ref().is_none_or(|claim| claim.read_only != Some(true))
            && mounts.any(|mount| mount.name == volume.name && mount.read_only != Some(true))
    };
    let spec = pod.spec.iter().filter(move |_| !has_critical_priority(pod));
    spec.flat_map(|spec| spec.volumes.iter().flatten()).filter(is_written)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn readers_and_critical_pods_are_no_writers() {
        for (priority, is_claim_read_only, is_mount_read_only, expected) in
            [(0, false, false, 1), (0, true, false, 0), (0, false, true, 0), (2_000_000_000, false, false, 0)]
        {
            let claim = json!({"claimName": "c", "readOnly": is_claim_read_only});
            let mount = json!({"name": "d", "mountPath": "/d", "readOnly": is_mount_read_only});
            let spec = json!({"priority": priority, "volumes": [{"name": "d", "persistentVolumeClaim": claim}],
                "containers": [{"name": "c", "volumeMounts": [mount]}]});
            let pod: Pod = from_value(json!({ "spec": spec })).expect("a pod");
            assert_eq!(written_volumes(&pod).count(), expected, "{spec}");
        }
    }
}
