//! The files that a backup's repository already has, as fingerprints. Pure.
//!
//! On the wire, it is their number (u64, big endian), and then the fingerprints.

use std::{
    io::{self, Read},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::Path,
};

use files::{FileVersion, epoch::Epoch, walk::Found};
use ring::digest::{Context, SHA256};

/// A volume cannot have more files. At 16 bytes each, it bounds the agent's memory.
const MAX_FILES: usize = 10_000_000;

type Fingerprint = [u8; 16];

#[derive(Default)]
pub struct SavedFiles {
    /// Sorted once it has been read.
    fingerprints: Vec<Fingerprint>,
    /// On a node: the one that the versions of its files have now.
    epoch: Epoch,
}

/// All that must be equal for a file to count as unchanged.
pub struct FileState<'a> {
    /// It begins with the volume's handle.
    pub path: &'a Path,
    pub size: u64,
    pub mtime: (i64, i64),
    pub version: FileVersion,
}

impl SavedFiles {
    /// Files beyond the limit are sent again.
    pub fn add(&mut self, file: &FileState<'_>) {
        if self.fingerprints.len() < MAX_FILES {
            self.fingerprints.push(file.fingerprint());
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        [&(self.fingerprints.len() as u64).to_be_bytes()[..], self.fingerprints.as_flattened()].concat()
    }

    pub fn read(input: &mut dyn Read, epoch: Epoch) -> io::Result<SavedFiles> {
        let mut count = [0; 8];
        input.read_exact(&mut count)?;
        let count = usize::try_from(u64::from_be_bytes(count)).ok().filter(|count| *count <= MAX_FILES);
        let mut fingerprints = vec![[0; 16]; count.ok_or_else(|| io::Error::other("too many saved files"))?];
        input.read_exact(fingerprints.as_flattened_mut())?;
        fingerprints.sort_unstable();
        Ok(SavedFiles { fingerprints, epoch })
    }

    /// Returns the state of a node's file, in the form in which a client saves it.
    pub fn state_of<'a>(&self, found: &'a Found) -> FileState<'a> {
        let ctime = self.epoch.shift((found.meta.ctime(), found.meta.ctime_nsec()));
        let version = FileVersion { inode: found.meta.ino(), ctime };
        FileState { path: Path::new(&found.entry.path), size: found.meta.len(), mtime: found.entry.mtime, version }
    }

    pub fn contains(&self, file: &FileState<'_>) -> bool {
        !self.fingerprints.is_empty() && self.fingerprints.binary_search(&file.fingerprint()).is_ok()
    }
}

impl FileState<'_> {
    fn fingerprint(&self) -> Fingerprint {
        let FileVersion { inode, ctime } = self.version;
        let numbers = [self.size.cast_signed(), inode.cast_signed(), self.mtime.0, self.mtime.1, ctime.0, ctime.1];
        let mut hash = Context::new(&SHA256);
        hash.update(numbers.map(i64::to_be_bytes).as_flattened());
        hash.update(self.path.as_os_str().as_bytes());
        hash.finish().as_ref().first_chunk().copied().unwrap_or_default()
    }
}
