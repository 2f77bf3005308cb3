//! Hashes the blocks of a file.
//!
//! A hash is the ChaCha20-Poly1305 tag of a block, with the block's number as the nonce. That is several times faster
//! than SHA-256 without special instructions. Pods see neither the key nor a tag, so they cannot construct collisions.
//! Trailing zeros do not count: a hole has no hash, and extending a file changes none.

use std::{collections::BTreeMap, fs::File, io, ops::Range, os::unix::fs::FileExt, thread};

use files::extents::{next_data, next_hole};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use volume_protocol::moves::{MAX_PAYLOAD_BYTES, Parameters};

use super::Error;

/// The page size of PostgreSQL. With larger blocks, scattered writes make the final pass send much more.
const MIN_BLOCK_BYTES: u64 = 8 << 10;
/// A larger volume gets larger blocks.
const TARGET_BLOCK_COUNT: u64 = 1 << 20;
/// Fits in a processor's cache.
const READ_BYTES: u64 = 256 << 10;
/// How much of a batch one thread hashes.
const THREAD_BYTES: u64 = 8 << 20;
const MAX_THREADS: usize = 4;

/// By block number.
pub type Hashes = BTreeMap<u64, u128>;

#[derive(Clone, Copy)]
pub struct Block {
    pub number: u64,
    pub hash: u128,
}

pub struct Hasher {
    key: LessSafeKey,
    pub block_bytes: u64,
    threads: u64,
}

pub fn block_bytes_for(volume_bytes: u64) -> u64 {
    (volume_bytes / TARGET_BLOCK_COUNT).next_power_of_two().clamp(MIN_BLOCK_BYTES, MAX_PAYLOAD_BYTES as u64)
}

/// Each hash depends on its block's position, so the sum does too.
pub fn checksum(hashes: &Hashes) -> u128 {
    hashes.values().fold(0, |sum, hash| sum.wrapping_add(*hash))
}

impl Hasher {
    pub fn new(parameters: &Parameters) -> Result<Hasher, Error> {
        let block_bytes = parameters.block_bytes;
        if !block_bytes.is_power_of_two() || !(MIN_BLOCK_BYTES..=MAX_PAYLOAD_BYTES as u64).contains(&block_bytes) {
            return Err(Error::Protocol);
        }
        let key = UnboundKey::new(&CHACHA20_POLY1305, &parameters.key).map_err(|_| Error::Protocol)?;
        let threads = thread::available_parallelism().map_or(1, |count| count.get().min(MAX_THREADS)) as u64;
        Ok(Hasher { key: LessSafeKey::new(key), block_bytes, threads })
    }

    pub fn blocks_per_read(&self) -> usize {
        READ_BYTES.div_ceil(self.block_bytes) as usize
    }

    /// Hashes the first `size` bytes of a file, and passes the blocks to `visit` in batches. Holes are not read.
    pub fn scan(&self, file: &File, size: u64, mut visit: impl FnMut(Vec<Block>) -> io::Result<()>) -> io::Result<()> {
        let mut offset = next_data(file, 0);
        while offset < size {
            let start = offset - offset % self.block_bytes;
            let end = next_hole(file, offset).clamp(offset + 1, size).next_multiple_of(self.block_bytes).min(size);
            for batch in split(start..end, self.threads * THREAD_BYTES) {
                visit(self.hash_in_parallel(file, batch)?)?;
            }
            offset = next_data(file, end);
        }
        Ok(())
    }

    /// `bytes` must start at a block.
    pub fn hash_range(&self, file: &File, bytes: Range<u64>) -> io::Result<Vec<Block>> {
        let read_bytes = READ_BYTES.max(self.block_bytes);
        let mut buffer = vec![0; read_bytes.min(bytes.end - bytes.start) as usize];
        let mut blocks = Vec::new();
        for part in split(bytes, read_bytes) {
            let data = &mut buffer[..(part.end - part.start) as usize];
            read_padded(file, data, part.start)?;
            blocks.extend(self.hash(part.start / self.block_bytes, data)?);
        }
        Ok(blocks)
    }

    /// Hashes consecutive blocks, and overwrites `data`.
    pub fn hash(&self, first_block: u64, data: &mut [u8]) -> io::Result<Vec<Block>> {
        let mut blocks = Vec::new();
        for (number, block) in (first_block..).zip(data.chunks_mut(self.block_bytes as usize)) {
            let length = length_without_zeros(block);
            if length == 0 {
                continue;
            }
            let mut nonce = [0; NONCE_LEN];
            nonce[..8].copy_from_slice(&number.to_be_bytes());
            let nonce = Nonce::assume_unique_for_key(nonce);
            let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut block[..length]);
            let mut hash = [0; 16];
            hash.copy_from_slice(tag.map_err(|_| io::Error::other("cannot hash a block"))?.as_ref());
            blocks.push(Block { number, hash: u128::from_be_bytes(hash) });
        }
        Ok(blocks)
    }

    fn hash_in_parallel(&self, file: &File, bytes: Range<u64>) -> io::Result<Vec<Block>> {
        let own_end = bytes.end.min(bytes.start + THREAD_BYTES);
        thread::scope(|scope| {
            let mut others = Vec::new();
            for part in split(own_end..bytes.end, THREAD_BYTES) {
                others.push(thread::Builder::new().spawn_scoped(scope, move || self.hash_range(file, part))?);
            }
            let mut blocks = self.hash_range(file, bytes.start..own_end)?;
            for other in others {
                blocks.extend(other.join().map_err(|_| io::Error::other("a hashing thread panicked"))??);
            }
            Ok(blocks)
        })
    }
}

/// Reads zeros beyond the end of the file, which a running pod may have truncated.
pub fn read_padded(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64)? {
            0 => break,
            count => filled += count,
        }
    }
    buffer[filled..].fill(0);
    Ok(())
}

fn split(range: Range<u64>, length: u64) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    range.step_by(length as usize).map(move |start| start..end.min(start + length))
}

fn length_without_zeros(mut data: &[u8]) -> usize {
    // Much faster than byte by byte.
    while let Some(rest) = data.strip_suffix(&[0_u8; 128]) {
        data = rest;
    }
    data.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}
