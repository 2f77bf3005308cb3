//! What a saved cluster consists of. Pure.

use std::{collections::BTreeSet, path::PathBuf};

use api::validation::names::dns1123_subdomain;
use machine::dev::{state::Settings, workers::MAX_NODES};
use netdata::Cidr;
use reporting::{Result, ensure};
use serde::{Deserialize, Serialize};

pub const MEMBER: &str = "manifest.json";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// The release that wrote the file, and when. Only for people.
    pub version: String,
    pub saved_at: String,
    /// The names of nodes 1 and up.
    pub nodes: Vec<String>,
    pub settings: Settings,
    /// The names of the original's flags that a clone does not inherit.
    pub other_flags: BTreeSet<String>,
    /// The ports at localhost that image references may name.
    pub registry_ports: Vec<u16>,
    /// The addresses of the original, and of the clusters that it was cloned from.
    pub addresses: Vec<Cidr>,
    pub data_dir: PathBuf,
    pub volume_groups: Vec<VolumeGroup>,
}

/// Local volumes that were captured at one instant.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeGroup {
    /// The member that has their files. `None` if they start empty.
    pub member: Option<String>,
    pub volumes: Vec<Volume>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// For messages, such as `claim default/data`.
    pub description: String,
    pub node: String,
    pub handle: String,
    pub quota_bytes: u64,
}

impl Manifest {
    pub fn validate(&self) -> Result<()> {
        ensure!((1..=MAX_NODES as usize).contains(&self.nodes.len()), "it must have from 1 to {MAX_NODES} nodes");
        for name in &self.nodes {
            ensure!(dns1123_subdomain(name).is_empty(), "{name:?} is not a node name");
        }
        Ok(())
    }
}
