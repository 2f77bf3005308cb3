//! What a development cluster remembers between starts, and whether its data directory belongs to `dev`.

use std::{collections::BTreeSet, fs, io::ErrorKind, path::Path};

use anyhow::{Context, Result};
use netdata::{Cidr, Dual};
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

use super::instance;

pub const FILE: &str = "dev-state.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// Part of the names of the node bridge and its rules.
    pub id: String,
    /// Whether `dev` has created the data directory, and no `server` or `agent` has used it. `dev rm` requires this.
    pub is_disposable: bool,
    pub name: Option<String>,
    pub nodes: u8,
    /// The subnets of the node bridge.
    pub subnets: Option<Dual<Cidr>>,
    /// Kept while the registry is off, since image references contain it.
    pub registry_port: Option<u16>,
    pub has_registry: bool,
    /// The names of the node flags of the last start. Their values are not remembered.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub node_flags: BTreeSet<String>,
}

impl State {
    pub fn new(data_dir: &Path, is_disposable: bool) -> State {
        let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let id = format!("{:08x}", netdata::names::fnv(path.as_os_str().as_encoded_bytes()) & 0xffff_ffff);
        State {
            id,
            is_disposable,
            name: None,
            nodes: 1,
            subnets: None,
            registry_port: None,
            has_registry: false,
            node_flags: BTreeSet::new(),
        }
    }

    /// Returns `None` unless `dev` is known to have run in `data_dir`.
    pub fn load(data_dir: &Path) -> Result<Option<State>> {
        let file = data_dir.join(FILE);
        match fs::read(&file) {
            Ok(bytes) => {
                let state = serde_json::from_slice(&bytes).ok().filter(|it: &State| netdata::names::is_id(&it.id));
                state
                    .map(Some)
                    .with_context(|| format!("{} is corrupt: remove it, and set --nodes again", file.display()))
            }
            // Earlier releases have marked only named clusters, and have not recorded whether a server took one over.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(data_dir.join(instance::ALLOCATION_FILE).exists().then(|| State::new(data_dir, false)))
            }
            Err(error) => Err(error).with_context(|| format!("read {}", file.display())),
        }
    }

    /// Writes nothing if nothing has changed, so that a cluster starts on a full disk.
    pub fn save(&self, data_dir: &Path) -> Result<()> {
        let (path, text) = (data_dir.join(FILE), format!("{}\n", serde_json::to_string(self)?));
        if fs::read_to_string(&path).is_ok_and(|saved| saved == text) {
            return Ok(());
        }
        write_private(&path, &text)
    }
}

/// Whether `data_dir` has no other files than those that prepare a first start.
pub fn is_unused(data_dir: &Path) -> bool {
    let mut entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let names = ["agent", "agent.first-start", "images", "manifests", "lost+found"];
    entries.all(|entry| names.iter().any(|name| entry.file_name() == *name))
}

/// Records that a `server` or an `agent` uses `data_dir`, so that `dev rm` refuses it from now on.
pub fn disown(data_dir: &Path) -> Result<()> {
    match State::load(data_dir) {
        Ok(Some(state)) if state.is_disposable => State { is_disposable: false, ..state }.save(data_dir),
        // `dev rm` refuses an unreadable state too.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the states of the clusters in sibling directories.
pub fn siblings(data_dir: &Path) -> Vec<State> {
    instance::sibling_dirs(data_dir).filter_map(|dir| State::load(&dir).ok().flatten()).collect()
}

/// Atomically replaces a file with one that only its owner can read.
pub fn write_private(path: &Path, text: &str) -> Result<()> {
    AtomicFile::new(path)
        .unique_temp_in(path.parent().unwrap_or(path))
        .write(text)
        .with_context(|| format!("write {}", path.display()))
}
