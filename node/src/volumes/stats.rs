//! Volume stats for mounted PVCs. Pod workers register their mounts, and each volume is measured periodically so that
//! requests are served from a cache.
//!
//! A local volume's capacity is its declared size, whether or not the filesystem enforces it.

mod holds;
mod writers;

use std::{
    collections::{BTreeMap, HashMap},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use client::{
    Cache, Heartbeat, Key,
    events::EventNote,
    object,
    watchdog::{CONTROLLER_STALL_TIMEOUT, HEARTBEAT_INTERVAL},
};
use host::{
    disk::Disk,
    paths::StorageDirs,
    project_quota,
    util::{fs_tree, pod_object::is_terminal},
};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use parking_lot::Mutex;
use shared::storage::{capacity_bytes, claim_of, is_block};
use tokio::{
    sync::{Notify, Semaphore, watch},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep},
};
use utils::spawn_blocking;

use self::writers::StoppedWriters;
use crate::{
    events::Events,
    eviction::{
        self,
        overfull::{self, ClaimUsage},
    },
    podenv::env::Sources,
    volumes::{PreparedVolumes, trash::Trash},
};

pub const WATCHDOG_TIMEOUT: Duration = CONTROLLER_STALL_TIMEOUT;
/// The interval between measurements, as in the kubelet.
const PERIOD: Duration = Duration::from_secs(60);
/// For a local volume, the interval is also at least this multiple of the measuring time, so that walking its files
/// costs at most 0.5% of a core.
const PAUSE_FACTOR: u32 = 200;
/// The same while a disk is short and fills, which ends when a writer is stopped.
const SHORTAGE_PAUSE_FACTOR: u32 = 4;
/// A volume that is measured faster than this does not queue behind the scans of large ones.
const QUICK_SCAN: Duration = Duration::from_millis(100);
/// Caps the interval, since a stalled disk may have inflated the measuring time.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

/// A PVC mounted by a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountedClaim {
    /// The volume's name in the pod spec.
    pub name: String,
    pub claim: Key,
    claim_uid: String,
    /// The name of the PersistentVolume.
    volume: String,
    pub path: PathBuf,
}

/// Volume usage in bytes. Used and available space need not add up to the capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FsStats {
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    pub available_bytes: u64,
    /// The inodes of the whole file system.
    pub inodes: u64,
    pub inodes_free: u64,
}

#[derive(Default)]
pub struct VolumeStats {
    /// By pod UID.
    mounted: Mutex<HashMap<String, Vec<MountedClaim>>>,
    /// By PVC UID. Invariant: holds only claims that are being measured.
    stats: Mutex<HashMap<String, FsStats>>,
    /// The same for local volumes, with what shows their writers.
    growth: Mutex<HashMap<String, ClaimUsage>>,
    changed: Notify,
    /// Asks for all local volumes to be measured soon.
    disk_ran_short: watch::Sender<()>,
    measured: watch::Sender<()>,
    pub stopped_writers: StoppedWriters,
}

impl VolumeStats {
    /// `state_dir` keeps the claims whose writers were stopped. Blocks.
    pub fn open(state_dir: PathBuf) -> VolumeStats {
        VolumeStats { stopped_writers: StoppedWriters::open(state_dir), ..VolumeStats::default() }
    }

    /// Registers a pod's prepared volumes.
    pub fn register(&self, pod: &Pod, sources: &Sources, prepared: &PreparedVolumes) {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let mounted = volumes.filter_map(|volume| {
            let claimed = sources.bound_claims.get(&claim_of(pod, volume)?)?.as_ref().ok();
            let claimed = claimed.filter(|claimed| !is_block(&claimed.volume))?;
            Some(MountedClaim {
                name: volume.name.clone(),
                claim: Key::of(&*claimed.claim),
                claim_uid: object::uid(&*claimed.claim).to_owned(),
                volume: object::name(&*claimed.volume).to_owned(),
                path: prepared.get(&volume.name)?.path.clone(),
            })
        });
        let mounted: Vec<MountedClaim> = mounted.collect();
        if !mounted.is_empty() {
            self.mounted.lock().insert(object::uid(pod).to_owned(), mounted);
            self.changed.notify_one();
        }
    }

    /// Returns a pod's measured volumes.
    pub fn for_pod(&self, pod: &Pod) -> Vec<(MountedClaim, FsStats)> {
        let (mounted, stats) = (self.mounted.lock().get(object::uid(pod)).cloned(), self.stats.lock());
        let measured = |mounted: MountedClaim| stats.get(&mounted.claim_uid).copied().map(|stats| (mounted, stats));
        mounted.into_iter().flatten().filter_map(measured).collect()
    }

    /// Returns the stats of each PVC, once however many pods mount it.
    pub fn claims(&self, pods: &[Arc<Pod>]) -> BTreeMap<Key, FsStats> {
        let mut claims = BTreeMap::new();
        claims.extend(pods.iter().flat_map(|pod| self.for_pod(pod)).map(|(mounted, stats)| (mounted.claim, stats)));
        claims
    }

    /// Returns the volumes of non-terminal pods by PVC UID, and forgets the rest.
    fn in_use(&self, pods: &[Arc<Pod>]) -> HashMap<String, MountedClaim> {
        let mut mounted = self.mounted.lock();
        let running = || pods.iter().filter(|pod| !pod.status.as_ref().is_some_and(is_terminal));
        mounted.retain(|uid, _| running().any(|pod| object::uid(&**pod) == uid));
        let mut claims = HashMap::new();
        for volume in pods.iter().filter_map(|pod| mounted.get(object::uid(&**pod))).flatten() {
            claims.entry(volume.claim_uid.clone()).or_insert_with(|| volume.clone());
        }
        self.stats.lock().retain(|uid, _| claims.contains_key(uid));
        self.growth.lock().retain(|uid, _| claims.contains_key(uid));
        claims
    }
}

/// The volume stats loop.
pub struct VolumeStatsLoop {
    pub stats: Arc<VolumeStats>,
    pub pods: Arc<Cache<Pod>>,
    /// This node's local PersistentVolumes.
    pub local_volumes: Arc<Cache<PersistentVolume>>,
    pub events: Events,
    /// Limits concurrent disk scans.
    pub scan_permits: Arc<Semaphore>,
    pub storage: StorageDirs,
    pub eviction: eviction::Config,
    pub trash: Arc<Trash>,
}

/// A volume, with its declared capacity in bytes if the local provisioner made it.
type MeasureTarget = (MountedClaim, Option<u64>);

impl VolumeStatsLoop {
    /// Runs until dropped.
    pub async fn run(self: Arc<Self>, heartbeat: Arc<Heartbeat>) {
        tokio::join!(Arc::clone(&self).measure_all(heartbeat), self.watch_writers(), self.watch_holds());
    }

    /// Each volume has its own task, so a hung file server does not block the others.
    async fn measure_all(self: Arc<Self>, heartbeat: Arc<Heartbeat>) {
        let mut changes = self.local_volumes.subscribe();
        heartbeat.while_waiting(async { tokio::join!(self.local_volumes.synced(), self.pods.synced()) }).await;
        let mut tasks = JoinSet::new();
        let mut running: Vec<(MeasureTarget, AbortHandle)> = Vec::new();
        loop {
            heartbeat.beat();
            changes.skip();
            let target = |mounted: MountedClaim| {
                let size =
                    self.local_volumes.get("", &mounted.volume).map(|volume| capacity_bytes(&volume).unsigned_abs());
                (mounted, size)
            };
            let mut desired: Vec<MeasureTarget> =
                self.stats.in_use(&self.pods.list()).into_values().map(target).collect();
            running.extract_if(.., |(target, _)| !desired.contains(target)).for_each(|(_, task)| task.abort());
            desired.retain(|target| running.iter().all(|(running_target, _)| running_target != target));
            for target in desired {
                running.push((target.clone(), tasks.spawn(Arc::clone(&self).measure_periodically(target))));
            }
            while tasks.try_join_next().is_some() {}
            tokio::select! {
                () = self.stats.changed.notified() => {}
                _ = changes.next() => {}
                () = sleep(HEARTBEAT_INTERVAL) => {}
            }
        }
    }

    async fn measure_periodically(self: Arc<Self>, (mounted, size): MeasureTarget) {
        let mut shortages = self.stats.disk_ran_short.subscribe();
        let mut is_quick = false;
        loop {
            let permit = if size.is_some() && !is_quick {
                Arc::clone(&self.scan_permits).acquire_owned().await.ok()
            } else {
                None
            };
            let (path, started) = (mounted.path.clone(), Instant::now());
            let measured = spawn_blocking(move || {
                let _permit = permit;
                io::Result::Ok((measure(&path, size)?, file_system_stats(&path)?))
            });
            match measured.await.map_err(io::Error::other).flatten() {
                Ok((stats, disk)) => {
                    self.stats.stats.lock().insert(mounted.claim_uid.clone(), stats);
                    if let Some(size) = size {
                        let usage = ClaimUsage::new(size, stats.used_bytes, disk.available_bytes, started.into_std());
                        let mut growth = self.stats.growth.lock();
                        let step = overfull::step_bytes(&self.eviction, disk.capacity_bytes);
                        let usage = growth.get(&mounted.claim_uid).map_or(usage, |before| usage.after(before, step));
                        growth.insert(mounted.claim_uid.clone(), usage);
                        self.stats.measured.send_replace(());
                    }
                    if let Some(note) = over_capacity_event(&stats) {
                        self.events.claim(&mounted.claim, &mounted.claim_uid, note);
                    }
                }
                Err(error) => tracing::info!(claim = %mounted.claim, %error, "failed to measure volume"),
            }
            let scan_time = if size.is_some() { started.elapsed() } else { Duration::ZERO };
            is_quick = scan_time < QUICK_SCAN;
            let shortage = async {
                sleep(scan_time * SHORTAGE_PAUSE_FACTOR).await;
                shortages.changed().await
            };
            tokio::select! {
                () = sleep((scan_time * PAUSE_FACTOR).clamp(PERIOD, MAX_INTERVAL)) => {}
                Ok(()) = shortage, if size.is_some() => {}
            }
        }
    }
}

/// Measures a volume. `size` is the declared capacity of a local volume; any other is measured as a whole filesystem.
/// Blocks.
fn measure(path: &Path, size: Option<u64>) -> io::Result<FsStats> {
    let Some(size) = size else { return file_system_stats(path) };
    // The volume may have been expanded while in use.
    project_quota::set_limit(path, size)?;
    let used = match project_quota::used_bytes(path) {
        Some(used) => used,
        None => fs_tree::usage(path)?.ok_or_else(|| io::Error::other("too many files to count"))?,
    };
    Ok(directory_stats(size, used, file_system_stats(path)?))
}

/// Returns the stats of the filesystem that contains `path`. Blocks.
pub fn file_system_stats(path: &Path) -> io::Result<FsStats> {
    let fs = nix::sys::statvfs::statvfs(path)?;
    let Disk { used, total } = Disk::from(fs);
    Ok(FsStats {
        capacity_bytes: total,
        used_bytes: used,
        available_bytes: total - used,
        inodes: fs.files(),
        inodes_free: fs.files_free(),
    })
}

fn directory_stats(size: u64, used: u64, disk: FsStats) -> FsStats {
    FsStats {
        capacity_bytes: size,
        used_bytes: used,
        available_bytes: size.saturating_sub(used).min(disk.available_bytes),
        ..disk
    }
}

/// Returns the warning event for a volume that exceeds its capacity.
fn over_capacity_event(stats: &FsStats) -> Option<EventNote> {
    let mebibytes = |bytes: u64| bytes.div_ceil(1 << 20);
    let (used, capacity) = (mebibytes(stats.used_bytes), mebibytes(stats.capacity_bytes));
    (used > capacity).then(|| {
        let message = format!(
            "The volume holds {used}Mi, and its capacity is {capacity}Mi. Its pods are evicted if they fill the disk: \
             delete files, or raise spec.resources.requests.storage"
        );
        EventNote::warning("VolumeCapacityExceeded", message)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    const DISK: FsStats = FsStats {
        capacity_bytes: 100 << 20,
        used_bytes: 90 << 20,
        available_bytes: 10 << 20,
        inodes: 9,
        inodes_free: 5,
    };

    #[test]
    fn available_is_bounded_by_size_and_disk() {
        // Sizes are in MiB; `DISK` has 10 MiB available.
        for (size, used, available, warns) in [(5, 1, 4, false), (50, 1, 10, false), (5, 5, 0, false), (5, 7, 0, true)]
        {
            let stats = directory_stats(size << 20, used << 20, DISK);
            assert_eq!(
                stats,
                FsStats {
                    capacity_bytes: size << 20,
                    used_bytes: used << 20,
                    available_bytes: available << 20,
                    ..DISK
                }
            );
            assert_eq!(over_capacity_event(&stats).is_some(), warns, "{used} of {size}");
        }
    }

    #[test]
    fn claim_is_reported_once_while_in_use() {
        let pod = |uid: &str, phase: &str| -> Arc<Pod> {
            Arc::new(from_value(json!({"metadata": {"uid": uid}, "status": {"phase": phase}})).expect("a pod"))
        };
        let (volume_stats, claim) = (VolumeStats::default(), Key::new("n", "c"));
        for uid in ["a", "b"] {
            let (name, claim_uid, volume) = ("data".to_owned(), "u".to_owned(), "v".to_owned());
            let mounted = MountedClaim { name, claim: claim.clone(), claim_uid, volume, path: uid.into() };
            volume_stats.mounted.lock().insert(uid.to_owned(), vec![mounted]);
        }
        volume_stats.stats.lock().insert("u".to_owned(), DISK);
        let paths =
            |pods: &[Arc<Pod>]| volume_stats.in_use(pods).into_values().map(|entry| entry.path).collect::<Vec<_>>();
        let both_pods = [pod("a", "Running"), pod("b", "Running")];
        assert_eq!((paths(&both_pods), volume_stats.claims(&both_pods)), (vec!["a".into()], [(claim, DISK)].into()));
        assert_eq!(paths(&[pod("a", "Succeeded"), pod("b", "Running")]), [Path::new("b")]);
        assert_eq!((paths(&[]), volume_stats.claims(&both_pods)), (vec![], BTreeMap::new()));
    }
}
