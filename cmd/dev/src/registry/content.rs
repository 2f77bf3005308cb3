//! Lists the registry's files for a saved cluster, and creates them in a clone. Everything blocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Component, Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::route::Digest;

/// The directories of `storage` that have small text files. A push writes them last, and its tag at the very end. Read
/// in this order and before the blobs, nothing refers to what is not listed.
const RECORD_DIRS: [&str; 3] = ["deleted", "tags", "manifests"];

/// This is a stored format.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The text files, by relative path.
    records: BTreeMap<PathBuf, String>,
    /// Digests.
    pub blobs: BTreeSet<String>,
}

impl Content {
    /// Reads the directory of a registry, which may be running or may not exist.
    pub fn read(dir: &Path) -> io::Result<Content> {
        let mut content = Content::default();
        for name in RECORD_DIRS {
            content.read_records(dir, Path::new(name))?;
        }
        let digests = list(&blob_dir(dir))?.into_iter().map(|entry| format!("sha256:{}", entry.file_name().display()));
        content.blobs = digests.filter(|digest| Digest::parse(digest).is_ok()).collect();
        Ok(content)
    }

    /// Creates the directory of a registry, with all but the blobs.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        host::paths::create_private_dir(dir)?;
        fs::create_dir_all(blob_dir(dir))?;
        for (path, text) in &self.records {
            let parent = path.parent().filter(|parent| RECORD_DIRS.iter().any(|name| parent.starts_with(name)));
            let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
            let Some(parent) = parent.filter(|_| is_plain) else {
                return Err(io::Error::other(format!("{path:?} is not a file of the registry")));
            };
            fs::create_dir_all(dir.join(parent))?;
            fs::write(dir.join(path), text)?;
        }
        Ok(())
    }

    fn read_records(&mut self, dir: &Path, below: &Path) -> io::Result<()> {
        for entry in list(&dir.join(below))? {
            let path = below.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                self.read_records(dir, &path)?;
                continue;
            }
            let text = match fs::read_to_string(entry.path()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                result => result?,
            };
            self.records.insert(path, text);
        }
        Ok(())
    }
}

pub fn blob_dir(dir: &Path) -> PathBuf {
    dir.join("blobs")
}

pub fn blob_path(dir: &Path, digest: &str) -> io::Result<PathBuf> {
    let parsed = Digest::parse(digest).map_err(|_| io::Error::other(format!("{digest:?} is not a valid digest")))?;
    Ok(blob_dir(dir).join(parsed.hex()))
}

fn list(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_only_files_of_the_registry() {
        for (path, is_valid) in [("tags/a+b/1", true), ("tags", false), ("blobs/x", false), ("tags/../../x", false)] {
            let tmp = tempfile::tempdir().unwrap();
            let dir = tmp.path().join("registry");
            let content = Content { records: [(path.into(), "text".to_owned())].into(), blobs: BTreeSet::new() };
            assert_eq!(content.write(&dir).is_ok(), is_valid, "{path}");
            assert_eq!(Content::read(&dir).unwrap() == content, is_valid, "{path}");
        }
    }
}
