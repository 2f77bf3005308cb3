//! A file of a tree, with its attributes. Pure.
//!
//! Invariant: the JSON of these types is part of the volume protocol, and of the files of `dev save`.

use std::{
    ffi::OsString,
    io::{self, Read},
    ops::Range,
    path::{Component, Path},
};

use serde::{Deserialize, Serialize};

/// With more, the entry of a sparse file would not fit in a frame.
pub const MAX_EXTENTS: usize = 1 << 16;
/// `PATH_MAX`, after a volume's handle.
const MAX_PATH_BYTES: usize = 4096 + 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub path: OsString,
    pub kind: Kind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since the epoch, and non-negative nanoseconds.
    pub mtime: (i64, i64),
    pub xattrs: Vec<(String, Vec<u8>)>,
    /// Only if the file has this content for as long as it has this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<FileVersion>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileVersion {
    pub inode: u64,
    /// The change time, in the form of [`Entry::mtime`].
    pub ctime: (i64, i64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Directory,
    /// With its size.
    File(u64),
    /// Its content is the data of its extents, which ascend. The rest of it is holes.
    SparseFile {
        size: u64,
        extents: Vec<Range<u64>>,
    },
    /// A file that the client has saved with this version. No content follows.
    Unchanged {
        size: u64,
        /// An estimate of its size without holes.
        data_bytes: u64,
    },
    Symlink(OsString),
    /// With the path of an earlier file.
    HardLink(OsString),
    Fifo,
    CharDevice(u64),
    BlockDevice(u64),
}

/// Receives an entry and its content.
pub type Visitor<'a> = dyn FnMut(Entry, &mut dyn Read) -> io::Result<()> + 'a;

impl Entry {
    /// Returns the length of its content.
    pub fn size(&self) -> u64 {
        match &self.kind {
            Kind::File(size) => *size,
            Kind::SparseFile { extents, .. } => extents.iter().map(|extent| extent.end - extent.start).sum(),
            _ => 0,
        }
    }

    /// Fails if a received entry leads out of its tree, or has impossible sizes.
    pub fn validate(&self) -> io::Result<()> {
        validate_path(self.path.as_ref())?;
        let is_valid = match &self.kind {
            Kind::HardLink(target) => return validate_path(target.as_ref()),
            Kind::File(size) => i64::try_from(*size).is_ok(),
            Kind::Unchanged { size, data_bytes } => data_bytes <= size,
            Kind::SparseFile { size, extents } => {
                i64::try_from(*size).is_ok()
                    && extents.len() <= MAX_EXTENTS
                    && extents.iter().all(|extent| extent.start < extent.end && extent.end <= *size)
                    && extents.windows(2).all(|pair| pair[0].end <= pair[1].start)
            }
            _ => true,
        };
        if is_valid { Ok(()) } else { Err(io::Error::other(format!("{:?} has an invalid size or extent", self.path))) }
    }
}

fn validate_path(path: &Path) -> io::Result<()> {
    if path.as_os_str().len() > MAX_PATH_BYTES {
        return Err(io::Error::other(format!("a path is longer than {MAX_PATH_BYTES} bytes")));
    }
    if !path.components().all(|it| matches!(it, Component::Normal(_))) {
        return Err(io::Error::other(format!("{path:?} leads out of the volume")));
    }
    Ok(())
}
