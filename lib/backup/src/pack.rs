//! Builds a pack: encrypted blobs, an encrypted header that lists them, and the header's length.

use std::num::NonZeroU32;

use rustic_core::{
    Id,
    repofile::{BlobType, MasterKey},
};

use crate::{Result, index::Blob, key::seal, limits};

/// Bounds the header, and an index file with small blobs.
const MAX_BLOBS: usize = 5_000;

/// An encrypted blob.
pub struct Sealed {
    pub id: Id,
    pub kind: BlobType,
    pub content: Vec<u8>,
    /// `None` if it is not compressed.
    pub plain_length: Option<NonZeroU32>,
}

#[derive(Default)]
pub struct NewPack {
    pub content: Vec<u8>,
    pub blobs: Vec<Blob>,
}

/// The packs that are being filled. restic keeps trees and chunks apart.
#[derive(Default)]
pub struct PackBuilder {
    chunks: NewPack,
    trees: NewPack,
}

impl PackBuilder {
    /// Returns a pack once it is full.
    pub fn add(&mut self, master_key: &MasterKey, sealed: Sealed) -> Result<Option<NewPack>> {
        let pack_bytes = limits::pack_bytes();
        // A large tree becomes a pack of its own, and so is not copied.
        let mut own = NewPack::default();
        let pack = match sealed.kind {
            _ if sealed.content.len() >= pack_bytes => &mut own,
            BlobType::Data => &mut self.chunks,
            BlobType::Tree => &mut self.trees,
        };
        let Sealed { id, kind, content, plain_length } = sealed;
        let (offset, length) = (pack.content.len() as u32, content.len() as u32);
        pack.blobs.push(Blob { id, kind, pack: 0, offset, length, plain_length, is_used: true });
        if pack.content.is_empty() {
            pack.content = content;
            // Room for the last blob and the header.
            pack.content.reserve((pack_bytes + pack_bytes / 4).saturating_sub(length as usize));
        } else {
            pack.content.extend_from_slice(&content);
        }
        let is_full = pack.content.len() >= pack_bytes || pack.blobs.len() >= MAX_BLOBS;
        is_full.then(|| std::mem::take(pack).with_header(master_key)).transpose()
    }

    pub fn finish(self, master_key: &MasterKey) -> Result<Vec<NewPack>> {
        let packs = [self.chunks, self.trees].into_iter().filter(|pack| !pack.blobs.is_empty());
        packs.map(|pack| pack.with_header(master_key)).collect()
    }
}

impl NewPack {
    fn with_header(mut self, master_key: &MasterKey) -> Result<NewPack> {
        let mut header = Vec::new();
        for blob in &self.blobs {
            header.push(u8::from(blob.kind == BlobType::Tree) | (u8::from(blob.plain_length.is_some()) << 1));
            header.extend(blob.length.to_le_bytes());
            header.extend(blob.plain_length.iter().flat_map(|length| length.get().to_le_bytes()));
            header.extend(bytes_of(&blob.id));
        }
        let header = seal(master_key, header)?;
        self.content.extend_from_slice(&header);
        self.content.extend((header.len() as u32).to_le_bytes());
        Ok(self)
    }
}

/// The library gives an ID only as text.
fn bytes_of(id: &Id) -> [u8; 32] {
    let hex = id.to_hex();
    let hex = hex.as_str();
    std::array::from_fn(|at| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).expect("two hexadecimal digits"))
}
