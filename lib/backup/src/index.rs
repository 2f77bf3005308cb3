//! The index: which pack has each blob. It is the only part of a repository that is in memory whole.

use std::{collections::HashSet, fmt::Write, num::NonZeroU32};

use jiff::Timestamp;
use rustic_core::{
    FileType, Id,
    repofile::{BlobType, IndexFile, IndexPack, MasterKey},
};

use crate::{
    Error, Result,
    error::catch_damage,
    key::seal_file,
    limits,
    session::{Session, hash, key},
};

/// Each index file that a prune replaces meanwhile restarts the loading.
const MAX_RESTARTS: usize = 100;
/// A failed backup loses the packs that it has not indexed yet.
const MAX_NEW_PACKS_PER_FILE: usize = 32;

#[derive(Default)]
pub struct Index {
    pub packs: Vec<Pack>,
    /// Sorted by ID and type, once it is loaded.
    pub blobs: Vec<Blob>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Pack {
    pub id: Id,
    pub size: u32,
    /// When a prune has found it unused. Only a prune sees such a pack.
    pub marked_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy)]
pub struct Blob {
    pub id: Id,
    pub kind: BlobType,
    /// A position in [`Index::packs`].
    pub pack: u32,
    pub offset: u32,
    pub length: u32,
    /// `None` if it is not compressed.
    pub plain_length: Option<NonZeroU32>,
    /// Set by a prune.
    pub is_used: bool,
}

impl Index {
    /// Leaves out damaged files, so that they affect only the backups that need them.
    pub fn load(session: &Session, master_key: &MasterKey) -> Result<Index> {
        let mut vanished = HashSet::new();
        'restart: loop {
            let mut index = Index::default();
            for (id, _) in session.files(FileType::Index)? {
                match catch_damage(read_file(session, master_key, &id))? {
                    Ok(file) => file.packs.iter().try_for_each(|pack| index.add(pack, None))?,
                    Err(error) => {
                        let is_missing = error == Error::missing(key(FileType::Index, &id));
                        if is_missing && vanished.len() < MAX_RESTARTS && vanished.insert(id) {
                            continue 'restart;
                        }
                    }
                }
            }
            index.blobs.sort_unstable_by_key(|blob| (blob.id, blob.kind));
            return Ok(index);
        }
    }

    pub fn add(&mut self, pack: &IndexPack, marked_at: Option<Timestamp>) -> Result<()> {
        self.packs.push(Pack { id: *pack.id, size: pack.pack_size(), marked_at });
        self.add_blobs(pack, self.packs.len() - 1)
    }

    pub fn add_blobs(&mut self, pack: &IndexPack, position: usize) -> Result<()> {
        if self.blobs.len() + pack.blobs.len() > limits::loaded_blobs() {
            return Err(Error::TooLarge("the repository's index".to_owned()));
        }
        self.blobs.extend(pack.blobs.iter().map(|blob| Blob {
            id: *blob.id,
            kind: blob.tpe,
            pack: position as u32,
            offset: blob.location.offset,
            length: blob.location.length,
            plain_length: blob.location.uncompressed_length,
            is_used: false,
        }));
        Ok(())
    }

    /// Returns the position of a blob's first copy.
    pub fn position(&self, id: &Id, kind: BlobType) -> Option<usize> {
        let position = self.blobs.partition_point(|blob| (&blob.id, blob.kind) < (id, kind));
        self.blobs.get(position).filter(|blob| blob.id == *id && blob.kind == kind).map(|_| position)
    }

    /// Also finds a blob under the other type: if a chunk equals a tree, a repository may hold only one of the two.
    pub fn locate(&self, id: &Id, kind: BlobType) -> Result<usize> {
        let other = if kind == BlobType::Data { BlobType::Tree } else { BlobType::Data };
        let missing = || Error::Damaged { object: "an index file".to_owned(), problem: "is missing or not valid" };
        self.position(id, kind).or_else(|| self.position(id, other)).ok_or_else(missing)
    }

    pub fn pack_of(&self, blob: &Blob) -> &Pack {
        &self.packs[blob.pack as usize]
    }
}

pub fn read_file(session: &Session, master_key: &MasterKey, id: &Id) -> Result<IndexFile> {
    let json = session.read_plain(master_key, FileType::Index, id)?;
    serde_json::from_slice(&json).map_err(|_| Error::invalid(key(FileType::Index, id)))
}

/// Writes index files, each as soon as it is full.
pub struct IndexWriter<'a> {
    session: &'a Session,
    master_key: &'a MasterKey,
    compression: Option<i32>,
    /// The elements of the two arrays of the next file.
    packs: String,
    marked_packs: String,
    entries: usize,
    new_packs: usize,
}

impl<'a> IndexWriter<'a> {
    pub fn new(session: &'a Session, master_key: &'a MasterKey, compression: Option<i32>) -> IndexWriter<'a> {
        IndexWriter {
            session,
            master_key,
            compression,
            packs: String::new(),
            marked_packs: String::new(),
            entries: 0,
            new_packs: 0,
        }
    }

    /// Stores a pack, and lists it.
    pub fn write_pack(&mut self, content: Vec<u8>, blobs: &[Blob]) -> Result<()> {
        let pack = Pack { id: hash(&content), size: content.len() as u32, marked_at: None };
        self.session.write(FileType::Pack, &pack.id, content.into())?;
        self.new_packs += 1;
        self.add(&pack, blobs)
    }

    pub fn add(&mut self, pack: &Pack, blobs: &[Blob]) -> Result<()> {
        let json = if pack.marked_at.is_some() { &mut self.marked_packs } else { &mut self.packs };
        encode(pack, blobs, json).expect("a string takes any text");
        self.entries += blobs.len() + 1;
        if self.entries >= limits::index_file_entries() || self.new_packs >= MAX_NEW_PACKS_PER_FILE {
            self.flush()?;
        }
        Ok(())
    }

    pub fn flush(&mut self) -> Result<()> {
        if std::mem::take(&mut self.entries) == 0 {
            return Ok(());
        }
        self.new_packs = 0;
        let mut json = std::mem::take(&mut self.packs);
        json.insert_str(0, r#"{"packs":["#);
        // restic ignores this field of rustic's, and so takes these packs for unused.
        if !self.marked_packs.is_empty() {
            json.push_str(r#"],"packs_to_delete":["#);
            json.push_str(&std::mem::take(&mut self.marked_packs));
        }
        json.push_str("]}");
        let content = seal_file(self.master_key, json.as_bytes(), self.compression)?;
        self.session.write(FileType::Index, &hash(&content), content.into())
    }
}

/// Appends an element to a JSON array.
fn encode(pack: &Pack, blobs: &[Blob], json: &mut String) -> std::fmt::Result {
    let separator = if json.is_empty() { "" } else { "," };
    write!(json, r#"{separator}{{"id":"{}","blobs":["#, pack.id.to_hex().as_str())?;
    for (position, Blob { id, kind, offset, length, plain_length, .. }) in blobs.iter().enumerate() {
        let separator = if position == 0 { "" } else { "," };
        let kind = if *kind == BlobType::Tree { "tree" } else { "data" };
        write!(json, r#"{separator}{{"id":"{}","type":"{kind}""#, id.to_hex().as_str())?;
        write!(json, r#","offset":{offset},"length":{length}"#)?;
        if let Some(length) = plain_length {
            write!(json, r#","uncompressed_length":{length}"#)?;
        }
        json.push('}');
    }
    json.push(']');
    if let Some(time) = pack.marked_at {
        write!(json, r#","time":"{time}","size":{}"#, pack.size)?;
    }
    json.write_char('}')
}
