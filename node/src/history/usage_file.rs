//! Saves the usage table as lines of JSON. New points are appended, and the file is rewritten about once a day.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    path::{Path, PathBuf},
    time::SystemTime,
};

use host::{paths::create_private_dir, util::fs_tree};
use parking_lot::Mutex;
use utils::AtomicFile;

use super::{Limits, series::Extent, usage::UsageTable};

pub struct UsageFile {
    path: PathBuf,
    limits: Limits,
    /// When the file was last written in full. `None` if it may lack points that the table counts as saved.
    rewritten: Option<SystemTime>,
}

impl UsageFile {
    /// Loads the file into `table`, without its damaged lines.
    pub fn open(dir: &Path, limits: Limits, table: &mut UsageTable) -> UsageFile {
        let path = dir.join("usage.jsonl");
        if let Ok(file) = File::open(&path) {
            for line in BufReader::new(file).split(b'\n').map_while(Result::ok) {
                if let Ok(part) = serde_json::from_slice(&line) {
                    table.restore(&part);
                }
            }
        }
        let rewritten = fs::metadata(&path).and_then(|meta| meta.created()).ok();
        UsageFile { path, limits, rewritten }
    }

    /// Never holds the table's lock while it writes.
    pub fn save(&mut self, table: &Mutex<UsageTable>, extent: Extent) -> io::Result<()> {
        let rewritten = self.rewritten.take();
        let is_recent = rewritten.and_then(|time| time.elapsed().ok()).is_some_and(|age| age < self.limits.max_age);
        let lines = table.lock().encode(extent)?;
        let fits = fs::metadata(&self.path).is_ok_and(|meta| meta.len() + lines.len() as u64 <= self.limits.max_bytes);
        if is_recent && fits && !table.lock().has_turned_over() {
            File::options().append(true).open(&self.path)?.write_all(&lines)?;
            self.rewritten = rewritten;
            return Ok(());
        }
        let lines = table.lock().encode(Extent::All)?;
        if lines.is_empty() {
            return fs_tree::remove(&self.path);
        }
        self.path.parent().map_or(Ok(()), create_private_dir)?;
        AtomicFile::new(&self.path).write(lines)?;
        self.rewritten = Some(SystemTime::now());
        Ok(())
    }

    pub fn remove(&self) {
        if let Err(error) = fs_tree::remove(&self.path) {
            tracing::warn!(%error, "failed to remove the usage history of containers");
        }
    }
}
