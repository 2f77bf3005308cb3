//! How much of the machine's memory each part of a backup may take. A scheduled backup shares it with the server.

use rustic_core::FileType;
use utils::memory::{fit, total_bytes};

use crate::index::Blob;

/// Far more than a config, a key or a lock has.
pub const MAX_SMALL_FILE_BYTES: u64 = 1 << 20;
/// restic keeps its index files below 8 MiB. A snapshot file has some 50 bytes for each volume.
const MAX_JSON_FILE_BYTES: u64 = 32 << 20;
/// Lengths in the index have 32 bits, and a directory's last file may add twice as much again.
pub const MAX_TREE_BYTES: usize = 1 << 30;

/// For a file that is read whole, before and after it is decompressed.
pub fn file_bytes(file_type: FileType) -> u64 {
    match file_type {
        FileType::Config | FileType::Key => MAX_SMALL_FILE_BYTES,
        FileType::Index | FileType::Snapshot => MAX_JSON_FILE_BYTES,
        FileType::Pack => fit(128 << 20) as u64,
    }
}

/// A backup holds two packs of chunks, and one of trees.
pub fn pack_bytes() -> usize {
    fit(16 << 20).min(8 << 20)
}

/// Each takes about 130 bytes of JSON.
pub fn index_file_entries() -> usize {
    fit(40_000)
}

pub fn read_ahead_bytes() -> usize {
    fit(32 << 20)
}

/// For the compressed entries of the directories that a backup is in. Its parents' may take as much again.
pub fn open_directory_bytes() -> usize {
    share(12).min(MAX_TREE_BYTES)
}

/// For a compressed tree or a file that a reader holds. A smaller machine can read what a larger one has written.
pub fn loaded_bytes() -> usize {
    share(3)
}

pub fn loaded_blobs() -> usize {
    share(3) / size_of::<Blob>()
}

/// With this many in the index, a backup stores no more data of volumes. That leaves room for the store and a prune.
pub fn stored_blobs() -> usize {
    share(5) / size_of::<Blob>()
}

fn share(divisor: u64) -> usize {
    usize::try_from(total_bytes() / divisor).unwrap_or(usize::MAX)
}
