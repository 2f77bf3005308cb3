//! Lets new machines take over the Nodes of a restored backup, with their labels, taints, pods and volumes.
//!
//! Invariant: a name is open only for a day after `minik8s backup restore`, and only until its node renews its Lease or
//! a machine joins with it. No join token that the backup contains can take it: such a token may have leaked or been
//! revoked since, and the name grants the node's Secrets and volume data.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use store::Revision;
use utils::AtomicFile;

use crate::authn::node_identity::Credentials;

/// Holds the revision of the restored snapshot.
const FILE: &str = "restored-revision";
const OPEN_SECONDS: i64 = 24 * 3600;

/// Opens the names of all nodes in a data directory that was restored as of `revision`.
pub fn open_node_names(data_dir: &Path, revision: Revision) -> io::Result<()> {
    AtomicFile::new(&data_dir.join(FILE)).write(revision.to_string().as_bytes())
}

/// Returns the restored revision if the name of a node is open. `last_seen` is the latest revision of its Lease and of
/// its name record.
pub fn open_since(data_dir: &Path, last_seen: Revision, now: i64) -> Option<Revision> {
    let file = data_dir.join(FILE);
    let restored = fs::read_to_string(&file).ok()?.parse::<Revision>().ok()?;
    let age = now - fs::metadata(file).ok()?.mtime();
    (last_seen <= restored && age.abs() < OPEN_SECONDS).then_some(restored)
}

/// Whether a machine may take an open name. `token_revision` is when `token create` stored its token.
pub fn may_take_over(credentials: Credentials, token_revision: Option<Revision>, restored: Revision) -> bool {
    match credentials {
        Credentials::Server => true,
        Credentials::Token | Credentials::Both => token_revision.is_some_and(|created| created > restored),
        Credentials::Certificate => false,
    }
}

/// The error message for an open name and a token that may not take it.
pub fn new_token_required_message(name: &str) -> String {
    format!(
        "node {name:?} was restored from a backup: to replace its machine, join with a new token from \
         `minik8s token create`; or choose another name with --node-name"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_closes_when_its_node_is_seen_or_after_a_day() {
        let (dir, now) = (tempfile::tempdir().expect("a directory"), crate::util::clock::seconds());
        assert_eq!(open_since(dir.path(), 0, now), None);
        open_node_names(dir.path(), 7).expect("written");
        assert_eq!(open_since(dir.path(), 7, now), Some(7));
        assert_eq!(open_since(dir.path(), 8, now), None);
        assert_eq!(open_since(dir.path(), 7, now + 2 * OPEN_SECONDS), None);
    }

    #[test]
    fn agent_needs_a_token_created_after_the_restore() {
        for (credentials, token_revision, expected) in [
            (Credentials::Token, None, false),
            (Credentials::Token, Some(7), false),
            (Credentials::Token, Some(8), true),
            (Credentials::Both, None, false),
            (Credentials::Certificate, Some(8), false),
            (Credentials::Server, None, true),
        ] {
            assert_eq!(may_take_over(credentials, token_revision, 7), expected, "{credentials:?} {token_revision:?}");
        }
    }
}
