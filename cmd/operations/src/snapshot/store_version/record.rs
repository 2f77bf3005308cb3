//! The record of the build that last opened a store. It lies in the store's directory, so that a restore by any release
//! replaces it together with the data.

use std::{fs, io::ErrorKind, path::Path};

use machine::version::VERSION;
use reporting::{Context, Result};
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

pub const FILE: &str = "version.json";

/// Every later release must keep `format` and `version`, or this one cannot tell why it is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub format: u32,
    pub version: String,
    /// Tells builds apart whose commit is unknown, or that have uncommitted changes.
    #[serde(default)]
    pub binary_bytes: u64,
}

impl Record {
    pub fn of_this_build() -> Record {
        let binary_bytes = fs::metadata("/proc/self/exe").map_or(0, |binary| binary.len());
        Record { format: apiserver::DATA_FORMAT, version: VERSION.to_owned(), binary_bytes }
    }

    /// Returns `None` for a store without a record, such as a new one.
    pub fn read(store_dir: &Path) -> Result<Option<Record>> {
        let path = store_dir.join(FILE);
        let content = match fs::read(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        let record = serde_json::from_slice(&content).ok().with_context(|| {
            format!("{} is damaged: delete it, unless a newer release has used this store", path.display())
        })?;
        Ok(Some(record))
    }

    pub fn write(&self, store_dir: &Path) -> Result<()> {
        let path = store_dir.join(FILE);
        AtomicFile::new(&path).write(&serde_json::to_vec(self)?).with_context(|| format!("write {}", path.display()))
    }
}
