//! Watches the disks that the trash is on, measures its entries, and expires them.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use api::cluster_api::trash::{MAX_AGE_ANNOTATION, max_age};
use client::{Cache, object};
use host::util::fs_tree::TreeUsage;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume};
use shared::storage::{claim_ref, is_reclaimable};
use tokio::time::timeout;
use utils::{RunningClock, spawn_blocking};

use super::{Space, Trash, files, policy::NewestVolumes};
use crate::eviction::{
    self,
    headroom::{self, FillRate, MAX_POLL_INTERVAL},
};

/// Entries outlive their period by up to this.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

pub struct Maintenance {
    pub trash: Arc<Trash>,
    pub eviction: eviction::Config,
    /// The node of a development cluster keeps no deleted volumes.
    pub is_development: bool,
    pub namespaces: Arc<Cache<Namespace>>,
    /// This node's local PersistentVolumes.
    pub local_volumes: Arc<Cache<PersistentVolume>>,
}

/// How fast the bytes and the inodes of each file system are taken.
type FillRates = BTreeMap<u64, [FillRate; 2]>;

impl Maintenance {
    /// Runs until dropped. Watching the disks waits for no API server, and for no walk of a large entry.
    pub async fn run(self) {
        tokio::join!(self.follow_cluster(), self.watch_disks(), self.measure_new(), self.expire_old());
    }

    async fn follow_cluster(&self) {
        let mut namespace_changes = self.namespaces.subscribe();
        let mut volume_changes = self.local_volumes.subscribe();
        loop {
            namespace_changes.skip();
            volume_changes.skip();
            let namespace = self.namespaces.get("", "kube-system");
            let setting = namespace.map(|namespace| max_age(object::annotation(&*namespace, MAX_AGE_ANNOTATION)));
            let setting = if self.is_development { Some(Duration::ZERO) } else { setting };
            let existing = newest_volumes(&self.local_volumes.list());
            {
                let mut state = self.trash.state.lock();
                state.existing = existing;
                if std::mem::replace(&mut state.max_age, setting) != setting {
                    self.trash.changed.send_replace(());
                }
            }
            tokio::select! {
                Some(_) = namespace_changes.next() => {}
                Some(_) = volume_changes.next() => {}
                () = tokio::time::sleep(EXPIRY_INTERVAL) => {}
            }
        }
    }

    async fn watch_disks(&self) {
        let mut changes = self.trash.changed.subscribe();
        let mut rates = FillRates::new();
        loop {
            let mut wait = Duration::MAX;
            if !self.trash.is_empty() {
                let (trash, config) = (Arc::clone(&self.trash), self.eviction.clone());
                let checked = spawn_blocking(move || (trash.check_disks(&config, &mut rates), rates)).await;
                (wait, rates) = checked.unwrap_or((MAX_POLL_INTERVAL, FillRates::new()));
            }
            let _ = timeout(wait, changes.changed()).await;
        }
    }

    async fn measure_new(&self) {
        let mut changes = self.trash.changed.subscribe();
        loop {
            if !self.trash.is_empty() {
                let trash = Arc::clone(&self.trash);
                let _ = spawn_blocking(move || trash.measure_entries()).await;
            }
            let _ = changes.changed().await;
        }
    }

    async fn expire_old(&self) {
        let mut changes = self.trash.changed.subscribe();
        let mut written_at = Instant::now();
        loop {
            if self.trash.is_empty() {
                let _ = changes.changed().await;
                continue;
            }
            let is_write_due = written_at.elapsed() >= RunningClock::SAVE_INTERVAL;
            if is_write_due {
                written_at = Instant::now();
            }
            let trash = Arc::clone(&self.trash);
            let _ = spawn_blocking(move || {
                trash.expire_entries(trash.clock());
                let clock = (!trash.is_empty()).then(|| trash.clock());
                if (is_write_due || clock.is_none())
                    && let Err(error) = files::write_clock(&trash.storage, clock)
                {
                    tracing::debug!(%error, "failed to record the age of the trash");
                }
            })
            .await;
            let _ = timeout(EXPIRY_INTERVAL, changes.changed()).await;
        }
    }
}

impl Trash {
    /// Purges entries from the disks that are short. Returns how long the next check may wait.
    pub(super) fn check_disks(&self, config: &eviction::Config, rates: &mut FillRates) -> Duration {
        let mut parents: BTreeMap<u64, PathBuf> = BTreeMap::new();
        for item in &self.state.lock().items {
            if let Some(device) = item.device {
                let parent = || item.record.dir(&self.storage).parent().map(Path::to_owned).unwrap_or_default();
                parents.entry(device).or_insert_with(parent);
            }
        }
        rates.retain(|device, _| parents.contains_key(device));
        let mut wait = MAX_POLL_INTERVAL;
        for (device, dir) in parents {
            let Ok(Space { total, free, .. }) = Space::of_dir(&dir) else { continue };
            let [bytes, inodes] = rates.entry(device).or_default();
            let now = Instant::now();
            let needed = TreeUsage {
                bytes: bytes.raise(headroom::purge_level_bytes(config, total.bytes), free.bytes, now),
                inodes: inodes.raise(headroom::purge_level_inodes(config, total.inodes), free.inodes, now),
            };
            self.free_up(&dir, needed);
            let spare_bytes = free.bytes.saturating_sub(needed.bytes);
            wait = wait.min(headroom::poll_interval(spare_bytes, free.inodes.saturating_sub(needed.inodes)));
        }
        wait
    }

    fn is_empty(&self) -> bool {
        self.state.lock().items.is_empty()
    }
}

fn newest_volumes(volumes: &[Arc<PersistentVolume>]) -> NewestVolumes {
    let mut newest = NewestVolumes::new();
    for volume in volumes.iter().filter(|volume| !is_reclaimable(volume)) {
        if let Some((claim, created)) = claim_ref(volume).zip(volume.metadata.creation_timestamp.as_ref()) {
            let known = newest.entry(claim.namespace).or_default();
            *known = created.0.as_second().max(*known);
        }
    }
    newest
}
