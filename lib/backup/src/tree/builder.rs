//! Builds the trees of a backup from nodes whose paths ascend. A directory is stored once a path has left it.

use std::{
    io::{self, Write},
    num::NonZeroU32,
    path::{Path, PathBuf},
};

use ring::digest::{Context, SHA256};
use rustic_core::{
    Id,
    repofile::{BlobType, Node},
};

use super::encode::write_node;
use crate::{
    Error, Result,
    limits::MAX_TREE_BYTES,
    packer::{NewBlob, Packer},
    session::to_id,
};

/// A larger tree is compressed while it grows.
const MAX_PENDING_BYTES: usize = 256 << 10;
/// zstd's fastest level, whose encoder takes `ENCODER_BYTES`.
const COMPRESSION_LEVEL: i32 = 1;
const ENCODER_BYTES: usize = 1536 << 10;

pub struct TreeBuilder {
    compresses: bool,
    root: Tree,
    /// One for each component of `path`.
    open: Vec<Directory>,
    path: PathBuf,
}

struct Directory {
    node: Node,
    tree: Tree,
    /// The memory of the trees above it, which do not change while it is open.
    ancestor_bytes: usize,
}

impl TreeBuilder {
    pub fn new(compresses: bool) -> TreeBuilder {
        TreeBuilder { compresses, root: Tree::new(compresses), open: Vec::new(), path: PathBuf::new() }
    }

    /// Makes `dir` the current directory. `implied` returns the node of one that has no entry.
    pub fn enter(&mut self, dir: &Path, packer: &mut Packer, implied: impl Fn(&Path) -> Result<Node>) -> Result<()> {
        while !dir.starts_with(&self.path) {
            self.close_current(packer)?;
        }
        for name in dir.iter().skip(self.open.len()) {
            self.add(implied(name.as_ref())?)?;
        }
        Ok(())
    }

    /// Adds a node to the current directory. A directory becomes the current one.
    pub fn add(&mut self, node: Node) -> Result<()> {
        if !node.is_dir() {
            return self.current().add(&node);
        }
        self.path.push(node.name());
        let attributes = node.meta.extended_attributes.iter();
        let attribute_bytes: usize = attributes.map(|it| it.name.len() + it.value.as_ref().map_or(0, Vec::len)).sum();
        let ancestor_bytes = self.memory_bytes() + attribute_bytes;
        self.open.push(Directory { node, tree: Tree::new(self.compresses), ancestor_bytes });
        Ok(())
    }

    /// Returns how much more the current directory can take, if all open ones may take `max_bytes`.
    pub fn room(&self, max_bytes: usize) -> usize {
        let is_full = self.open.last().is_some_and(|it| it.tree.plain_bytes > MAX_TREE_BYTES);
        if is_full { 0 } else { max_bytes.saturating_sub(self.memory_bytes()) }
    }

    /// Stores `dir`, and returns its tree. Returns `None` unless it is open.
    pub fn close(&mut self, dir: &Path, packer: &mut Packer) -> Result<Option<Id>> {
        let mut tree = None;
        while !self.open.is_empty() && self.path.starts_with(dir) {
            tree = self.close_current(packer)?;
        }
        Ok(tree)
    }

    /// Stores all directories, returns the root's tree, and begins an empty one.
    pub fn finish(&mut self, packer: &mut Packer) -> Result<Id> {
        self.close(Path::new(""), packer)?;
        std::mem::replace(&mut self.root, Tree::new(self.compresses)).store(packer)
    }

    fn close_current(&mut self, packer: &mut Packer) -> Result<Option<Id>> {
        let Some(Directory { mut node, tree, .. }) = self.open.pop() else { return Ok(None) };
        self.path.pop();
        let id = tree.store(packer)?;
        node.subtree = Some(id.into());
        self.current().add(&node).map(|()| Some(id))
    }

    fn current(&mut self) -> &mut Tree {
        self.open.last_mut().map_or(&mut self.root, |directory| &mut directory.tree)
    }

    fn memory_bytes(&self) -> usize {
        self.open.last().map_or(self.root.memory_bytes(), |it| it.ancestor_bytes + it.tree.memory_bytes())
    }
}

/// The JSON of one directory.
struct Tree {
    compresses: bool,
    /// What `hash` and `encoder` have not got yet.
    pending: Vec<u8>,
    hash: Context,
    encoder: Option<zstd::Encoder<'static, Vec<u8>>>,
    plain_bytes: usize,
    has_nodes: bool,
}

impl Tree {
    fn new(compresses: bool) -> Tree {
        let pending = br#"{"nodes":["#.to_vec();
        let plain_bytes = pending.len();
        Tree { compresses, pending, hash: Context::new(&SHA256), encoder: None, plain_bytes, has_nodes: false }
    }

    fn add(&mut self, node: &Node) -> Result<()> {
        if std::mem::replace(&mut self.has_nodes, true) {
            self.write_all(b",").map_err(Error::compression)?;
        }
        write_node(self, node).map_err(Error::compression)
    }

    fn store(mut self, packer: &mut Packer) -> Result<Id> {
        self.write_all(b"]}\n").map_err(Error::compression)?;
        self.hash.update(&self.pending);
        let id = to_id(self.hash.finish());
        let mut blob = NewBlob { id, kind: BlobType::Tree, content: self.pending, plain_length: None };
        if let Some(mut encoder) = self.encoder {
            let length = u32::try_from(self.plain_bytes).map_err(|_| Error::TooLarge("a directory".to_owned()))?;
            encoder.write_all(&blob.content).map_err(Error::compression)?;
            blob.content = encoder.finish().map_err(Error::compression)?;
            blob.plain_length = NonZeroU32::new(length);
        }
        packer.add(blob).map(|()| id)
    }

    fn memory_bytes(&self) -> usize {
        self.pending.len() + self.encoder.as_ref().map_or(0, |encoder| ENCODER_BYTES + encoder.get_ref().len())
    }
}

impl Write for Tree {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.extend_from_slice(bytes);
        self.plain_bytes += bytes.len();
        if self.compresses && self.pending.len() >= MAX_PENDING_BYTES {
            let encoder = match &mut self.encoder {
                Some(encoder) => encoder,
                none => none.insert(zstd::Encoder::new(Vec::new(), COMPRESSION_LEVEL)?),
            };
            encoder.write_all(&self.pending)?;
            self.hash.update(&self.pending);
            self.pending.clear();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
