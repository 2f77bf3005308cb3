//! Saves groups of volumes from their nodes.
//!
//! Invariant: only a failure of the repository ends a backup. Any other costs one group, and a bounded time.

mod budget;
#[cfg(test)]
mod tests;

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use admin_client::AdminClient;
use api::meta;
use node::volumes::backup::protocol::{Frame, Limits, Request, Summary};
use reporting::{Error, Reporter, Result, VolumeStep, bail, ensure};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use utils::text::escape;

use self::budget::{MAX_WAIT, Outcome, TimeBudget};
use super::{
    entries,
    grouping::was_created,
    holes::{self, ZeroLimited},
    hook_admission,
    manifest::{SavedVolume, VOLUMES_DIR},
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

pub async fn capture_all(
    server: &AdminClient,
    writer: &SharedWriter,
    groups: Vec<Vec<SavedVolume>>,
    reporter: &Reporter,
) -> Result<Captured> {
    let mut capturer = Capturer { server, writer, reporter, budget: TimeBudget::default(), skipped_hooks: Vec::new() };
    let mut volumes = Vec::new();
    for (index, group) in groups.into_iter().enumerate() {
        // Numbered, because the repository takes paths in ascending order.
        let dir = format!("{VOLUMES_DIR}/{index:06}");
        match capturer.capture(&group, dir.as_ref()).await {
            Ok(saved) => volumes.extend(saved),
            Err(error) => {
                let reason = reason(&error);
                // Tells a user of restic not to trust what the directory has.
                writer.add_file(&format!("{dir}.incomplete"), format!("{reason}\n").into_bytes()).await?;
                volumes.extend(group.into_iter().map(|volume| SavedVolume { missing: Some(reason.clone()), ..volume }));
            }
        }
    }
    Ok(Captured { volumes, skipped_hooks: capturer.skipped_hooks })
}

struct Capturer<'a> {
    server: &'a AdminClient,
    writer: &'a SharedWriter,
    reporter: &'a Reporter,
    budget: TimeBudget,
    skipped_hooks: Vec<String>,
}

impl Capturer<'_> {
    /// The volumes of a group are of one instant, so none is saved without the others.
    async fn capture(&mut self, group: &[SavedVolume], dir: &Path) -> Result<Vec<SavedVolume>> {
        let Some(first) = group.first() else { return Ok(Vec::new()) };
        ensure!(self.budget.may_capture(&first.namespace), "other volumes of its namespace took too long to fail");
        let mut version = 0;
        // Freezes no pod for a capture that is going to fail.
        for volume in group {
            version = self.check_available(volume).await?;
        }
        let hook_admission::Decision { admitted, denied } = hook_admission::admit(self.server, group).await?;
        if let Some(denial) = denied.values().next().filter(|_| version == 0) {
            bail!("{denial:#}; upgrade node {}, so that it can skip the hook", first.node());
        }
        let limits = Limits {
            capacity_bytes: group.iter().map(SavedVolume::capacity_bytes).max().unwrap_or_default(),
            hook_seconds: self.budget.hook_time_left(&first.namespace).as_secs(),
            admitted_hooks: admitted,
            denied_pod_uids: denied.keys().cloned().collect(),
        };
        let has_hooks = !limits.admitted_hooks.is_empty();

        let names = Vec::from_iter(group.iter().map(ToString::to_string));
        let subject = format!("{} on node {}", names.join(", "), first.node());
        let started = Instant::now();
        let transferred = self.transfer(group, dir.to_owned(), limits, version, &subject).await;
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

    /// Returns the protocol version of the volume's node.
    async fn check_available(&mut self, volume: &SavedVolume) -> Result<u32> {
        let node = volume.node();
        if let Some(reason) = self.budget.node_failure(node) {
            bail!("node {node}: {reason}");
        }
        let started = Instant::now();
        let status = match (NodeClient { server: self.server, node }).status(volume).await {
            Ok(status) => status,
            Err(error) => {
                self.budget.charge_failed_status(node, started.elapsed(), reason(&error));
                return Err(error.context(format!("node {node}")));
            }
        };
        if !status.exists && was_created(&volume.persistent_volume) && !self.is_deleted(volume).await? {
            bail!(missing_directory(volume));
        }
        Ok(status.version)
    }

    async fn transfer(
        &self,
        group: &[SavedVolume],
        dir: PathBuf,
        limits: Limits,
        version: u32,
        subject: &str,
    ) -> Result<(Vec<SavedVolume>, Summary)> {
        let progress = self.reporter.progress(&format!("backing up {subject}"), 0);
        let done = Arc::clone(&progress.done);
        let allowance = holes::allowance(limits.capacity_bytes);
        let ids = group.iter().map(SavedVolume::id).collect();
        let skips_holes = version > 0;
        let request =
            if skips_holes { Request::CaptureWithLimits { volumes: ids, limits } } else { Request::Capture(ids) };
        let writer = self.writer.clone();
        let mut volumes = group.to_vec();
        let client = NodeClient { server: self.server, node: group.first().map(SavedVolume::node).unwrap_or_default() };
        let stored = client.call(Frame::Request(request).encode().into(), move |input| {
            let input = &mut WaitLimited { input, time_left: MAX_WAIT };
            let input: &mut dyn Read = if skips_holes { input } else { &mut ZeroLimited { input, allowance } };
            let summary = writer.with(|writer| entries::store(input, writer, &dir, &mut volumes, &done));
            Ok((volumes, summary.map_err(io::Error::other)??))
        });
        stored.await
    }

    /// Fails if the volume has moved, since its former node may have been removing the files.
    async fn is_deleted(&self, volume: &SavedVolume) -> Result<bool> {
        let path = format!("/api/v1/persistentvolumes/{}", meta::name(&volume.persistent_volume));
        match self.server.request_json::<Value>(Method::GET, &path, "get the PersistentVolume").await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(true),
            Err(error) => Err(error),
            Ok(current) => match node_of(&current) {
                node if node.is_empty() || node == volume.node() => Ok(is_reclaimed(&current)),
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

fn missing_directory(volume: &SavedVolume) -> String {
    // Names the volume, since this is also the reason for the other claims of its group.
    let name = volume.name();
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
