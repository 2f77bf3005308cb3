//! Reads a backup as a stream of entries. Needs no lock, and so no write access.

use std::{
    io::{self, BufRead, Read},
    path::{Path, PathBuf},
    sync::Arc,
    vec,
};

use bytes::{Buf, Bytes};
use rustic_core::{
    DataId, Id, TreeId,
    repofile::{BlobType, Node, NodeType},
};

use crate::{
    Backup, Entry, Error, Kind, Repository, Result,
    blobs::Blobs,
    index::Index,
    limits, sparse,
    tree::{Cursor, Nodes, subtree},
};

/// Receives an entry and its content.
pub type Visitor<'a> = dyn FnMut(&Entry, &mut dyn Read) -> io::Result<()> + 'a;

pub struct Reader {
    blobs: Arc<Blobs>,
    root: TreeId,
}

/// The content of a file. Its errors wrap an [`Error`].
pub struct Content {
    blobs: Arc<Blobs>,
    chunks: vec::IntoIter<DataId>,
    current: Bytes,
    /// The last chunk, which the holes of a file repeat.
    last: Option<(Id, Bytes)>,
    /// Ends a walk, whatever the visitor makes of it.
    failure: Option<Error>,
}

impl Repository {
    pub fn reader(&self, backup: &Backup) -> Result<Reader> {
        Ok(Reader { blobs: Arc::new(self.blobs()?), root: backup.tree })
    }

    pub(crate) fn blobs(&self) -> Result<Blobs> {
        let (session, _) = self.session(None)?;
        let index = Index::load(&session, &self.master_key)?;
        Ok(Blobs { session, master_key: self.master_key.clone(), index })
    }
}

impl Reader {
    /// Returns a reader of a backup that existed when this one was created. They share the index.
    pub fn of(&self, backup: &Backup) -> Reader {
        Reader { blobs: Arc::clone(&self.blobs), root: backup.tree }
    }

    /// Reads a small file into memory.
    pub fn read(&self, path: &Path) -> Result<Vec<u8>> {
        let mut all = Vec::new();
        for chunk in self.chunks(path)? {
            all.extend(self.blobs.read(&chunk, BlobType::Data)?);
            if all.len() > limits::loaded_bytes() {
                return Err(Error::TooLarge(format!("{path:?} of the backup")));
            }
        }
        Ok(all)
    }

    pub fn open(&self, path: &Path) -> Result<Content> {
        Ok(self.content(self.chunks(path)?))
    }

    /// Returns the entry at `path`. A sparse file is returned as a plain one of its size.
    pub fn entry(&self, path: &Path) -> Result<Entry> {
        listed_entry(path.to_owned(), &self.find(path)?)
    }

    /// Returns a hash of all that a directory contains.
    pub fn tree_id(&self, dir: &Path) -> Result<String> {
        let tree = subtree(&self.find(dir)?).ok_or_else(|| Error::PathNotFound(dir.to_owned()))?;
        Ok(tree.to_hex().as_str().to_owned())
    }

    /// Like [`Reader::entry`], for each entry directly in a directory.
    pub fn list(&self, dir: &Path) -> Result<Vec<Entry>> {
        let children = self.children(&self.find(dir)?)?.into_iter().flatten();
        children.map(|child| child.and_then(|child| listed_entry(child_path(dir, &child)?, &child))).collect()
    }

    /// Visits `path` and all below it, in the order in which they were added. The empty path is the root.
    pub fn walk(&self, path: &Path, visit: &mut Visitor<'_>) -> Result<()> {
        let mut levels = Vec::new();
        let mut next = Some((path.to_owned(), self.find(path)?));
        loop {
            if let Some((path, node)) = next.take() {
                let tree = subtree(&node);
                self.visit_node(&path, node, visit)?;
                if let Some(tree) = tree {
                    levels.push((path, Nodes::of(&self.blobs, &tree)?));
                }
            }
            let Some((dir, nodes)) = levels.last_mut() else { return Ok(()) };
            match nodes.next().transpose()? {
                Some(child) => next = Some((child_path(dir, &child)?, child)),
                None => drop(levels.pop()),
            }
        }
    }

    /// Visits the entries at `paths`, and nothing below them. Paths that ascend cost one pass over their directories.
    pub fn visit_each<'a>(&self, paths: impl Iterator<Item = &'a Path>, visit: &mut Visitor<'_>) -> Result<()> {
        let mut cursor = Cursor::new(*self.root);
        for path in paths {
            let node = cursor.find(&self.blobs, path)?.ok_or_else(|| Error::PathNotFound(path.to_owned()))?;
            self.visit_node(path, node.clone(), visit)?;
        }
        Ok(())
    }

    fn visit_node(&self, path: &Path, node: Node, visit: &mut Visitor<'_>) -> Result<()> {
        let mut entry = Entry::from_node(path.to_owned(), &node).ok_or_else(|| invalid(path))?;
        let mut content = self.content(node.content.unwrap_or_default());
        if let Some((_, mark)) = entry.xattrs.pop_if(|(name, _)| name == sparse::MARK) {
            let header = sparse::read_header(&mark, &mut content);
            let (size, extents) = header.ok_or_else(|| content.failure.take().unwrap_or_else(|| invalid(path)))?;
            entry.kind = Kind::SparseFile { size, extents };
        }
        let visited = visit(&entry, &mut Read::take(&mut content, entry.size()));
        content.failure.map_or(Ok(()), Err)?;
        visited.map_err(|it| Error::Entry { operation: "restore", path: entry.path, reason: it.to_string() })
    }

    fn find(&self, path: &Path) -> Result<Node> {
        if path.as_os_str().is_empty() {
            return Ok(Node { node_type: NodeType::Dir, subtree: Some(self.root), ..Node::default() });
        }
        Cursor::new(*self.root).find(&self.blobs, path)?.cloned().ok_or_else(|| Error::PathNotFound(path.to_owned()))
    }

    fn chunks(&self, path: &Path) -> Result<Vec<DataId>> {
        self.find(path)?.content.ok_or_else(|| Error::PathNotFound(path.to_owned()))
    }

    fn content(&self, chunks: Vec<DataId>) -> Content {
        let blobs = Arc::clone(&self.blobs);
        Content { blobs, chunks: chunks.into_iter(), current: Bytes::new(), last: None, failure: None }
    }

    fn children(&self, node: &Node) -> Result<Option<Nodes>> {
        subtree(node).map(|tree| Nodes::of(&self.blobs, &tree)).transpose()
    }
}

/// Fails for a name that would lead out of `dir`.
fn child_path(dir: &Path, child: &Node) -> Result<PathBuf> {
    let name = child.name().into_owned();
    if Path::new(&name).file_name() == Some(name.as_os_str()) { Ok(dir.join(name)) } else { Err(invalid(dir)) }
}

fn listed_entry(path: PathBuf, node: &Node) -> Result<Entry> {
    let mut entry = Entry::from_node(path.clone(), node).ok_or_else(|| invalid(&path))?;
    if let Some((_, mark)) = entry.xattrs.pop_if(|(name, _)| name == sparse::MARK) {
        entry.kind = Kind::File { size: sparse::file_size(&mark).ok_or_else(|| invalid(&path))? };
    }
    Ok(entry)
}

fn invalid(path: &Path) -> Error {
    Error::invalid(format!("{path:?}"))
}

impl Content {
    /// Fails if a read has, with the cause that an [`io::Error`] hides.
    pub fn check(&self) -> Result<()> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn load(&mut self, id: Id) -> Result<()> {
        self.current = match &self.last {
            Some((last, content)) if *last == id => content.clone(),
            _ => self.blobs.read(&id, BlobType::Data)?.into(),
        };
        self.last = Some((id, self.current.clone()));
        Ok(())
    }
}

impl BufRead for Content {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.current.is_empty() {
            self.check().map_err(io::Error::other)?;
            let Some(chunk) = self.chunks.next() else { break };
            self.failure = self.load(*chunk).err();
        }
        Ok(&self.current)
    }

    fn consume(&mut self, amount: usize) {
        self.current.advance(amount);
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}
