//! The cache directory that development clusters share, and the record of which of them need it.

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, MetadataExt, symlink},
    path::{Path, PathBuf},
};

use nix::unistd::{AccessFlags, access};

use crate::data_dir::is_dev_cluster;

const IMAGES_DIR: &str = "images";
/// Has a symlink to each cluster's data directory, which may be anywhere. A starting cluster has no files there yet, so
/// each cluster's process also holds a shared lock on this directory.
const CLUSTERS_DIR: &str = "clusters";
/// An attempt fails only if another command removes the cache at that moment.
const CLAIM_ATTEMPTS: usize = 3;

pub struct Cache {
    dir: PathBuf,
}

impl Cache {
    pub fn new(dir: PathBuf) -> Cache {
        Cache { dir }
    }

    /// Returns the directory for images, if it can be written or created.
    pub fn writable_images(&self) -> Option<PathBuf> {
        let images = self.dir.join(IMAGES_DIR);
        access(images.ancestors().find(|dir| dir.exists())?, AccessFlags::W_OK).ok()?;
        Some(images)
    }

    /// Keeps the cache while the returned file is open, and then for as long as the absolute `data_dir` has a cluster.
    pub fn claim(&self, data_dir: &Path) -> io::Result<File> {
        for _ in 1..CLAIM_ATTEMPTS {
            match self.try_claim(data_dir) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => return result,
            }
        }
        self.try_claim(data_dir)
    }

    fn try_claim(&self, data_dir: &Path) -> io::Result<File> {
        let clusters = self.dir.join(CLUSTERS_DIR);
        DirBuilder::new().recursive(true).mode(0o700).create(&clusters)?;
        let lock = File::open(&clusters)?;
        lock.lock_shared()?;
        if lock.metadata()?.ino() != clusters.metadata()?.ino() {
            return Err(ErrorKind::NotFound.into());
        }
        let name = format!("{:016x}", utils::fnv(data_dir.as_os_str().as_encoded_bytes()));
        match symlink(data_dir, clusters.join(name)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => Ok(lock),
        }
    }

    /// Removes the images and the record unless a cluster has a claim. Returns whether it did.
    pub fn remove_if_unused(&self) -> io::Result<bool> {
        let clusters = self.dir.join(CLUSTERS_DIR);
        if !clusters.is_dir() {
            return Ok(false);
        }
        let lock = File::open(&clusters)?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => return Ok(false),
            result => result?,
        }
        for link in fs::read_dir(&clusters)? {
            if is_dev_cluster(&link?.path()) {
                return Ok(false);
            }
        }
        // The record goes last, so that an interrupted removal can be repeated.
        for dir in [self.dir.join(IMAGES_DIR), clusters].iter().filter(|dir| dir.exists()) {
            fs::remove_dir_all(dir)?;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dev::state::State;

    #[test]
    fn cache_stays_for_starting_and_stopped_clusters() -> reporting::Result<()> {
        let root = tempfile::tempdir()?;
        let cache = Cache::new(root.path().join("cache"));
        let data_dir = root.path().join("elsewhere");
        let claim = cache.claim(&data_dir)?;
        assert_eq!(cache.dir.metadata()?.mode() & 0o777, 0o700);
        fs::create_dir_all(cache.dir.join("images/blobs"))?;
        assert!(!cache.remove_if_unused()?, "a cluster is starting");

        fs::create_dir(&data_dir)?;
        State::new(&data_dir, true).save(&data_dir)?;
        claim.unlock()?;
        assert!(!cache.remove_if_unused()?, "a cluster is stopped");

        fs::remove_dir_all(&data_dir)?;
        assert!(cache.remove_if_unused()?);
        assert_eq!(fs::read_dir(&cache.dir)?.count(), 0);
        Ok(())
    }
}
