//! Reads a backup as a stream of entries. Needs no lock, and so no write access.

use std::{
    io::{self, BufRead, Read},
    path::{Path, PathBuf},
    slice,
    sync::Arc,
};

use bytes::{Buf, Bytes};
use rustic_core::{
    DataId, FileType, Id, IndexedFullStatus, TreeId,
    repofile::{BlobType, Node, NodeType, Tree},
};

use crate::{
    Backup, Entry, Error, Kind, Repository, Result,
    repository::Library,
    session::{MAX_READ_ATTEMPTS, Session, hash, key},
    sparse,
};

/// Receives an entry and its content.
pub type Visitor<'a> = dyn FnMut(&Entry, &mut dyn Read) -> io::Result<()> + 'a;

pub struct Reader {
    blobs: Arc<Blobs>,
    root: TreeId,
}

impl Repository {
    pub fn reader(&self, backup: &Backup) -> Result<Reader> {
        Ok(Reader { blobs: Arc::new(self.blobs()?), root: backup.tree })
    }

    pub(crate) fn blobs(&self) -> Result<Blobs> {
        let (session, library) = self.load_index(None, |session, library| {
            library.to_indexed().map_err(|error| session.explain(&error, "the index"))
        })?;
        Ok(Blobs { session, library })
    }
}

impl Reader {
    /// Returns a reader of a backup that existed when this one was created. They share the index.
    pub fn of(&self, backup: &Backup) -> Reader {
        Reader { blobs: Arc::clone(&self.blobs), root: backup.tree }
    }

    /// Reads one file into memory.
    pub fn read(&self, path: &Path) -> Result<Vec<u8>> {
        let mut all = Vec::new();
        for chunk in self.find(path)?.content.ok_or_else(|| Error::PathNotFound(path.to_owned()))? {
            all.extend_from_slice(&self.blobs.read(&chunk)?);
        }
        Ok(all)
    }

    /// Returns the entry at `path`. A sparse file is returned as a plain one of its size.
    pub fn entry(&self, path: &Path) -> Result<Entry> {
        listed_entry(path.to_owned(), &self.find(path)?)
    }

    /// Like [`Reader::entry`], for each entry directly in a directory.
    pub fn list(&self, dir: &Path) -> Result<Vec<Entry>> {
        let children = self.children(&self.find(dir)?)?;
        children.iter().map(|child| listed_entry(child_path(dir, child)?, child)).collect()
    }

    /// Visits `path` and all below it, in the order in which they were added. The empty path is the root.
    pub fn walk(&self, path: &Path, visit: &mut Visitor<'_>) -> Result<()> {
        let mut pending = vec![(path.to_owned(), self.find(path)?)];
        while let Some((path, node)) = pending.pop() {
            let invalid = || invalid(&path);
            let mut entry = Entry::from_node(path.clone(), &node).ok_or_else(invalid)?;
            let chunks = node.content.as_deref().unwrap_or_default().iter();
            let mut content = Content { blobs: &self.blobs, chunks, current: Bytes::new(), failure: None };
            if let Some((_, mark)) = entry.xattrs.pop_if(|(name, _)| name == sparse::MARK) {
                let header = sparse::read_header(&mark, &mut content);
                let (size, extents) = header.ok_or_else(|| content.failure.take().unwrap_or_else(invalid))?;
                entry.kind = Kind::SparseFile { size, extents };
            }
            let visited = visit(&entry, &mut Read::take(&mut content, entry.size()));
            content.failure.map_or(Ok(()), Err)?;
            visited.map_err(|it| Error::Entry { operation: "restore", path: entry.path, reason: it.to_string() })?;
            for child in self.children(&node)?.into_iter().rev() {
                pending.push((child_path(&path, &child)?, child));
            }
        }
        Ok(())
    }

    fn find(&self, path: &Path) -> Result<Node> {
        let root = Node { node_type: NodeType::Dir, subtree: Some(self.root), ..Node::default() };
        path.iter().try_fold(root, |parent, name| {
            let child = self.children(&parent)?.into_iter().find(|child| child.name() == name);
            child.ok_or_else(|| Error::PathNotFound(path.to_owned()))
        })
    }

    fn children(&self, node: &Node) -> Result<Vec<Node>> {
        node.subtree.filter(|_| node.is_dir()).map_or(Ok(Vec::new()), |tree| self.blobs.tree(&tree))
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
    Error::Damaged { object: format!("{path:?}"), problem: "is not valid" }
}

/// The chunks and trees of a repository, by their hashes.
pub(crate) struct Blobs {
    pub session: Arc<Session>,
    pub library: Library<IndexedFullStatus>,
}

impl Blobs {
    pub fn read(&self, id: &Id) -> Result<Bytes> {
        let (blob_type, pack) = self.locate(id)?;
        for _ in 1..MAX_READ_ATTEMPTS {
            match self.read_from(blob_type, pack, id) {
                Err(Error::Damaged { .. }) => self.session.discard_read_ahead(),
                read => return read,
            }
        }
        self.read_from(blob_type, pack, id)
    }

    fn read_from(&self, blob_type: BlobType, pack: Id, id: &Id) -> Result<Bytes> {
        let content = self.library.cat_blob(blob_type, id.to_hex().as_str());
        let content = content.map_err(|error| self.session.explain(&error, &key(FileType::Pack, &pack)))?;
        if hash(&content) == *id { Ok(content) } else { Err(Error::corrupt(key(FileType::Pack, &pack))) }
    }

    pub fn tree(&self, id: &Id) -> Result<Vec<Node>> {
        let tree = serde_json::from_slice::<Tree>(&self.read(id)?);
        Ok(tree.map_err(|_| Error::Damaged { object: format!("tree {id}"), problem: "is not valid" })?.nodes)
    }

    /// Returns a blob's type and pack. If a chunk equals a tree, earlier releases stored only one of the two.
    pub fn locate(&self, id: &Id) -> Result<(BlobType, Id)> {
        let as_chunk = self.library.get_index_entry(&DataId::from(*id)).map(|entry| (BlobType::Data, *entry.pack));
        as_chunk
            .or_else(|_| self.library.get_index_entry(&TreeId::from(*id)).map(|entry| (BlobType::Tree, *entry.pack)))
            .map_err(|_| Error::Damaged { object: "an index file".to_owned(), problem: "is missing or not valid" })
    }
}

struct Content<'a> {
    blobs: &'a Blobs,
    chunks: slice::Iter<'a, DataId>,
    current: Bytes,
    /// Ends the walk, whatever the visitor makes of it.
    failure: Option<Error>,
}

impl BufRead for Content<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.current.is_empty() {
            if let Some(error) = &self.failure {
                return Err(io::Error::other(error.clone()));
            }
            match self.chunks.next().map(|chunk| self.blobs.read(chunk)) {
                Some(Ok(content)) => self.current = content,
                Some(Err(error)) => self.failure = Some(error),
                None => break,
            }
        }
        Ok(&self.current)
    }

    fn consume(&mut self, amount: usize) {
        self.current.advance(amount);
    }
}

impl Read for Content<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}
