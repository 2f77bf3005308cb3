//! Objects by key, in a directory or an S3 bucket.

mod directory;
pub mod location;
pub mod s3;
pub mod stream;

use std::{fmt, ops::Range, path::PathBuf, sync::Arc};

use bytes::Bytes;
use jiff::Timestamp;

use crate::{BucketPath, Result, S3Config};

/// The folder of locks and partly written files. What a killed process leaves here is removed once it is stale.
pub(crate) const PENDING: &str = "minik8s-pending";

#[derive(Debug, Clone)]
pub struct Object {
    pub key: String,
    pub size: u64,
    /// By the storage's clock.
    pub modified: Timestamp,
}

pub(crate) trait Backend: fmt::Display + Send + Sync {
    fn list(&self, folder: &str) -> Result<Vec<Object>>;
    /// Returns less than `range` if the object ends earlier.
    fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>>;
    /// Reports a larger object as damaged, without holding it in memory.
    fn get_at_most(&self, key: &str, max_bytes: u64) -> Result<Option<Bytes>>;
    fn put(&self, key: &str, content: Bytes) -> Result<()>;
    fn delete(&self, key: &str) -> Result<()>;

    fn begin_upload(&self, _key: &str) -> Result<Box<dyn stream::Upload + '_>> {
        Err(crate::Error::Invalid(format!("{self} does not take an object in parts")))
    }
}

#[derive(Clone)]
pub struct Storage(pub(crate) Arc<dyn Backend>);

impl Storage {
    pub fn directory(root: PathBuf) -> Storage {
        Storage(Arc::new(directory::Directory { root }))
    }

    /// Validates the settings. Sends no request.
    pub fn s3(path: BucketPath, config: S3Config) -> Result<Storage> {
        Ok(Storage(Arc::new(s3::S3::new(path, config)?)))
    }

    /// Lists the objects at any depth below a folder, in the order of their keys.
    pub fn list(&self, folder: &str) -> Result<Vec<Object>> {
        let mut objects = self.0.list(folder)?;
        objects.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        Ok(objects)
    }

    pub fn get(&self, key: &str) -> Result<Option<Bytes>> {
        self.0.get(key, None)
    }

    pub(crate) fn get_at_most(&self, key: &str, max_bytes: u64) -> Result<Option<Bytes>> {
        self.0.get_at_most(key, max_bytes)
    }

    pub(crate) fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        self.0.get(key, Some(range))
    }

    /// Writes an object atomically and durably.
    pub fn put(&self, key: &str, content: Bytes) -> Result<()> {
        self.0.put(key, content)
    }

    /// Succeeds if the object does not exist.
    pub fn delete(&self, key: &str) -> Result<()> {
        self.0.delete(key)
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
