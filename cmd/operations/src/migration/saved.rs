//! A source cluster's objects in a file, for an import after that cluster has stopped.
//!
//! Unlike an export, the file has the objects as the source served them, with their managers, owners and volumes.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use api::{json::non_empty_str, meta};
use reporting::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utils::AtomicFile;

use super::{
    ObjectId, group_kind,
    source::{self, Source},
    volumes::{directory, plan::directory_of},
};

/// Changes only if a reader of this format would misread the file.
const FORMAT: &str = "minik8s-import/1";
const NOT_SAVED: &str = "expected a whole file from `minik8s import --save` of this or a compatible release";

#[derive(Serialize, Deserialize)]
pub struct SavedSource {
    format: String,
    /// The URL of the source.
    pub server: String,
    pub time: String,
    /// Empty for the whole cluster.
    namespaces: Vec<String>,
    /// The volumes' directories that had files. An unmounted disk leaves an empty one.
    pub filled_directories: Vec<PathBuf>,
    #[serde(flatten)]
    pub source: Source,
}

impl SavedSource {
    pub fn new(server: &str, namespaces: &[String], source: Source) -> SavedSource {
        let volumes = source.objects.iter().filter(|object| group_kind(object) == ("", "PersistentVolume"));
        let directories = volumes.filter_map(directory_of).filter(|dir| directory::has_files(dir));
        SavedSource {
            filled_directories: directories.map(Path::to_owned).collect(),
            format: FORMAT.to_owned(),
            server: server.to_owned(),
            time: format!("{:.0}", jiff::Timestamp::now()),
            namespaces: namespaces.to_vec(),
            source,
        }
    }

    /// Replaces only a file of the same kind. The mode is 0600, since it has Secrets.
    pub fn write(&self, path: &Path) -> Result<()> {
        let is_other_file = path.symlink_metadata().is_ok() && SavedSource::read(path).is_err();
        ensure!(!is_other_file, "it exists, and was not written by --save: name a new file");
        Ok(AtomicFile::new(path).write(serde_json::to_vec(self)?)?)
    }

    /// Returns the namespaces to import, given those of `--namespace`.
    pub fn select(&self, namespaces: &[String]) -> Result<Vec<String>> {
        for name in namespaces {
            let id = ObjectId::of(&source::namespace(name));
            let is_saved = self.source.objects.iter().any(|object| ObjectId::of(object) == id);
            ensure!(is_saved, "--namespace: the file has no namespace {name}");
        }
        Ok(if namespaces.is_empty() { &self.namespaces } else { namespaces }.to_vec())
    }

    pub fn read(path: &Path) -> Result<SavedSource> {
        let file = fs::File::open(path)?;
        ensure!(!file.metadata()?.is_dir(), "it is a directory");
        // The parser stops at the first byte of another kind of file. Its message may quote a Secret.
        let saved: SavedSource = serde_json::from_reader(io::BufReader::new(file)).ok().context(NOT_SAVED)?;
        ensure!(saved.format == FORMAT && saved.source.objects.iter().all(is_object), "{NOT_SAVED}");
        Ok(saved)
    }
}

fn is_object(object: &Value) -> bool {
    ["apiVersion", "kind"].iter().all(|key| non_empty_str(object, key).is_some()) && !meta::name(object).is_empty()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::cluster::reference;

    #[test]
    fn file_is_private_and_replaces_only_an_earlier_one() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("saved");
        let source = Source {
            objects: vec![reference("Secret", "a", "b")],
            unread: vec!["forbidden".to_owned()],
            lacks_routes: false,
        };
        let saved = SavedSource::new("https://source", &[], source);
        saved.write(&path)?;
        saved.write(&path)?;
        let read = SavedSource::read(&path)?.source;
        assert_eq!((&read.objects, &read.unread), (&saved.source.objects, &saved.source.unread));
        assert_eq!(path.metadata()?.mode() & 0o777, 0o600);

        let text = fs::read_to_string(&path)?;
        for other in [&text[..text.len() - 1], &text.replace("import/1", "import/2"), "kind: Config"] {
            fs::write(&path, other)?;
            assert!(SavedSource::read(&path).is_err() && saved.write(&path).is_err(), "{other}");
            assert_eq!(fs::read_to_string(&path)?, other);
        }
        Ok(())
    }
}
