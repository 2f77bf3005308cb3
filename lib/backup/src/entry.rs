//! The entries of a backup, and their form in restic's trees. Pure.

use std::{
    ops::Range,
    path::{Component, Path, PathBuf},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use serde_json::json;

use crate::sparse;

// restic stores Go's `fs.FileMode`.
const GO_DIRECTORY: u32 = 1 << 31;
const GO_SYMLINK: u32 = 1 << 27;
const GO_DEVICE: u32 = 1 << 26;
const GO_FIFO: u32 = 1 << 25;
const GO_CHAR_DEVICE: u32 = 1 << 21;
/// The setuid, setgid and sticky bits, in Unix and in Go.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// restic repeats the content for each hard link, but a stream has it only once. So a hard link is stored as a relative
/// symbolic link, which this link count tells from a real one.
const HARD_LINK_MARK: u64 = 2;
/// The year 1. restic cannot parse negative years.
const MIN_TIME: Timestamp = Timestamp::constant(-62_135_596_800, 0);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Relative, without `.` or `..`.
    pub path: PathBuf,
    pub kind: Kind,
    /// The permissions, and the setuid, setgid and sticky bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub mtime: Timestamp,
    pub xattrs: Vec<(String, Vec<u8>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File {
        size: u64,
    },
    /// Its content is the data of its extents, which ascend. The rest of it is holes.
    SparseFile {
        size: u64,
        extents: Vec<Range<u64>>,
    },
    Symlink {
        target: PathBuf,
    },
    /// The target is the path of an earlier file in the backup.
    HardLink {
        target: PathBuf,
    },
    Fifo,
    CharDevice {
        device: u64,
    },
    BlockDevice {
        device: u64,
    },
}

impl Entry {
    /// A file that only root can read.
    pub fn file(path: impl Into<PathBuf>, size: u64) -> Entry {
        let (path, kind) = (path.into(), Kind::File { size });
        Entry { path, kind, mode: 0o600, uid: 0, gid: 0, mtime: Timestamp::UNIX_EPOCH, xattrs: Vec::new() }
    }

    /// Returns the length of its content.
    pub fn size(&self) -> u64 {
        match &self.kind {
            Kind::File { size } => *size,
            Kind::SparseFile { extents, .. } => sparse::data_bytes(extents),
            _ => 0,
        }
    }

    pub(crate) fn validate(&self, previous: Option<&Entry>) -> Result<(), &'static str> {
        match (previous, &self.kind) {
            _ if !is_plain(&self.path) => Err("the path must be relative, without `.` or `..`"),
            (Some(previous), _) if self.path <= previous.path => Err("the entries are not sorted by path"),
            (Some(previous), _) if previous.kind != Kind::Directory && self.path.starts_with(&previous.path) => {
                Err("its parent is not a directory")
            }
            (_, Kind::HardLink { target }) if !is_plain(target) || *target >= self.path => {
                Err("a hard link must refer to an earlier file")
            }
            (_, Kind::SparseFile { size, extents }) if !sparse::are_valid(*size, extents) => {
                Err("its extents must ascend within its size")
            }
            _ if self.xattrs.iter().any(|(name, _)| name == sparse::MARK) => Err("it has a reserved attribute"),
            _ => Ok(()),
        }
    }

    pub(crate) fn to_node(&self) -> serde_json::Result<Node> {
        let (node_type, type_bits) = match &self.kind {
            Kind::Directory => (NodeType::Dir, GO_DIRECTORY),
            Kind::File { .. } | Kind::SparseFile { .. } => (NodeType::File, 0),
            Kind::Symlink { target } => (NodeType::from_link(target), GO_SYMLINK),
            Kind::HardLink { target } => (NodeType::from_link(&relative_link(&self.path, target)), GO_SYMLINK),
            Kind::Fifo => (NodeType::Fifo, GO_FIFO),
            Kind::CharDevice { device } => (NodeType::Chardev { device: *device }, GO_DEVICE | GO_CHAR_DEVICE),
            Kind::BlockDevice { device } => (NodeType::Dev { device: *device }, GO_DEVICE),
        };
        let special: u32 = SPECIAL_BITS.iter().filter(|(unix, _)| self.mode & unix != 0).map(|(_, go)| go).sum();
        // The library does not export the type of an attribute.
        let xattrs = self.xattrs.iter().map(|(name, it)| json!({"name": name, "value": BASE64_STANDARD.encode(it)}));
        let time = Some(self.mtime.max(MIN_TIME));
        let meta = Metadata {
            mode: Some(type_bits | special | (self.mode & 0o777)),
            mtime: time,
            atime: time,
            uid: Some(self.uid),
            gid: Some(self.gid),
            size: self.size(),
            links: if matches!(self.kind, Kind::HardLink { .. }) { HARD_LINK_MARK } else { 0 },
            extended_attributes: serde_json::from_value(xattrs.collect())?,
            ..Metadata::default()
        };
        Ok(Node::new_node(self.path.file_name().unwrap_or_default(), node_type, meta))
    }

    /// Returns `None` for a node that no entry is stored as.
    pub(crate) fn from_node(path: PathBuf, Node { node_type, meta, .. }: &Node) -> Option<Entry> {
        let kind = match *node_type {
            NodeType::Dir => Kind::Directory,
            NodeType::File => Kind::File { size: meta.size },
            NodeType::Symlink { .. } if meta.links == HARD_LINK_MARK => {
                Kind::HardLink { target: resolve_link(&path, node_type.to_link())? }
            }
            NodeType::Symlink { .. } => Kind::Symlink { target: node_type.to_link().to_owned() },
            NodeType::Fifo => Kind::Fifo,
            NodeType::Chardev { device } => Kind::CharDevice { device },
            NodeType::Dev { device } => Kind::BlockDevice { device },
            NodeType::Socket => return None,
        };
        let mode = meta.mode.unwrap_or(0);
        let special: u32 = SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0).map(|(unix, _)| unix).sum();
        let xattrs = meta.extended_attributes.iter().map(|it| (it.name.clone(), it.value.clone().unwrap_or_default()));
        Some(Entry {
            path,
            kind,
            mode: special | (mode & 0o777),
            uid: meta.uid.unwrap_or(0),
            gid: meta.gid.unwrap_or(0),
            mtime: meta.mtime.unwrap_or_default(),
            xattrs: xattrs.collect(),
        })
    }
}

/// Returns the shortest link from `path` to `target`. It stays within their volume, which can then be moved.
fn relative_link(path: &Path, target: &Path) -> PathBuf {
    let dir = path.parent().unwrap_or(path);
    let shared = dir.iter().zip(target).take_while(|(a, b)| a == b).count();
    let up = dir.components().skip(shared).map(|_| Component::ParentDir);
    up.chain(target.components().skip(shared)).collect()
}

/// Reverses [`relative_link`]. A stored link may also lead through the root of the backup.
fn resolve_link(path: &Path, link: &Path) -> Option<PathBuf> {
    let levels = link.components().take_while(|part| *part == Component::ParentDir).count();
    let rest: PathBuf = link.components().skip(levels).collect();
    let dir = path.ancestors().nth(levels + 1)?;
    is_plain(&rest).then(|| dir.join(rest))
}

fn is_plain(path: &Path) -> bool {
    path.file_name().is_some() && path.components().all(|part| matches!(part, Component::Normal(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_links_stay_within_their_volume() {
        let path = Path::new("volumes/v/d/link");
        for (target, link) in [("volumes/v/d/a", "a"), ("volumes/v/a", "../a"), ("volumes/v/c/a", "../c/a")] {
            assert_eq!(relative_link(path, target.as_ref()), Path::new(link));
            for link in [link.to_owned(), format!("../../../{target}")] {
                assert_eq!(resolve_link(path, link.as_ref()), Some(target.into()));
            }
        }
        for link in ["../../../../a", "/a", "a/../b", ".."] {
            assert_eq!(resolve_link(path, link.as_ref()), None, "{link}");
        }
    }
}
