//! Backup repositories in restic's format, in a directory or an S3 bucket. Every call blocks.
//!
//! `rustic_core` implements the format. This crate adds the storage, streams, locks and errors that users can act on.

mod archiver;
mod backup;
mod collision;
mod entry;
mod error;
mod key;
mod lock;
mod order;
mod parents;
mod passphrase;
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
mod verify;
mod volumes;
mod writer;

pub use backup::{Backup, Listing, NewBackup, Retention};
pub use entry::{Entry, Kind};
pub use error::{Error, Result};
pub use parents::{FileVersion, SavedFile};
pub use reader::{Reader, Visitor};
pub use repository::Repository;
pub use snapshot::Contents;
pub use storage::{
    Object, Storage,
    location::{BucketPath, Location},
    s3::{BucketLookup, Credentials, S3Config},
};
pub use verify::Verification;
pub use volumes::{MissingVolume, Volumes};
pub use writer::Writer;
