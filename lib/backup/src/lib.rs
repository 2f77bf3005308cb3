//! Backup repositories in restic's format, in a directory or an S3 bucket. Every call blocks.
//!
//! `rustic_core` has the format's types, and creates and opens a repository. Its archiver, readers and prune hold whole
//! directories and many packs in memory, so this crate has its own, within `limits`:
//!
//! - `writer`: entries to blobs, by `chunker` and `tree`; `packer`: blobs to a `pack` and the `index`
//! - `reader`: the reverse, through `blobs`; `verify`, `retention`, `prune`: maintenance
//! - `key_snapshot`: a cluster's keys and revocations, beside its backups
//! - `session`: the files of a repository, over a `storage` and under a `lock`

mod backup;
mod blobs;
mod chunker;
mod entry;
mod error;
mod index;
mod key;
mod key_snapshot;
mod limits;
mod lock;
mod order;
mod pack;
mod packer;
mod parents;
mod passphrase;
mod prune;
mod read_ahead;
mod reader;
mod repository;
mod retention;
mod session;
mod snapshot;
mod sparse;
mod storage;
#[cfg(test)]
mod tests;
mod tree;
mod verify;
mod volumes;
mod writer;

pub use backup::{Backup, Listing, NewBackup, Retention, StoreVersion};
pub use entry::{Entry, Kind};
pub use error::{Error, Result};
pub use key_snapshot::KeyVersion;
pub use parents::{FileVersion, SavedFile};
pub use reader::{Content, Reader, Visitor};
pub use repository::Repository;
pub use snapshot::Contents;
pub use storage::{
    Object, Storage,
    location::{BucketPath, Location},
    s3::{BucketLookup, Credentials, S3Config},
    stream::{ObjectReader, ObjectWriter, ReadMode},
};
pub use verify::Verification;
pub use volumes::{MissingVolume, Volumes};
pub use writer::{NewFile, Writer};
