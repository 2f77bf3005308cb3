//! Exclusive locks on an agent's directories.

use std::{
    fs,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::Path,
};

use nix::fcntl::{Flock, FlockArg};

use crate::Error;

/// The lock file in each directory.
pub const FILE: &str = "agent.lock";

/// Locks on the data and run directories.
pub struct Locks {
    _held: [Flock<fs::File>; 2],
}

impl Locks {
    pub fn take(data_dir: &Path, run_dir: &Path) -> Result<Locks, Error> {
        let agent_dir = data_dir.join("agent");
        // Private, because a server may store its keys next to it.
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&agent_dir);
        created.map_err(Error::io("create", &agent_dir))?;
        Ok(Locks { _held: [lock(&agent_dir)?, lock(run_dir)?] })
    }
}

/// Locks a directory, creating it if needed.
pub fn lock(dir: &Path) -> Result<Flock<fs::File>, Error> {
    fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
    let path = dir.join(FILE);
    loop {
        let file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        let file = file.map_err(Error::io("open", &path))?;
        let locked = Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
            nix::errno::Errno::EWOULDBLOCK => Error::InUse(dir.to_owned()),
            errno => Error::io("lock", &path)(errno.into()),
        })?;
        // Retry if an uninstall has unlinked the file meanwhile: a lock on an unlinked file excludes no one.
        let locked_inode = locked.metadata().map_err(Error::io("stat", &path))?.ino();
        if fs::metadata(&path).is_ok_and(|found| found.ino() == locked_inode) {
            return Ok(locked);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_lock_on_directory_fails() {
        let tmp = tempfile::tempdir().expect("a directory");
        let first = lock(tmp.path()).expect("locked");
        assert!(matches!(lock(tmp.path()), Err(Error::InUse(_))));
        drop(first);
        assert!(lock(tmp.path()).is_ok());
    }
}
