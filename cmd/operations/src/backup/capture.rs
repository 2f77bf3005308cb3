//! Saves groups of volumes from their nodes.
//!
//! Invariant: only a failure of the repository ends a backup. Any other costs one group, and a bounded time.

mod budget;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use admin_client::AdminClient;
use api::meta;
use reporting::{Context, Error, Reporter, Result, VolumeStep, bail, ensure};
use reqwest::{Method, StatusCode};
use ring::digest::{SHA256, digest};
use serde_json::Value;
use utils::text::escape;
use volume_protocol::{Frame, Limits, Request, Summary, handle::Handle};

use self::budget::{MAX_WAIT, Outcome, TimeBudget};
use super::{
    entries,
    external::{self, Candidate, MAX_UNASKED_BYTES},
    grouping::was_created,
    hook_admission,
    manifest::{SavedVolume, VOLUMES_DIR},
    server_dirs,
    shared_writer::SharedWriter,
};
use crate::{
    local_volume::{is_reclaimed, node_of},
    node_client::NodeClient,
};

/// Pods choose the paths in a reason.
const MAX_REASON_CHARS: usize = 400;

pub struct Captured {
    /// All volumes, each with its data or the reason why that is missing.
    pub volumes: Vec<SavedVolume>,
    /// The pods that were frozen because admission denied their hooks, each with the reason.
    pub skipped_hooks: Vec<String>,
}

pub struct Capturer<'a> {
    server: &'a AdminClient,
    writer: &'a SharedWriter,
    reporter: &'a Reporter,
    budget: TimeBudget,
    skipped_hooks: Vec<String>,
}

impl<'a> Capturer<'a> {
    pub fn new(server: &'a AdminClient, writer: &'a SharedWriter, reporter: &'a Reporter) -> Capturer<'a> {
        Capturer { server, writer, reporter, budget: TimeBudget::default(), skipped_hooks: Vec::new() }
    }

    /// Checks an external volume that no backup has yet, and sets `missing` unless it can be captured. It then fails
    /// alone, and not with the other volumes of its pods, which earlier backups had without it.
    pub async fn check_new(&mut self, Candidate { volume, is_included }: &mut Candidate, had_data: bool) {
        volume.had_data = had_data;
        let checked = async {
            let status = self.check_available(volume).await?;
            ensure!(!had_data || status.has_data, external::emptied());
            if !*is_included {
                let request = Request::Measure { handle: volume.id().handle, max_bytes: MAX_UNASKED_BYTES };
                let client = NodeClient { server: self.server, node: volume.node() };
                let measured = tokio::time::timeout(MAX_WAIT, client.ask(request)).await;
                let is_too_large = measured.ok().context("it takes too long to measure")??.is_too_large;
                volume.had_data |= is_too_large;
                ensure!(!is_too_large, external::too_large());
            }
            Ok::<(), Error>(())
        };
        volume.missing = checked.await.err().map(|error| reason(&error));
    }

    /// Whether the directory of an external volume has no files. Sets `missing` if that cannot be found out.
    pub async fn check_empty(&mut self, volume: &mut SavedVolume) -> bool {
        match self.check_available(volume).await {
            Ok(status) => status.exists && !status.has_data,
            Err(error) => {
                volume.missing = Some(reason(&error));
                false
            }
        }
    }

    /// Stores the new files that nothing writes to, so that no node has to stage them. Must precede all other
    /// entries. What fails here is left to [`Capturer::capture_all`], which reports the cause.
    pub async fn store_new_files(&mut self, groups: &[Vec<SavedVolume>]) -> Result<()> {
        for (dir, group) in by_directory(groups) {
            if let Err(error) = self.store_new_files_of(group, dir.into()).await {
                tracing::info!("failed to store the new files of {}: {}", describe(group), reason(&error));
            }
        }
        // A failure here must not cost a volume its capture.
        self.budget = TimeBudget::default();
        self.writer.run(backup::Writer::restart).await
    }

    /// If a group with both local and external volumes fails, its local ones are captured again without the others.
    pub async fn capture_all(mut self, groups: &[Vec<SavedVolume>]) -> Result<Captured> {
        let (mixed, mut unmixed): (Vec<_>, Vec<_>) = groups.iter().cloned().partition(|group| is_mixed(group));
        let mut volumes = Vec::new();
        for (dir, group) in by_directory(&mixed) {
            let mut captured = self.capture_or_mark_missing(group, &dir).await?;
            if captured.iter().any(|volume| volume.missing.is_some()) {
                captured.retain(|volume| volume.external.is_some());
                unmixed.push(group.iter().filter(|volume| volume.external.is_none()).cloned().collect());
            }
            volumes.extend(captured);
        }
        // What external volumes have cost must not keep the local ones from their second attempt.
        self.budget = TimeBudget::default();
        for (dir, group) in by_directory(&unmixed) {
            volumes.extend(self.capture_or_mark_missing(group, &dir).await?);
        }
        volumes.sort_by_cached_key(|volume| (volume.namespace.clone(), volume.claim.clone()));
        Ok(Captured { volumes, skipped_hooks: self.skipped_hooks })
    }

    async fn capture_or_mark_missing(&mut self, group: &[SavedVolume], dir: &str) -> Result<Vec<SavedVolume>> {
        let reason = match self.capture(group, dir.as_ref()).await {
            Ok(saved) => {
                let dir = PathBuf::from(dir);
                let tree = self.writer.run(move |writer| writer.close_directory(&dir)).await?;
                return Ok(saved.into_iter().map(|it| SavedVolume { group_tree: tree.clone(), ..it }).collect());
            }
            Err(error) => reason(&error),
        };
        // Tells a user of restic not to trust what the directory has.
        self.writer.add_file(&format!("{dir}.incomplete"), format!("{reason}\n").into_bytes()).await?;
        Ok(group.iter().map(|it| SavedVolume { missing: Some(reason.clone()), ..it.clone() }).collect())
    }

    async fn store_new_files_of(&mut self, group: &[SavedVolume], dir: PathBuf) -> Result<()> {
        let first = group.first().filter(|it| it.member.is_none() && self.budget.may_capture(&it.namespace));
        let Some(first) = first else { return Ok(()) };
        self.check_available(first).await?;
        let limits = Limits { capacity_bytes: max_capacity_bytes(group), ..Limits::default() };
        let request = Request::SendNewFiles { volumes: group.iter().map(SavedVolume::id).collect(), limits };
        let started = Instant::now();
        let transferred =
            self.transfer(group, dir, request, &format!("reading new files of {}", describe(group))).await;
        if let Err(error) = &transferred {
            let outcome = Outcome::Failed { has_hooks: false, reason: reason(error) };
            self.budget.charge_capture(&first.namespace, first.node(), started.elapsed(), outcome);
        }
        transferred.map(drop)
    }

    /// The volumes of a group are of one instant, so none is saved without the others.
    async fn capture(&mut self, group: &[SavedVolume], dir: &Path) -> Result<Vec<SavedVolume>> {
        let Some(first) = group.first() else { return Ok(Vec::new()) };
        if first.member.is_some() {
            return Ok(vec![server_dirs::save(self.server, self.writer, first, dir).await?]);
        }
        ensure!(self.budget.may_capture(&first.namespace), "other volumes of its namespace took too long to fail");
        // Freezes no pod for a capture that is going to fail.
        for volume in group {
            self.check_available(volume).await?;
        }
        let hook_admission::Decision { admitted, denied } = hook_admission::admit(self.server, group).await?;
        let limits = Limits {
            capacity_bytes: max_capacity_bytes(group),
            hook_seconds: self.budget.hook_time_left(&first.namespace).as_secs(),
            admitted_hooks: admitted,
            denied_pod_uids: denied.keys().cloned().collect(),
        };
        let has_hooks = !limits.admitted_hooks.is_empty();

        let volumes = group.iter().map(SavedVolume::id).collect();
        let request = Request::CaptureChanges { volumes, limits };
        let subject = describe(group);
        let started = Instant::now();
        let transferred = self.transfer(group, dir.to_owned(), request, &format!("backing up {subject}")).await;
        let outcome = match &transferred {
            Ok((_, summary)) => Outcome::Saved { hook_time: Duration::from_millis(summary.hook_millis) },
            Err(error) => Outcome::Failed { has_hooks, reason: reason(error) },
        };
        self.budget.charge_capture(&first.namespace, first.node(), started.elapsed(), outcome);
        let (mut volumes, summary) = transferred?;

        for volume in &mut volumes {
            if self.is_deleted(volume).await? {
                // Its node may have been removing the files while they were copied.
                volume.path = None;
                volume.bytes = 0;
                volume.deleted = true;
            } else if volume.path.is_none() && was_created(&volume.persistent_volume) {
                bail!(missing_directory(volume));
            }
        }
        self.skipped_hooks.extend(denied.values().map(reason));
        let bytes = volumes.iter().map(|volume| volume.bytes).sum();
        self.reporter.volume(&subject, VolumeStep::Saved { bytes, frozen_millis: summary.frozen_millis });
        Ok(volumes)
    }

    async fn check_available(&mut self, volume: &SavedVolume) -> Result<Summary> {
        let node = volume.node();
        if let Some(reason) = self.budget.node_failure(node) {
            bail!("node {node}: {reason}");
        }
        let client = NodeClient { server: self.server, node };
        let started = Instant::now();
        // A share that hangs is no failure of the node.
        let is_local = matches!(volume.handle(), Handle::Local(_));
        let answer =
            if is_local { client.status(volume).await.map(Some) } else { client.version().await.map(|_| None) };
        let status = match answer {
            Ok(Some(status)) => status,
            Ok(None) => client.status(volume).await.with_context(|| format!("node {node}"))?,
            Err(error) => {
                self.budget.charge_failed_status(node, started.elapsed(), reason(&error));
                return Err(error.context(format!("node {node}")));
            }
        };
        if !status.exists && was_created(&volume.persistent_volume) && !self.is_deleted(volume).await? {
            bail!(missing_directory(volume));
        }
        Ok(status)
    }

    async fn transfer(
        &self,
        group: &[SavedVolume],
        dir: PathBuf,
        request: Request,
        step: &str,
    ) -> Result<(Vec<SavedVolume>, Summary)> {
        let progress = self.reporter.progress(step, 0);
        let done = Arc::clone(&progress.done);
        let saved_dir = dir.clone();
        let saved = self.writer.run(move |writer| entries::saved_files(writer, &saved_dir)).await?;
        let body = [Frame::Request(request).encode(), saved.encode()].concat();
        drop(saved);
        let writer = self.writer.clone();
        let mut volumes = group.to_vec();
        let client = NodeClient { server: self.server, node: group.first().map(SavedVolume::node).unwrap_or_default() };
        let stored = client.call(body.into(), move |input| {
            let input = &mut WaitLimited { input, time_left: MAX_WAIT };
            let summary = writer.with(|writer| entries::store(input, writer, &dir, &mut volumes, &done));
            Ok((volumes, summary.map_err(io::Error::other)??))
        });
        stored.await
    }

    /// Fails if the volume has moved, since its former node may have been removing the files.
    async fn is_deleted(&self, volume: &SavedVolume) -> Result<bool> {
        if matches!(volume.handle(), Handle::NodeDir(_)) {
            return Ok(false);
        }
        let path = format!("/api/v1/persistentvolumes/{}", meta::name(&volume.persistent_volume));
        match self.server.request_json::<Value>(Method::GET, &path, "get the PersistentVolume").await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(true),
            Err(error) => Err(error),
            Ok(current) => match node_of(&current) {
                node if node.is_empty() || volume.external.is_some() || node == volume.node() => {
                    Ok(is_reclaimed(&current))
                }
                node => bail!("it was moved to node {node} during the backup: back up again"),
            },
        }
    }
}

/// Fails once reads have waited for too long. Time that the repository takes does not count.
struct WaitLimited<'a> {
    input: &'a mut dyn Read,
    time_left: Duration,
}

impl Read for WaitLimited<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let started = Instant::now();
        let count = self.input.read(buffer)?;
        let earned = Duration::from_secs(count as u64) / (1 << 20);
        let time_left = (self.time_left + earned).checked_sub(started.elapsed());
        self.time_left = time_left.ok_or_else(|| io::Error::other("the node takes too long to send the files"))?;
        Ok(count)
    }
}

/// Returns each group with its directory in the backup, in the ascending order that the repository needs. The next
/// backup finds unchanged files by their paths, so a directory is named after its group's first volume.
fn by_directory(groups: &[Vec<SavedVolume>]) -> BTreeMap<String, &[SavedVolume]> {
    let directory = |group: &[SavedVolume]| {
        // An agent may have the name of a server without a node.
        let name = group.first().map(|first| [first.name(), first.member.as_deref().unwrap_or_default()].concat());
        // Of a fixed length, so that no directory comes between another and its `.incomplete`.
        let hash = digest(&SHA256, name.unwrap_or_default().as_bytes());
        let hash = u128::from_be_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default());
        // Mixed groups come first, so that the directory of a second attempt is still ahead.
        let prefix = if is_mixed(group) { "+" } else { "" };
        format!("{VOLUMES_DIR}/{prefix}{hash:032x}")
    };
    groups.iter().map(|group| (directory(group), &group[..])).collect()
}

fn is_mixed(group: &[SavedVolume]) -> bool {
    group.iter().any(|volume| volume.external.is_some()) && group.iter().any(|volume| volume.external.is_none())
}

fn describe(group: &[SavedVolume]) -> String {
    let names = Vec::from_iter(group.iter().map(ToString::to_string));
    format!("{} on node {}", names.join(", "), group.first().map_or("", SavedVolume::node))
}

fn max_capacity_bytes(group: &[SavedVolume]) -> u64 {
    group.iter().map(SavedVolume::capacity_bytes).max().unwrap_or_default()
}

fn missing_directory(volume: &SavedVolume) -> String {
    // Names the volume, since this is also the reason for the other claims of its group.
    let name = volume.name();
    if volume.external.is_some() {
        return format!(
            "volume {name}: its directory is missing on node {}: mount its disk, or create it",
            volume.node()
        );
    }
    format!("volume {name}: its directory is missing on node {}: run `minik8s backup restore --volumes`", volume.node())
}

/// Returns one short line. The cause is at the end of a message, so its middle is cut out.
fn reason(error: &Error) -> String {
    let mut characters: Vec<char> = format!("{error:#}").chars().collect();
    if characters.len() > MAX_REASON_CHARS {
        let middle = MAX_REASON_CHARS / 2..characters.len() - MAX_REASON_CHARS / 2;
        drop(characters.splice(middle, "...".chars()));
    }
    escape(&String::from_iter(characters))
}
