//! Stores the blobs that a repository lacks. One thread compresses and encrypts them, and another writes the packs.
//!
//! A failure on either is the session's, and ends both.

use std::{
    collections::BTreeSet,
    num::NonZeroU32,
    sync::{
        Arc, LazyLock,
        mpsc::{self, Receiver, SyncSender},
    },
    thread::{self, JoinHandle},
};

use rustic_core::{
    Id,
    repofile::{BlobType, MasterKey},
};
use zstd::bulk::{Compressor, Decompressor};

use crate::{
    Error, Result,
    blobs::Blobs,
    chunker::{ZERO_BLOCK_BYTES, is_zero_block},
    index::IndexWriter,
    key::{decrypt, seal},
    pack::{NewPack, PackBuilder, Sealed},
    session::{Session, hash},
};

/// Spares the threads a wake-up for each small blob.
const BATCH_BYTES: usize = 256 << 10;
const MAX_BATCH_BLOBS: usize = 1024;
const MAX_QUEUED_BATCHES: usize = 2;

static ZERO_BLOCK_ID: LazyLock<Id> = LazyLock::new(|| hash(&vec![0; ZERO_BLOCK_BYTES]));

pub struct NewBlob {
    pub id: Id,
    pub kind: BlobType,
    pub content: Vec<u8>,
    /// Set if `content` is compressed already.
    pub plain_length: Option<NonZeroU32>,
}

pub struct Packer {
    /// What the repository had when this began.
    pub existing: Arc<Blobs>,
    added: BTreeSet<(Id, BlobType)>,
    batch: Vec<NewBlob>,
    batch_bytes: usize,
    batches: SyncSender<Vec<NewBlob>>,
    /// Returns the size of the packs.
    thread: JoinHandle<u64>,
}

impl Packer {
    pub fn start(existing: Blobs, compression: Option<i32>) -> Packer {
        let (session, master_key) = (Arc::clone(&existing.session), existing.master_key.clone());
        let (batches, queue) = mpsc::sync_channel(MAX_QUEUED_BATCHES);
        let thread = thread::spawn(move || {
            let (session, master_key) = (&*session, &master_key);
            let (packs, full_packs) = mpsc::sync_channel(0);
            thread::scope(|scope| {
                scope.spawn(move || {
                    let _ = build_packs(&queue, &packs, master_key, compression).map_err(|error| session.fail(error));
                });
                write_packs(full_packs, session, master_key, compression)
            })
        });
        Packer {
            existing: Arc::new(existing),
            added: BTreeSet::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            batches,
            thread,
        }
    }

    /// The number of blobs in the repository.
    pub fn blob_count(&self) -> usize {
        self.existing.index.blobs.len() + self.added.len()
    }

    pub fn add_chunk(&mut self, content: &[u8]) -> Result<Id> {
        let id = if is_zero_block(content) { *ZERO_BLOCK_ID } else { hash(content) };
        if self.is_new(id, BlobType::Data) {
            self.send(NewBlob { id, kind: BlobType::Data, content: content.to_vec(), plain_length: None })?;
        }
        Ok(id)
    }

    pub fn add(&mut self, blob: NewBlob) -> Result<()> {
        if self.is_new(blob.id, blob.kind) { self.send(blob) } else { Ok(()) }
    }

    /// Waits until all blobs are stored and indexed. Returns the size of the new packs.
    pub fn finish(self) -> Result<u64> {
        let Packer { existing, batch, batches, thread, .. } = self;
        let is_sent = batches.send(batch).is_ok();
        drop(batches);
        let bytes = thread.join().ok().filter(|_| is_sent).ok_or_else(|| existing.session.fail(Error::Aborted))?;
        existing.session.check().map(|()| bytes)
    }

    fn is_new(&mut self, id: Id, kind: BlobType) -> bool {
        self.existing.index.position(&id, kind).is_none() && self.added.insert((id, kind))
    }

    fn send(&mut self, blob: NewBlob) -> Result<()> {
        self.batch_bytes += blob.content.len();
        self.batch.push(blob);
        if self.batch_bytes < BATCH_BYTES && self.batch.len() < MAX_BATCH_BLOBS {
            return Ok(());
        }
        self.batch_bytes = 0;
        self.batches.send(std::mem::take(&mut self.batch)).map_err(|_| self.existing.session.fail(Error::Aborted))
    }
}

fn build_packs(
    queue: &Receiver<Vec<NewBlob>>,
    packs: &SyncSender<NewPack>,
    master_key: &MasterKey,
    compression: Option<i32>,
) -> Result<()> {
    let mut codec = compression.map(Codec::new).transpose()?;
    let mut builder = PackBuilder::default();
    let send = |pack| packs.send(pack).map_err(|_| Error::Aborted);
    for blob in queue.iter().flatten() {
        builder.add(master_key, seal_blob(blob, master_key, codec.as_mut())?)?.map(send).transpose()?;
    }
    builder.finish(master_key)?.into_iter().try_for_each(send)
}

fn write_packs(packs: Receiver<NewPack>, session: &Session, master_key: &MasterKey, compression: Option<i32>) -> u64 {
    let mut index = IndexWriter::new(session, master_key, compression);
    let mut bytes = 0;
    let written = packs.iter().try_for_each(|NewPack { content, blobs }| {
        bytes += content.len() as u64;
        index.write_pack(content, &blobs)
    });
    // Before the receiver is dropped, so that this is the first failure.
    let _ = written.and_then(|()| index.flush()).map_err(|error| session.fail(error));
    bytes
}

struct Codec {
    compressor: Compressor<'static>,
    decompressor: Decompressor<'static>,
}

impl Codec {
    fn new(level: i32) -> Result<Codec> {
        let compressor = Compressor::new(level).map_err(Error::compression)?;
        Ok(Codec { compressor, decompressor: Decompressor::new().map_err(Error::compression)? })
    }
}

/// Reverses each step, as restic does: faulty memory would otherwise damage a backup unnoticed.
fn seal_blob(blob: NewBlob, master_key: &MasterKey, codec: Option<&mut Codec>) -> Result<Sealed> {
    let NewBlob { id, kind, content: plain, plain_length } = blob;
    // A second copy of a large tree may not fit.
    let Some(codec) = codec.filter(|_| plain_length.is_none()) else {
        return Ok(Sealed { id, kind, content: seal(master_key, plain)?, plain_length });
    };
    let content = seal(master_key, codec.compressor.compress(&plain).map_err(Error::compression)?)?;
    let decrypted = decrypt(master_key, content.clone());
    if decrypted.and_then(|it| codec.decompressor.decompress(&it, plain.len()).ok()).as_ref() != Some(&plain) {
        return Err(Error::Invalid("data has changed while it was encrypted: test this machine's memory".to_owned()));
    }
    Ok(Sealed { id, kind, content, plain_length: NonZeroU32::new(plain.len() as u32) })
}
