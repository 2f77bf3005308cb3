//! Keeps new pods from writing to a claim whose writers were stopped, also after a restart of the agent.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::{Duration, Instant},
};

use client::object;
use host::util::fs_tree;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shared::storage::{capacity_bytes, claim_of};
use tokio::sync::Notify;
use utils::with_causes;

use super::{MAX_INTERVAL, PAUSE_FACTOR, PERIOD, file_system_stats, writers::written_volumes};
use crate::{
    eviction::server_trash,
    podenv::env::Sources,
    state_files,
    volumes::{VolumeError, local},
};

const FILE: &str = "stopped-writers.json";
/// A held claim is measured early once this much has been freed on its disk.
const REMEASURE_BYTES: u64 = 1 << 20;
/// And no more often than this.
const REMEASURE_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Holds {
    /// Where they are saved.
    state_dir: Option<PathBuf>,
    /// By PVC UID.
    holds: Mutex<BTreeMap<String, Hold>>,
    /// The content of the file.
    saved: Mutex<String>,
    pub(super) changed: Notify,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Hold {
    dir: PathBuf,
    used: u64,
    /// The free bytes at which the hold ends.
    resume_level: u64,
    /// `None` until the claim has been measured without writers.
    #[serde(skip)]
    measurement: Option<Measurement>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Measurement {
    at: Instant,
    took: Duration,
    /// The least that the disk has had free since.
    least_free: u64,
}

impl Measurement {
    fn is_outdated(&self, free: u64) -> bool {
        let was_freed = free > self.least_free + REMEASURE_BYTES;
        let period = (self.took * PAUSE_FACTOR).clamp(PERIOD, MAX_INTERVAL);
        self.at.elapsed() >= if was_freed { REMEASURE_INTERVAL } else { period }
    }
}

impl Hold {
    pub fn new(dir: PathBuf, used: u64, resume_level: u64) -> Hold {
        Hold { dir, used, resume_level, measurement: None }
    }

    pub fn message(&self, claim: &str, size: u64) -> String {
        let [used, size, level] = [self.used, size, self.resume_level].map(|bytes| bytes.div_ceil(1 << 20));
        // Writers go on between a measurement and their end.
        let bound = if self.measurement.is_some() { "" } else { "at least " };
        format!(
            "The node's disk is nearly full, and persistentvolumeclaim {claim:?} holds {bound}{used}Mi with a capacity \
             of {size}Mi. Its data is kept, but no pod may write to it until you raise its \
             spec.resources.requests.storage above what it holds, or the disk has {level}Mi free"
        )
    }

    /// Returns `None` once its disk has room or its volume is gone. Blocks.
    fn reviewed(mut self, has_writers: bool) -> Option<Hold> {
        let free = file_system_stats(&self.dir).ok()?.available_bytes;
        if server_trash::available_bytes(&self.dir, free) >= self.resume_level {
            return None;
        }
        match &mut self.measurement {
            Some(measurement) if !measurement.is_outdated(free) => {
                measurement.least_free = measurement.least_free.min(free);
            }
            _ if has_writers => {}
            _ => {
                let started = Instant::now();
                self.used = fs_tree::usage(&self.dir).ok().flatten().unwrap_or(self.used);
                self.measurement = Some(Measurement { at: Instant::now(), took: started.elapsed(), least_free: free });
            }
        }
        Some(self)
    }
}

impl Holds {
    /// Reads the holds that an earlier agent has saved in `state_dir`. Blocks.
    pub fn open(state_dir: PathBuf) -> Holds {
        let saved = state_files::read(&state_dir, FILE).ok().flatten().unwrap_or_default();
        let holds = Mutex::new(serde_json::from_str(&saved).unwrap_or_default());
        Holds { state_dir: Some(state_dir), holds, saved: Mutex::new(saved), changed: Notify::new() }
    }

    /// Fails if a pod that is about to start would write to a held claim. Ends the hold of one that is large enough.
    pub fn admit(&self, pod: &Pod, sources: &Sources) -> Result<(), VolumeError> {
        // Its containers may be running, and are stopped only if its volumes are prepared and measured.
        if local::has_run(pod) {
            return Ok(());
        }
        for volume in written_volumes(pod) {
            let Some(name) = claim_of(pod, volume) else { continue };
            let Some(Ok(bound)) = sources.bound_claims.get(&name) else { continue };
            let size = capacity_bytes(&bound.volume).unsigned_abs();
            let admitted = self.admit_claim(object::uid(&*bound.claim), &name, size);
            admitted.map_err(|message| VolumeError::set_up(&volume.name, message))?;
        }
        Ok(())
    }

    pub(super) fn add(&self, claim_uid: String, hold: Hold) {
        self.holds.lock().insert(claim_uid, hold);
        self.changed.notify_one();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.holds.lock().is_empty()
    }

    /// Saves, ends and measures the holds. `written` has the UIDs of the claims that still have writers. Blocks.
    pub(super) fn review(&self, written: &BTreeSet<String>) {
        self.save();
        let holds = self.holds.lock().clone();
        for (uid, hold) in holds {
            let reviewed = hold.clone().reviewed(written.contains(&uid));
            let mut holds = self.holds.lock();
            if holds.get(&uid) == Some(&hold) {
                match reviewed {
                    Some(reviewed) => holds.insert(uid, reviewed),
                    None => holds.remove(&uid),
                };
            }
            drop(holds);
            // Also those that were added during a long measurement.
            self.save();
        }
    }

    fn admit_claim(&self, uid: &str, name: &str, size: u64) -> Result<(), String> {
        let mut holds = self.holds.lock();
        if let Some(hold) = holds.get(uid).filter(|hold| hold.used > size) {
            return Err(hold.message(name, size));
        }
        if holds.remove(uid).is_some() {
            self.changed.notify_one();
        }
        Ok(())
    }

    /// The next review repeats a write that a full disk has refused. Without holds, it needs no space.
    fn save(&self) {
        let Some(dir) = &self.state_dir else { return };
        let holds = self.holds.lock().clone();
        let text = if holds.is_empty() { String::new() } else { serde_json::to_string(&holds).unwrap_or_default() };
        if *self.saved.lock() == text {
            return;
        }
        let written = if text.is_empty() {
            fs_tree::remove(&dir.join(FILE)).map_err(|error| error.to_string())
        } else {
            state_files::write(dir, FILE, &text).map_err(|error| with_causes(&error))
        };
        match written {
            Ok(()) => *self.saved.lock() = text,
            Err(error) => tracing::debug!(error, "failed to record the claims whose writers are stopped"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn hold_outlasts_the_agent_until_the_disk_has_room_or_the_volume_is_gone() {
        let dir = tempfile::tempdir().expect("a directory");
        let start = || Holds::open(dir.path().to_owned());
        let holds = start();
        for (uid, name, resume_level) in [("short", ".", u64::MAX), ("room", ".", 0), ("gone", "gone", u64::MAX)] {
            holds.add(uid.to_owned(), Hold::new(dir.path().join(name), 2, resume_level));
        }
        holds.review(&["short".to_owned()].into());
        let holds = start();
        assert_eq!(["short", "room", "gone"].map(|uid| holds.admit_claim(uid, "c", 1).is_ok()), [false, true, true]);
        assert_eq!(holds.admit_claim("short", "c", 2), Ok(()));
        holds.review(&BTreeSet::new());
        assert!(start().is_empty(), "an enlarged claim is still held");
    }

    #[test]
    fn claim_is_measured_once_its_writers_have_ended() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("file"), vec![1; 9 << 19]).expect("written");
        let holds = Holds::default();
        holds.add("u".to_owned(), Hold::new(dir.path().to_owned(), 2 << 20, u64::MAX));
        for (written, expected) in [("u", "holds at least 2Mi"), ("other", "holds 5Mi")] {
            holds.review(&[written.to_owned()].into());
            let message = holds.admit_claim("u", "c", 1 << 20).expect_err("held");
            assert!(message.contains(expected), "{message}");
        }
    }
}
