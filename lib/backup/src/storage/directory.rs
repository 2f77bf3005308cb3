//! Stores objects as files that only their owner can read.

use std::{
    fmt,
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    ops::Range,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use utils::AtomicFile;

use super::{Backend, Object, PENDING};
use crate::{Error, Result};

pub struct Directory {
    pub root: PathBuf,
}

impl Backend for Directory {
    fn list(&self, folder: &str) -> Result<Vec<Object>> {
        let mut objects = Vec::new();
        self.collect(Path::new(folder), &mut objects).map_err(|error| self.error("list", folder, &error))?;
        Ok(objects)
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        if_exists(read(&self.root.join(key), range)).map_err(|error| self.error("read", key, &error))
    }

    fn get_at_most(&self, key: &str, max_bytes: u64) -> Result<Option<Bytes>> {
        if fs::metadata(self.root.join(key)).is_ok_and(|file| file.len() > max_bytes) {
            return Err(Error::oversized(key));
        }
        self.get(key, Some(0..max_bytes))
    }

    fn put(&self, key: &str, content: Bytes) -> Result<()> {
        self.write(&self.root.join(key), &content).map_err(|error| self.error("write", key, &error))
    }

    fn delete(&self, key: &str) -> Result<()> {
        let path = self.root.join(key);
        // After a crash, an index file must not reappear without its packs.
        let removed = fs::remove_file(&path).and_then(|()| sync_parent(&path));
        if_exists(removed).map(drop).map_err(|error| self.error("delete", key, &error))
    }
}

impl Directory {
    fn collect(&self, folder: &Path, objects: &mut Vec<Object>) -> io::Result<()> {
        for entry in if_exists(fs::read_dir(self.root.join(folder)))?.into_iter().flatten() {
            let entry = entry?;
            let Some(metadata) = if_exists(entry.metadata())? else { continue };
            let key = folder.join(entry.file_name());
            if metadata.is_dir() {
                self.collect(&key, objects)?;
            } else if let Some(key) = key.to_str() {
                let modified = metadata.modified()?.try_into().unwrap_or_default();
                objects.push(Object { key: key.to_owned(), size: metadata.len(), modified });
            }
        }
        Ok(())
    }

    fn write(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let pending = self.root.join(PENDING);
        create_dir(&pending)?;
        create_dir(parent(path))?;
        AtomicFile::new(path).unique_temp_in(&pending).write(content)
    }

    fn error(&self, operation: &'static str, key: &str, error: &io::Error) -> Error {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Error::Full(self.to_string()),
            _ => Error::Storage { operation, location: format!("{self}/{key}"), reason: error.to_string() },
        }
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.root.display())
    }
}

fn read(path: &Path, range: Option<Range<u64>>) -> io::Result<Bytes> {
    let Some(range) = range else { return fs::read(path).map(Bytes::from) };
    let mut file = File::open(path)?;
    // The read-ahead counts what a buffer holds, so one for a pack's end must have no spare capacity.
    let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
    file.seek(SeekFrom::Start(range.start))?;
    let mut content = Vec::with_capacity(length as usize);
    file.take(length).read_to_end(&mut content)?;
    Ok(content.into())
}

/// Creates a directory and its parents durably.
fn create_dir(path: &Path) -> io::Result<()> {
    let missing = Vec::from_iter(path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.is_dir()));
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    missing.into_iter().try_for_each(sync_parent)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(parent(path))?.sync_all() {
        // Some network file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        result => result,
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
