//! What the kubelet directory shows of each pod. Its lock also serializes the mounts in that directory. Pure.

use std::{collections::BTreeMap, path::PathBuf};

/// The prepared volumes of a node. A restarted agent fills it again when it refreshes the volumes of its pods.
#[derive(Debug, Default)]
pub struct Layout {
    /// Whether a pod has mounted the directory since the agent started.
    pub is_active: bool,
    /// The symlinks are relative to it.
    pub pods_dir: PathBuf,
    /// By pod UID. Directories and mounts are made only under the lock, and only for a pod that is listed here.
    pub pods: BTreeMap<String, Vec<Entry>>,
    /// Those of static pods, by UID.
    pub config_hashes: BTreeMap<String, String>,
}

/// A volume of a pod.
#[derive(Clone, Debug)]
pub struct Entry {
    pub plugin: &'static str,
    pub name: String,
    pub source: PathBuf,
    pub is_read_only: bool,
    pub is_device: bool,
}
