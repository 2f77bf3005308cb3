//! Reads the chunks and trees of a repository by their hashes, and checks them.

use std::{
    io::{self, BufRead, BufReader, Cursor},
    sync::Arc,
};

use ring::digest::{Context, SHA256};
use rustic_core::{
    FileType, Id,
    repofile::{BlobType, MasterKey},
};

use crate::{
    Error, Result,
    index::{Blob, Index},
    key::decrypt,
    limits,
    session::{Session, hash, key, to_id},
};

/// Unlike a whole object, a part of a pack has no checksum that would reveal damage on its way here.
const MAX_READ_ATTEMPTS: usize = 5;
/// A larger blob stays compressed while it is parsed. A decoder takes about as much.
const MAX_DECOMPRESSED_BYTES: u32 = 1 << 20;

pub struct Blobs {
    pub session: Arc<Session>,
    pub master_key: MasterKey,
    pub index: Index,
}

impl Blobs {
    pub fn read(&self, id: &Id, kind: BlobType) -> Result<Vec<u8>> {
        let blob = &self.index.blobs[self.index.locate(id, kind)?];
        let mut content = self.fetch(blob)?;
        if let Some(length) = blob.plain_length {
            check_length(length.get())?;
            content = zstd::bulk::decompress(&content, length.get() as usize).map_err(|_| self.corrupt(blob))?;
        }
        if hash(&content) == *id { Ok(content) } else { Err(self.corrupt(blob)) }
    }

    /// Like [`Blobs::read`], for a blob of any size. It is checked whole before its first byte is returned.
    pub fn open(&self, id: &Id, kind: BlobType) -> Result<Box<dyn BufRead + Send>> {
        let blob = &self.index.blobs[self.index.locate(id, kind)?];
        if blob.plain_length.is_none_or(|length| length.get() <= MAX_DECOMPRESSED_BYTES) {
            return Ok(Box::new(Cursor::new(self.read(id, kind)?)));
        }
        let compressed = self.fetch(blob)?;
        if hash_decompressed(&compressed).ok() != Some(*id) {
            return Err(self.corrupt(blob));
        }
        let decoder = zstd::Decoder::with_buffer(Cursor::new(compressed)).map_err(|_| self.corrupt(blob))?;
        Ok(Box::new(BufReader::new(decoder)))
    }

    /// Returns a blob decrypted, but still compressed.
    pub fn fetch(&self, blob: &Blob) -> Result<Vec<u8>> {
        check_length(blob.length)?;
        let pack = &self.index.pack_of(blob).id;
        let attempt = || {
            let sealed = self.session.read_range(pack, blob.offset.into(), blob.length as usize)?;
            decrypt(&self.master_key, sealed.into()).ok_or_else(|| self.corrupt(blob))
        };
        for _ in 1..MAX_READ_ATTEMPTS {
            match attempt() {
                Err(Error::Damaged { .. }) => self.session.discard_read_ahead(),
                read => return read,
            }
        }
        attempt()
    }

    fn corrupt(&self, blob: &Blob) -> Error {
        Error::corrupt(key(FileType::Pack, &self.index.pack_of(blob).id))
    }
}

fn check_length(length: u32) -> Result<()> {
    if length as usize > limits::loaded_bytes() {
        return Err(Error::TooLarge("a directory of the backup".to_owned()));
    }
    Ok(())
}

fn hash_decompressed(compressed: &[u8]) -> io::Result<Id> {
    let mut plain = BufReader::new(zstd::Decoder::with_buffer(compressed)?);
    let mut context = Context::new(&SHA256);
    loop {
        let block = plain.fill_buf()?;
        if block.is_empty() {
            return Ok(to_id(context.finish()));
        }
        context.update(block);
        let length = block.len();
        plain.consume(length);
    }
}
