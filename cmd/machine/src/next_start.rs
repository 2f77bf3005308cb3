//! What a server without a store may do at its next start. `install` and `server reset` record it in the data
//! directory, so it also tells a directory that is meant to be empty from the mount point of a missing disk.

use std::{fs, io::ErrorKind, path::Path};

use reporting::{Context, Result};
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

pub const FILE: &str = "next-start.json";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NextStart {
    CreateOrJoin,
    Join,
    /// No start: a reset has begun to move the keys into directories of this name.
    FinishReset(String),
}

impl NextStart {
    pub fn load(data_dir: &Path) -> Result<Option<NextStart>> {
        let path = data_dir.join(FILE);
        let content = match fs::read(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        let parsed = serde_json::from_slice(&content).ok();
        parsed.map(Some).with_context(|| format!("{} is damaged: delete it", path.display()))
    }

    pub fn save(&self, data_dir: &Path) -> Result<()> {
        apiserver::create_private_dir(data_dir)?;
        let path = data_dir.join(FILE);
        AtomicFile::new(&path).write(serde_json::to_vec(self)?).with_context(|| format!("write {}", path.display()))
    }

    pub fn clear(data_dir: &Path) -> Result<()> {
        let path = data_dir.join(FILE);
        match fs::remove_file(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(()),
            removed => removed.with_context(|| format!("remove {}", path.display())),
        }
    }
}
