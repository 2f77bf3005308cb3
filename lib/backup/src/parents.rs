//! The snapshots from which a new backup takes the content of unchanged files.

use std::path::Path;

use jiff::Timestamp;
use rustic_core::{
    Id,
    repofile::{BlobType, Node},
};

use crate::{
    Entry, Kind, Result,
    blobs::Blobs,
    error::catch_damage,
    sparse,
    tree::{Cursor, Nodes, subtree},
};

/// The change time of a node without a version, in seconds. It is before any real one.
pub(crate) const PLACEHOLDER_CTIME: i64 = -1;

/// A file has the same content for as long as it has the same version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileVersion {
    pub inode: u64,
    pub ctime: Timestamp,
}

/// A file that a new backup can add without its content.
pub struct SavedFile<'a> {
    pub path: &'a Path,
    pub size: u64,
    pub mtime: Timestamp,
    pub version: FileVersion,
}

/// The newest is last.
#[derive(Default)]
pub(crate) struct Parents(Vec<Cursor>);

impl Parents {
    pub fn add(&mut self, root: Id) {
        self.0.push(Cursor::new(root));
    }

    /// Frees the trees that were read last.
    pub fn rewind(&mut self) {
        self.0.iter_mut().for_each(Cursor::rewind);
    }

    /// Visits the reusable files in `dir`. What is damaged is not reusable.
    pub fn visit(&mut self, blobs: &Blobs, dir: &Path, visit: &mut dyn FnMut(SavedFile<'_>)) -> Result<()> {
        for cursor in self.0.iter_mut().rev() {
            let tree = catch_damage(cursor.find(blobs, dir))?.ok().flatten().and_then(subtree);
            let open = |tree: Id| catch_damage(Nodes::of(blobs, &tree)).map(Result::ok);
            let mut levels = Vec::from_iter(tree.map(open).transpose()?.flatten().map(|it| (dir.to_owned(), it)));
            while let Some((dir, nodes)) = levels.last_mut() {
                let Some(Ok(node)) = nodes.next() else {
                    levels.pop();
                    continue;
                };
                let path = dir.join(node.name());
                if let Some(tree) = subtree(&node) {
                    levels.extend(open(tree)?.map(|nodes| (path, nodes)));
                } else if let Some(file) = reusable(blobs, &path, &node) {
                    visit(file);
                }
            }
        }
        Ok(())
    }

    /// Returns the node of a reusable file that equals `entry`.
    pub fn find(&mut self, blobs: &Blobs, entry: &Entry, version: FileVersion) -> Result<Option<Node>> {
        let is_equal = |file: SavedFile<'_>| {
            file.version == version && file.mtime == entry.mtime && entry.kind == Kind::File { size: file.size }
        };
        for cursor in self.0.iter_mut().rev() {
            let node = catch_damage(cursor.find(blobs, &entry.path))?.ok().flatten();
            if let Some(node) = node.filter(|node| reusable(blobs, &entry.path, node).is_some_and(is_equal)) {
                return Ok(Some(node.clone()));
            }
        }
        Ok(None)
    }
}

/// Returns `None` unless this is a file with a version, and the index has all its chunks.
fn reusable<'a>(blobs: &Blobs, path: &'a Path, node: &Node) -> Option<SavedFile<'a>> {
    let meta = &node.meta;
    let ctime = meta.ctime.filter(|time| node.is_file() && *time >= Timestamp::UNIX_EPOCH)?;
    if !node.content.iter().flatten().all(|chunk| blobs.index.position(chunk, BlobType::Data).is_some()) {
        return None;
    }
    let size = sparse_mark(node).map_or(Some(meta.size), sparse::file_size)?;
    Some(SavedFile { path, size, mtime: meta.mtime?, version: FileVersion { inode: meta.inode, ctime } })
}

pub(crate) fn sparse_mark(node: &Node) -> Option<&[u8]> {
    node.meta.extended_attributes.iter().find(|it| it.name == sparse::MARK)?.value.as_deref()
}
