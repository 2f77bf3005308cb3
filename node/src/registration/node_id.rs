//! The node ID, which distinguishes nodes that share a kernel, across clusters.
//!
//! It is derived once from the cluster CA, node name and data directory, and stored. It is part of the name of every
//! kernel object that the node creates.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use host::paths;
use netdata::names;
use sha2::{Digest, Sha256};
use utils::with_causes;

use crate::{Error, state_files};

/// The ID file in the identity directory.
pub(crate) const FILE: &str = "id";
/// Monitoring agents recognize the processes of pods by it.
pub(crate) const CGROUP_MARK: &str = "-kubepods";
/// The file that records the agent's listen address.
const ADDRESS_FILE: &str = "address";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeId {
    pub id: String,
    /// The node's cgroup, `<node name>-kubepods-<id>`. It keeps the old name if the node is renamed, so that the pods are
    /// still found.
    pub cgroup: String,
}

/// The inputs of an ID.
pub struct IdInputs<'a> {
    pub ca: &'a str,
    pub node_name: &'a str,
    pub data_dir: &'a Path,
}

/// Returns the ID stored in `dir`, creating it if needed.
pub fn load_or_create(dir: &Path, inputs: &IdInputs<'_>) -> Result<NodeId, Error> {
    if let Some(node_id) = state_files::read(dir, FILE)?.and_then(|text| parse(text.trim())) {
        return Ok(node_id);
    }
    let node_id = derive(inputs);
    // A failed write, as on a full disk, is not fatal: the next start derives the same ID.
    if let Err(error) = state_files::write(dir, FILE, &format!("{}\n", node_id.cgroup)) {
        tracing::warn!(error = with_causes(&error), "failed to persist the node ID");
    }
    Ok(node_id)
}

/// Returns the ID stored in `dir`, if any.
pub fn load(dir: &Path) -> Option<NodeId> {
    parse(state_files::read(dir, FILE).ok()??.trim())
}

/// Records the agent's listen address for `minik8s check`.
pub fn record_address(dir: &Path, address: SocketAddr) -> Result<(), Error> {
    state_files::write(dir, ADDRESS_FILE, &address.to_string())
}

/// Returns the last recorded listen address.
pub fn address(data_dir: &Path) -> Option<SocketAddr> {
    state_files::read(&paths::Paths::new(data_dir).agent_dir(), ADDRESS_FILE).ok()??.parse().ok()
}

fn derive(IdInputs { ca, node_name, data_dir }: &IdInputs<'_>) -> NodeId {
    let data_dir: PathBuf = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_path_buf());
    let mut hash = Sha256::new();
    for part in [ca.as_bytes(), node_name.as_bytes(), data_dir.as_os_str().as_encoded_bytes()] {
        hash.update(part.len().to_le_bytes());
        hash.update(part);
    }
    let mut id = hex::encode(hash.finalize());
    id.truncate(names::ID_DIGITS);
    NodeId { cgroup: format!("{node_name}{CGROUP_MARK}-{id}"), id }
}

fn parse(text: &str) -> Option<NodeId> {
    let (name, id) = text.rsplit_once('-')?;
    let valid = names::is_id(id) && paths::component(name).is_ok();
    valid.then(|| NodeId { id: id.to_owned(), cgroup: text.to_owned() })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn id_is_stable_and_unique() {
        let tmp = tempfile::tempdir().expect("a directory");
        let inputs = IdInputs { ca: "ca", node_name: "node-a", data_dir: Path::new("/d") };
        let first = load_or_create(tmp.path(), &inputs).expect("an id");
        assert!(names::is_id(&first.id), "{first:?}");
        assert_eq!(first.cgroup, format!("node-a-kubepods-{}", first.id));
        // Other inputs give another ID, but the stored one wins.
        for other in [
            IdInputs { ca: "cb", ..inputs },
            IdInputs { node_name: "node-b", ..inputs },
            IdInputs { data_dir: Path::new("/e"), ..inputs },
        ] {
            assert_ne!(derive(&other).id, first.id);
            assert_eq!(load_or_create(tmp.path(), &other).expect("an id"), first);
        }
        // An invalid stored ID is ignored.
        fs::write(tmp.path().join(FILE), "../..-1f2e3d4c").expect("written");
        assert_eq!(load_or_create(tmp.path(), &inputs).expect("an id"), first);
        // A failed write still yields an ID. A directory in place of the temporary file makes the write fail.
        let full = tmp.path().join("full");
        fs::create_dir_all(full.join("id.next")).expect("made");
        assert_eq!(load_or_create(&full, &inputs).expect("an id"), first);
    }
}
