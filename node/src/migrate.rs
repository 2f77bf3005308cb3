//! Converts what earlier releases left in an agent's data directory, at each start of the agent. The image store has
//! its own migrations. Everything here blocks.
//!
//! Invariant: a migration is idempotent, stops no pod, and writes only what 0.3.0 understands. One that fails, as on a
//! full disk, is tried again at the next start.

use std::{
    fs,
    io::{self, Write},
    path::Path,
};

use api::cluster_api::Trust;
use client::object;
use host::{
    cgroup::Cgroups,
    paths::{Paths, canonical},
    util::pod_object::is_terminal,
};
use k8s_openapi::api::core::v1::Pod;
use runtime::{CgroupTree, live_shim};
use shared::resources::Resources;
use utils::with_causes;

use crate::{
    Config, Error,
    eviction::{self, Capacity, NodeResources, Resource},
    key_files,
    pod::checkpoint,
    preflight,
    registration::{
        bootstrap::{self, IDENTITY_FILE, Identity},
        node_id::{self, CGROUP_MARK},
    },
    state_files,
};

const MIB: u64 = 1 << 20;

/// Release b9790e8 stored the identity in these files.
const IDENTITY_PART_FILES: [&str; 4] = ["node.crt", "node.key", "ca.crt", "cluster.json"];
/// Some builds stored this beside them.
const SERVING_CERTIFICATE_FILE: &str = "serving.crt";

/// Holds [`CURRENT_RESERVATIONS`] once the node has today's default reservations. It is empty on a node that joined
/// with 00840f52 or 0.2.0, and missing on an older one.
const RESERVATIONS_FILE: &str = "default-reservations";
const CURRENT_RESERVATIONS: &str = "2\n";
/// How much of a reduced allocatable memory the pods may need. The rest is for their peaks, and for pods that are
/// scheduled before the Node shows the new amount.
const MAX_DEMAND_PERCENT: i64 = 80;

pub struct Outcome {
    /// The settings with the node's previous reservations, if its pods do not fit the default ones.
    pub kept_reservations: Option<eviction::Config>,
}

/// Runs every migration. The caller must hold the locks on the agent's directories.
pub fn run(config: &Config, capacity: &Capacity) -> Result<Outcome, Error> {
    let dir = Paths::new(&config.data_dir).agent_dir();
    key_files::adopt_all(&config.data_dir);
    if let Err(error) = merge_identity_files(&dir) {
        tracing::warn!(error = with_causes(&error), "failed to migrate the node's identity");
    }
    if let Some(stored) = node_id::load(&dir)
        && CgroupTree::is_unused(&stored.cgroup, &config.run_dir)
        && let Err(error) = mark_cgroup(&dir, &stored.cgroup)
    {
        tracing::warn!(%error, "failed to rename the node's cgroup");
    }
    let kept_reservations = convert_reservations(config, capacity, || memory_demand(config, || memory_usage(config)))?;
    Ok(Outcome { kept_reservations })
}

/// Reads an identity that has no [`IDENTITY_FILE`] yet. Commands need it before the agent has started, and only read.
pub fn identity_in_separate_files(dir: &Path) -> Result<Option<Identity>, Error> {
    let [certificate, key, ca, cluster] = IDENTITY_PART_FILES.map(|name| state_files::read(dir, name));
    let (Some(certificate), Some(key), Some(ca), Some(cluster)) = (certificate?, key?, ca?, cluster?) else {
        return Ok(None);
    };
    let Ok(cluster) = serde_json::from_str(&cluster) else { return Ok(None) };
    let serving = state_files::read(dir, SERVING_CERTIFICATE_FILE)?;
    Ok(Some(Identity { certificate, serving, key, ca, trust: Trust::default(), cluster }))
}

fn merge_identity_files(dir: &Path) -> Result<(), Error> {
    let merged = dir.join(IDENTITY_FILE);
    if !merged.try_exists().map_err(Error::io("find", &merged))? {
        let Some(identity) = identity_in_separate_files(dir)? else { return Ok(()) };
        bootstrap::save(dir, &identity)?;
    }
    for name in IDENTITY_PART_FILES.into_iter().chain([SERVING_CERTIFICATE_FILE]) {
        let path = dir.join(name);
        if path.exists() {
            fs::remove_file(&path).map_err(Error::io("remove", &path))?;
        }
    }
    Ok(())
}

/// Adds [`CGROUP_MARK`] to the stored name of the node's cgroup, which lacks it up to 0.2.0. Call it only while that
/// cgroup does not exist, as after a reboot, so that all pods stay under one ceiling.
fn mark_cgroup(dir: &Path, cgroup: &str) -> io::Result<()> {
    let Some((name, id)) = cgroup.rsplit_once('-').filter(|(name, _)| !name.ends_with(CGROUP_MARK)) else {
        return Ok(());
    };
    let path = dir.join(node_id::FILE);
    let next = path.with_extension("next");
    let mut file = fs::File::create(&next)?;
    writeln!(file, "{name}{CGROUP_MARK}-{id}")?;
    // Local volumes take it for the time of the installation.
    file.set_modified(fs::metadata(&path)?.modified()?)?;
    file.sync_all()?;
    fs::rename(next, path)
}

/// Gives the node the default reservations, and records that. If they could stop a pod, returns the settings with its
/// previous ones instead. `demand` is as [`memory_demand`].
///
/// A restarted agent does not admit its pods again. But it evicts them when they use more than is allocatable, and
/// their replacements stay Pending when they request more.
fn convert_reservations(
    config: &Config,
    capacity: &Capacity,
    demand: impl FnOnce() -> Option<i64>,
) -> Result<Option<eviction::Config>, Error> {
    let dir = Paths::new(&config.data_dir).agent_dir();
    let record = || state_files::write(&dir, RESERVATIONS_FILE, CURRENT_RESERVATIONS);
    if !preflight::has_joined(&config.data_dir) {
        return record().map(|()| None);
    }
    let has_server = config.local_server.is_some();
    let memory = capacity.memory_bytes;
    let marker = state_files::read(&dir, RESERVATIONS_FILE)?;
    let (system_bytes, kube_bytes) = match marker.as_deref().map(str::trim) {
        None => (0, 0),
        Some("") if has_server => ((memory / 8).min(256 * MIB), (memory / 5).min(512 * MIB)),
        Some("") => ((memory / 8).min(256 * MIB), (memory / 16).min(128 * MIB)),
        Some(_) => return Ok(None),
    };
    // Both had the fixed threshold of `eviction::Config::default`.
    let mut previous = config.eviction.clone();
    previous.system_reserved.entry(Resource::Memory).or_insert(system_bytes);
    previous.kube_reserved.entry(Resource::Memory).or_insert(kube_bytes);

    let allocatable = allocatable_memory(&eviction::with_defaults(&config.eviction, capacity, has_server), capacity);
    let is_reduced = allocatable < allocatable_memory(&previous, capacity);
    let max_demand = allocatable / 100 * MAX_DEMAND_PERCENT;
    if is_reduced && demand().is_none_or(|bytes| bytes >= max_demand) {
        tracing::warn!(
            "the node does not get the default memory reservations yet: restart minik8s when its pods are running, and \
             request and use less than {} MiB. To reserve less, set `memory` in --system-reserved and --kube-reserved",
            max_demand.unsigned_abs() / MIB
        );
        return Ok(Some(previous));
    }
    if let Err(error) = record() {
        tracing::warn!(error = with_causes(&error), "failed to migrate the node's memory reservations");
        return Ok(Some(previous));
    }
    tracing::info!(
        allocatable_mib = allocatable.unsigned_abs() / MIB,
        "the node now has the default memory reservations"
    );
    Ok(None)
}

/// Returns 0 for settings that leave nothing to pods.
fn allocatable_memory(settings: &eviction::Config, capacity: &Capacity) -> i64 {
    NodeResources::new(settings, capacity).map_or(0, |resources| Resources::parse(Some(&resources.allocatable)).memory)
}

/// Returns the bytes that the node's pods request or use, whichever is more. `None` if their usage is unknown, as after
/// a reboot, when they have yet to resume. `usage` is as [`memory_usage`].
fn memory_demand(config: &Config, usage: impl FnOnce() -> Option<i64>) -> Option<i64> {
    let paths = Paths::new(&config.data_dir);
    let mut pods: Vec<Pod> = Vec::new();
    for (_, pod) in checkpoint::load_all(&paths.pods()).ok()? {
        // A pod without a checkpoint is admitted again, and its requests are unknown.
        let pod = pod?;
        if !pod.status.as_ref().is_some_and(is_terminal) {
            pods.push(pod);
        }
    }
    if pods.is_empty() {
        return Some(0);
    }
    // A shim's command line has the canonical path.
    let sandboxes = canonical(&config.run_dir).ok()?.join("pods");
    let has_run = |pod: &&Pod| pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
    if pods.iter().filter(has_run).any(|pod| live_shim(&sandboxes.join(object::uid(pod))).is_none()) {
        return None;
    }
    let requested = pods.iter().map(|pod| Resources::of_full_pod(pod).memory).fold(0, i64::saturating_add);
    Some(requested.max(usage()?))
}

/// Returns the bytes in the cgroup of all pods that the kernel cannot reclaim.
fn memory_usage(config: &Config) -> Option<i64> {
    let cgroup = node_id::load(&Paths::new(&config.data_dir).agent_dir())?.cgroup;
    let usage = CgroupTree::new(Cgroups::detect().ok()?, config.cgroups, &cgroup, &config.node_name, None).usage()?;
    i64::try_from(usage.unreclaimable_bytes()).ok()
}

#[cfg(test)]
mod tests;
