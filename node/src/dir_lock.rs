//! Exclusive locks on an agent's directories.

use std::{
    fs,
    os::unix::{fs::DirBuilderExt, net::UnixStream},
    path::Path,
};

use netdata::dns::standby;
use utils::lock_file::{self, LockedFile};

use crate::Error;

/// The lock file in each directory.
pub const FILE: &str = "agent.lock";

/// Locks on the data and run directories.
pub struct Locks {
    _held: [LockedFile; 2],
    /// The standby process of cluster DNS exits if the lock is opened without such a connection.
    _dns_standby: Option<UnixStream>,
}

impl Locks {
    pub fn take(data_dir: &Path, run_dir: &Path) -> Result<Locks, Error> {
        let agent_dir = data_dir.join("agent");
        // Private, because a server may store its keys next to it.
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&agent_dir);
        created.map_err(Error::io("create", &agent_dir))?;
        let dns_standby = standby::control::connect(run_dir).ok();
        Ok(Locks { _held: [lock(&agent_dir)?, lock(run_dir)?], _dns_standby: dns_standby })
    }
}

/// Locks a directory, creating it if needed.
pub fn lock(dir: &Path) -> Result<LockedFile, Error> {
    fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
    let path = dir.join(FILE);
    lock_file::try_lock(&path).map_err(Error::io("lock", &path))?.ok_or_else(|| Error::InUse(dir.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_lock_on_directory_fails() {
        let tmp = tempfile::tempdir().expect("a directory");
        let first = lock(tmp.path()).expect("locked");
        let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(tmp.path().join(FILE)).expect("a file"));
        assert_eq!(mode & 0o077, 0, "no other user can open the file, and so lock it");
        assert!(matches!(lock(tmp.path()), Err(Error::InUse(_))));
        drop(first);
        assert!(lock(tmp.path()).is_ok());
    }
}
