//! The logs of deleted pods. Each pod has a directory named after its UID, with `CONTAINER.log`,
//! `CONTAINER.previous.log` and `pod.json`.
//!
//! Invariant: `pod.json` is written last. A directory without a readable one is removed at the next start.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, FileExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use api::cluster_api::history::DeletedContainer;
use host::{
    paths::component,
    util::{
        fs_tree,
        pod_object::{container_statuses, containers},
    },
};
use k8s_openapi::api::core::v1::Pod;
use runtime::shim::log::with_number;
use rustix::fs::{AtFlags, CWD, linkat};
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

use super::{
    Limits,
    fairness::{self, Candidate},
    pod_ref::{PodRef, Selector},
};
use crate::logs;

const RECORD_FILE: &str = "pod.json";
/// About two thousand lines.
const MAX_TAIL_BYTES: u64 = 256 << 10;
/// Bounds the memory for records: a pod counts as at least this fraction of the size.
const MAX_PODS: u64 = 500;
/// The tails of one pod share this fraction of the size.
const MIN_PODS: u64 = 8;
/// What a file counts as at least, which bounds the inodes.
const BLOCK_BYTES: u64 = 4096;

/// The content of `pod.json`, and an item of `/history/pods`: the API's `DeletedPod`, with a revision.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    #[serde(flatten)]
    pub(super) pod: PodRef,
    created: i64,
    deleted: i64,
    pub(super) containers: Vec<DeletedContainer>,
    #[serde(skip)]
    weight: u64,
}

pub struct DeletedPods {
    dir: PathBuf,
    limits: Limits,
    /// Each UID is the name of a directory in `dir`.
    records: Vec<Record>,
}

impl DeletedPods {
    pub fn open(dir: PathBuf, limits: Limits) -> DeletedPods {
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        let mut pods = DeletedPods { dir, limits, records: Vec::new() };
        for entry in entries {
            let bytes = fs::read(entry.path().join(RECORD_FILE)).unwrap_or_default();
            match serde_json::from_slice::<Record>(&bytes) {
                Ok(record) if entry.file_name() == *record.pod.uid => pods.insert(record),
                _ => remove(&entry.path()),
            }
        }
        pods
    }

    /// Keeps the last two runs of each container from the pod's log directory, which stays as it is.
    pub fn keep(&mut self, pod: &Pod, log_dir: &Path, now: i64) -> io::Result<()> {
        let mut record = Record {
            pod: PodRef::of(pod),
            created: pod.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0.as_second()),
            deleted: now,
            containers: Vec::new(),
            weight: 0,
        };
        let mut files = Vec::new();
        for name in pod.spec.iter().flat_map(containers).filter_map(|container| component(&container.name).ok()) {
            let mut attempts = logs::attempts(&log_dir.join(name));
            attempts.retain(|(_, path)| logs::open(path).is_ok());
            if !attempts.is_empty() {
                record.containers.push(describe(pod, name, attempts.len() > 1));
            }
            for ((_, path), previous) in attempts.into_iter().rev().zip([false, true]) {
                files.push((path, file_name(name, previous)));
            }
        }
        if files.is_empty() {
            return Ok(());
        }
        // A restored snapshot brings a deleted pod back under its UID.
        self.remove_if(|kept| kept.pod.uid == record.pod.uid);
        let dir = self.dir.join(component(&record.pod.uid).map_err(io::Error::other)?);
        let tail_bytes = MAX_TAIL_BYTES.min(self.limits.max_bytes / MIN_PODS / files.len() as u64);
        let write = || -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
            files.iter().try_for_each(|(log, name)| keep_tail(log, &dir.join(name), tail_bytes))?;
            AtomicFile::new(&dir.join(RECORD_FILE)).without_sync().write(serde_json::to_vec(&record)?)
        };
        write().inspect_err(|_| remove(&dir))?;
        self.insert(record);
        Ok(())
    }

    pub fn select(&self, selector: &Selector) -> Vec<Record> {
        self.records.iter().filter(|record| selector.matches(&record.pod)).cloned().collect()
    }

    /// The path is built from the record, never from the arguments.
    pub fn log_file(&self, selector: &Selector, container: &str, previous: bool) -> Option<PathBuf> {
        let record = self.records.iter().find(|record| selector.matches(&record.pod))?;
        let kept = record.containers.iter().find(|it| it.name == container && (it.has_previous || !previous))?;
        Some(self.dir.join(&record.pod.uid).join(file_name(&kept.name, previous)))
    }

    /// Also drops records from the far future, which a wrong clock has dated.
    pub fn expire(&mut self, now: i64) {
        let max_age = self.limits.max_age.as_secs();
        self.remove_if(|record| record.deleted.abs_diff(now) > max_age);
    }

    pub fn clear(&mut self) {
        self.remove_if(|_| true);
    }

    fn insert(&mut self, mut record: Record) {
        let used = fs_tree::measure(&self.dir.join(&record.pod.uid)).ok().flatten().unwrap_or_default();
        record.weight = used.bytes.max(used.inodes * BLOCK_BYTES).max(self.limits.max_bytes / MAX_PODS);
        self.records.push(record);
        while self.records.iter().map(|record| record.weight).sum::<u64>() > self.limits.max_bytes {
            let candidates =
                self.records.iter().map(|it| Candidate { pod: &it.pod, weight: it.weight, time: it.deleted });
            let Some(index) = fairness::victim(&candidates.collect::<Vec<_>>()) else { return };
            remove(&self.dir.join(self.records.remove(index).pod.uid));
        }
    }

    fn remove_if(&mut self, is_unwanted: impl Fn(&Record) -> bool) {
        for record in self.records.extract_if(.., |record| is_unwanted(record)) {
            remove(&self.dir.join(record.pod.uid));
        }
    }
}

fn describe(pod: &Pod, name: &str, has_previous: bool) -> DeletedContainer {
    let status = container_statuses(pod).find(|status| status.name == name);
    // The last run of a container in back-off is in `lastState`.
    let states = status.into_iter().flat_map(|status| [&status.state, &status.last_state]).flatten();
    let exit = states.take_while(|state| state.running.is_none()).find_map(|state| state.terminated.as_ref());
    DeletedContainer {
        name: name.to_owned(),
        exit_code: exit.map(|exit| exit.exit_code),
        reason: exit.and_then(|exit| exit.reason.clone()).unwrap_or_default(),
        has_previous,
    }
}

/// Container names have no dots, so no two collide.
fn file_name(container: &str, previous: bool) -> String {
    if previous { format!("{container}.previous.log") } else { format!("{container}.log") }
}

/// Links a short log, which writes no data, and copies the end of a long or rotated one.
fn keep_tail(log: &Path, target: &Path, max_bytes: u64) -> io::Result<()> {
    let current = logs::open(log)?;
    let rotated = logs::open(&with_number(log, 1)).ok();
    if rotated.is_none() && current.metadata()?.len() <= max_bytes {
        // By descriptor, because a pod that mounts the node's logs can replace a directory with a symlink.
        let source = format!("/proc/self/fd/{}", current.as_raw_fd());
        if linkat(CWD, source, CWD, target, AtFlags::SYMLINK_FOLLOW).is_ok() {
            return current.set_permissions(Permissions::from_mode(0o600));
        }
    }
    let mut tail = read_end(&current, max_bytes)?;
    if let Some(rotated) = rotated {
        tail = [read_end(&rotated, max_bytes - tail.len() as u64)?, tail].concat();
    }
    if tail.len() as u64 == max_bytes {
        let cut_record = tail.split_inclusive(|byte| *byte == b'\n').next().map_or(0, <[u8]>::len);
        tail.drain(..cut_record);
    }
    AtomicFile::new(target).without_sync().write(tail)
}

fn read_end(file: &File, max_bytes: u64) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len();
    let mut bytes = vec![0; length.min(max_bytes) as usize];
    file.read_exact_at(&mut bytes, length.saturating_sub(max_bytes))?;
    Ok(bytes)
}

fn remove(dir: &Path) {
    if let Err(error) = fs_tree::remove(dir) {
        tracing::warn!(dir = %dir.display(), %error, "failed to remove the logs of a deleted pod");
    }
}
