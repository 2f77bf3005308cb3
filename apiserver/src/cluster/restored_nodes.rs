//! Lets new machines take over the Nodes of a restored backup, with their labels, taints, pods and volumes.
//!
//! Invariant: a name is open only for a day after `minik8s backup restore`, and only until its node renews its Lease or
//! a machine joins with it.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use store::Revision;

use crate::util::data_dir::write_private;

/// Holds the revision of the restored snapshot.
const FILE: &str = "restored-revision";
const OPEN_SECONDS: i64 = 24 * 3600;

/// Opens the names of all nodes in a data directory that was restored as of `revision`.
pub fn open_node_names(data_dir: &Path, revision: Revision) -> io::Result<()> {
    write_private(&data_dir.join(FILE), revision.to_string().as_bytes())
}

/// Whether the name of a node is open. `last_seen` is the latest revision of its Lease and of its name record.
pub fn is_open(data_dir: &Path, last_seen: Revision, now: i64) -> bool {
    let file = data_dir.join(FILE);
    let restored = fs::read_to_string(&file).ok().and_then(|text| text.parse::<Revision>().ok());
    restored.is_some_and(|restored| last_seen <= restored)
        && fs::metadata(file).is_ok_and(|meta| (now - meta.mtime()).abs() < OPEN_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_closes_when_its_node_is_seen_or_after_a_day() {
        let (dir, now) = (tempfile::tempdir().expect("a directory"), crate::util::clock::seconds());
        assert!(!is_open(dir.path(), 0, now));
        open_node_names(dir.path(), 7).expect("written");
        assert!(is_open(dir.path(), 7, now));
        assert!(!is_open(dir.path(), 8, now));
        assert!(!is_open(dir.path(), 7, now + 2 * OPEN_SECONDS));
    }
}
