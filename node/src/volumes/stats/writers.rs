//! Stops the pods that write to an overfull claim when its disk runs short, and holds back their successors.
//! [`crate::eviction::overfull`] decides.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    os::unix::fs::MetadataExt,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use client::{events::EventNote, object};
use k8s_openapi::api::core::v1::{Pod, Volume};
use parking_lot::Mutex;
use shared::storage::{capacity_bytes, claim_of};
use tokio::{sync::Notify, task::spawn_blocking, time::timeout};

use super::{MountedClaim, VolumeStatsLoop, file_system_stats};
use crate::{
    eviction::{
        EVICTED, Eviction, Signal, has_critical_priority,
        headroom::{self, MAX_POLL_INTERVAL},
        overfull::{ClaimUsage, DiskHistory},
    },
    podenv::env::Sources,
    util::{fs_tree, pod_object::containers},
    volumes::{VolumeError, local},
};

/// A held claim is measured again once this much has been freed on its disk.
const REMEASURE_BYTES: u64 = 1 << 20;
/// And no more often than this.
const REMEASURE_INTERVAL: Duration = Duration::from_secs(30);

/// The claims whose writers were stopped. An agent that restarts forgets them, and stops the writers again.
#[derive(Default)]
pub struct StoppedWriters {
    /// By PVC UID.
    holds: Mutex<HashMap<String, Hold>>,
    /// For the pod manager, by pod UID.
    evictions: Mutex<HashMap<String, Eviction>>,
    evictions_added: Notify,
}

#[derive(Clone, Debug)]
struct Hold {
    dir: PathBuf,
    used: u64,
    /// When `used` was measured, and the least that has been free since.
    measured: (Instant, u64),
    /// The free bytes at which the hold ends.
    resume_level: u64,
}

impl Hold {
    fn message(&self, claim: &str, size: u64) -> String {
        let [used, size, level] = [self.used, size, self.resume_level].map(|bytes| bytes.div_ceil(1 << 20));
        format!(
            "The node's disk is nearly full, and persistentvolumeclaim {claim:?} holds {used}Mi with a capacity of \
             {size}Mi. Its data is kept, but no pod may write to it until you raise its \
             spec.resources.requests.storage above that, or the disk has {level}Mi free"
        )
    }
}

impl StoppedWriters {
    /// Fails if a pod that is about to start would write to a held claim.
    pub fn admit(&self, pod: &Pod, sources: &Sources) -> Result<(), VolumeError> {
        for volume in written_volumes(pod) {
            let Some(name) = claim_of(pod, volume) else { continue };
            let Some(Ok(bound)) = sources.bound_claims.get(&name) else { continue };
            let size = capacity_bytes(&bound.volume).unsigned_abs();
            if let Some(hold) = self.holds.lock().get(object::uid(&*bound.claim)).filter(|hold| hold.used > size) {
                return Err(VolumeError::set_up(&volume.name, hold.message(&name, size)));
            }
        }
        Ok(())
    }

    /// Waits for pods to evict, and returns them by UID. Cancellation loses none.
    pub async fn next_evictions(&self) -> HashMap<String, Eviction> {
        self.evictions_added.notified().await;
        std::mem::take(&mut *self.evictions.lock())
    }

    /// Ends the holds whose disk has room or whose volume is gone, and notices files that were deleted. Blocks.
    fn review_holds(&self) {
        let holds = self.holds.lock().clone();
        for (uid, mut hold) in holds {
            let free = file_system_stats(&hold.dir).map_or(u64::MAX, |disk| disk.available_bytes);
            if free >= hold.resume_level {
                self.holds.lock().remove(&uid);
                continue;
            }
            let (measured_at, least_free) = hold.measured;
            hold.measured = (measured_at, least_free.min(free));
            if free > least_free + REMEASURE_BYTES && measured_at.elapsed() >= REMEASURE_INTERVAL {
                hold.used = fs_tree::usage(&hold.dir).ok().flatten().unwrap_or(hold.used);
                hold.measured = (Instant::now(), free);
            }
            self.holds.lock().insert(uid, hold);
        }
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
            if !claims.is_empty() || !self.stats.stopped_writers.holds.lock().is_empty() {
                let this = Arc::clone(self);
                let checked = spawn_blocking(move || (this.check_writers(claims, &mut disks), disks)).await;
                (wait, disks) = checked.unwrap_or((wait, BTreeMap::new()));
            }
            let _ = timeout(wait, measurements.changed()).await;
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
        self.stats.stopped_writers.review_holds();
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
            let plan = history.plan(&self.eviction, disk.capacity_bytes, disk.available_bytes, &usages, Instant::now());
            if plan.measure {
                self.stats.disk_ran_short.send_replace(());
            }
            if let Some(claim) = plan.stop.map(|index| &claims[index])
                && let Err(error) = self.stop_writers(claim, disk.available_bytes, plan.resume_level)
            {
                tracing::warn!(claim = %claim.mounted.claim, %error, "failed to stop the writers of an overfull claim");
            }
            wait = wait.min(headroom::poll_interval(plan.spare_bytes, u64::MAX));
        }
        wait
    }

    fn stop_writers(&self, claim: &WrittenClaim, free: u64, resume_level: u64) -> io::Result<()> {
        let WrittenClaim { mounted, handle, usage, writers } = claim;
        // The pod's path may be a bind mount, which goes with the pod.
        let dir = local::directory(&self.storage, handle).map_err(io::Error::other)?;
        let hold = Hold { dir: dir.canonicalize()?, used: usage.used, measured: (Instant::now(), free), resume_level };
        let message = hold.message(&mounted.claim.name, usage.size);
        tracing::warn!(claim = %mounted.claim, cause = message, "evicting the writers of an overfull claim");
        let stopped = &self.stats.stopped_writers;
        stopped.holds.lock().insert(mounted.claim_uid.clone(), hold);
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
fn written_volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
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

    #[test]
    fn hold_ends_when_the_disk_has_room_or_the_volume_is_gone() {
        let dir = tempfile::tempdir().expect("a directory");
        let stopped = StoppedWriters::default();
        for (uid, name, resume_level) in [("short", ".", u64::MAX), ("room", ".", 0), ("gone", "gone", u64::MAX)] {
            let hold = Hold { dir: dir.path().join(name), used: 1, measured: (Instant::now(), 0), resume_level };
            stopped.holds.lock().insert(uid.to_owned(), hold);
        }
        stopped.review_holds();
        assert_eq!(Vec::from_iter(stopped.holds.lock().keys()), ["short"]);
    }
}
