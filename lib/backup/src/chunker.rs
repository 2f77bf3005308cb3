//! Decides where a file's chunks end. Pure.

use rustic_cdc::{Rabin64, RollingHash64};
use rustic_core::repofile::{self, ConfigFile};

/// A block of zeros of this size is one chunk, so that a hole takes few entries in its file's list.
pub const ZERO_BLOCK_BYTES: usize = 1 << 20;
/// restic's rolling hash covers 64 bytes.
const WINDOW_BITS: u32 = 6;
const WINDOW_BYTES: usize = 1 << WINDOW_BITS;
/// The sizes for the store's own files, in which any change moves all that follows it.
const STORE_SIZES: Sizes = Sizes { min: 16 << 10, average: 32 << 10, max: 256 << 10 };

#[derive(Clone)]
pub enum Chunker {
    Fixed { chunk_bytes: usize },
    ContentDefined { hash: Box<Rabin64>, sizes: Sizes },
}

#[derive(Clone, Copy)]
pub struct Sizes {
    min: usize,
    /// Beyond `min`. A power of two.
    average: usize,
    max: usize,
}

impl Chunker {
    /// Returns the chunker that a repository prescribes, or `None` if its settings are not valid.
    pub fn for_volumes(config: &ConfigFile) -> Option<Chunker> {
        let sizes = Sizes { min: config.chunk_min_size(), average: config.chunk_size(), max: config.chunk_max_size() };
        match config.chunker() {
            repofile::Chunker::FixedSize => {
                (sizes.average > 0).then_some(Chunker::Fixed { chunk_bytes: sizes.average })
            }
            repofile::Chunker::Rabin => Chunker::content_defined(config, sizes),
        }
    }

    pub fn for_store(config: &ConfigFile) -> Option<Chunker> {
        Chunker::content_defined(config, STORE_SIZES)
    }

    /// With this much data, [`Chunker::cut`] always finds an end.
    pub fn block_bytes(&self) -> usize {
        match self {
            Chunker::Fixed { chunk_bytes } => ZERO_BLOCK_BYTES.next_multiple_of(*chunk_bytes),
            Chunker::ContentDefined { sizes, .. } => sizes.max,
        }
    }

    /// Returns the length of the chunk with which `data` begins, or `None` if that may go on after it.
    pub fn cut(&mut self, data: &[u8]) -> Option<usize> {
        match self {
            Chunker::Fixed { chunk_bytes } => {
                let is_aligned = ZERO_BLOCK_BYTES.is_multiple_of(*chunk_bytes);
                if is_aligned && data.get(..ZERO_BLOCK_BYTES).is_some_and(is_zero_block) {
                    return Some(ZERO_BLOCK_BYTES);
                }
                (data.len() >= *chunk_bytes).then_some(*chunk_bytes)
            }
            Chunker::ContentDefined { hash, sizes } => {
                hash.reset_and_prefill_window(&mut data.get(sizes.min - WINDOW_BYTES..sizes.min)?.iter().copied());
                let mask = sizes.average as u64 - 1;
                let mut end = sizes.min;
                while end < sizes.max && hash.hash & mask != 0 {
                    hash.slide(*data.get(end)?);
                    end += 1;
                }
                Some(end)
            }
        }
    }

    fn content_defined(config: &ConfigFile, sizes: Sizes) -> Option<Chunker> {
        let hash = Box::new(Rabin64::new_with_polynom(WINDOW_BITS, &config.poly().ok()?));
        let is_valid = sizes.average.is_power_of_two() && (WINDOW_BYTES..=sizes.max).contains(&sizes.min);
        is_valid.then_some(Chunker::ContentDefined { hash, sizes })
    }
}

pub fn is_zero_block(data: &[u8]) -> bool {
    data.len() == ZERO_BLOCK_BYTES && data[0] == 0 && data[1..] == data[..ZERO_BLOCK_BYTES - 1]
}
