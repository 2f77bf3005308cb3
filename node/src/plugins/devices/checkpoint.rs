//! Per-pod device checkpoints. An unreadable one is an error, never treated as empty, or its devices could be allocated
//! twice.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use host::util::blocking::in_place;
use serde::{Serialize, de::DeserializeOwned};
use utils::with_causes;

use crate::{Error, state_files};

pub fn read<T: DeserializeOwned + Default>(dir: &Path, name: &str) -> Result<T, String> {
    let Some(text) = state_files::read(dir, name).map_err(|error| with_causes(&error))? else {
        return Ok(T::default());
    };
    serde_json::from_str(&text).map_err(|error| format!("read {}: {error}", dir.join(name).display()))
}

/// Reads the checkpoints of all pods except the one in `dir`, by their directories.
pub fn read_other_pods<T: DeserializeOwned + Default>(
    pods: &Path,
    dir: &Path,
    name: &str,
) -> Result<BTreeMap<PathBuf, T>, String> {
    in_place(|| {
        let failed = |error: io::Error| format!("read {}: {error}", pods.display());
        let entries = match fs::read_dir(pods) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
            entries => entries.map_err(failed)?,
        };
        let mut others = BTreeMap::new();
        for entry in entries {
            let other = entry.map_err(failed)?.path();
            if other != dir && other.is_dir() {
                let record = read(&other, name)?;
                others.insert(other, record);
            }
        }
        Ok(others)
    })
}

pub fn write(dir: &Path, name: &str, record: &impl Serialize) -> Result<(), String> {
    state_files::write(dir, name, &serde_json::json!(record).to_string()).map_err(|error| with_causes(&error))
}

/// Records that devices were released. Returns false if the disk is read-only or full: the old checkpoint then stays,
/// so that the pod can still leave the node, and a later agent releases them again.
pub fn write_released(dir: &Path, name: &str, remaining: &impl Serialize) -> Result<bool, String> {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match state_files::write(dir, name, &serde_json::json!(remaining).to_string()) {
        Err(Error::Io { source, .. }) if matches!(source.kind(), ReadOnlyFilesystem | StorageFull | QuotaExceeded) => {
            Ok(false)
        }
        result => result.map(|()| true).map_err(|error| with_causes(&error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_checkpoint_is_an_error() {
        let tmp = tempfile::tempdir().expect("a directory");
        let (pods, pod_dir) = (tmp.path().join("pods"), tmp.path().join("pods/a"));
        let read_others = || read_other_pods::<Vec<u8>>(&pods, &pod_dir, "x");
        assert_eq!((read_others(), read::<Vec<u8>>(&pod_dir, "x")), (Ok(BTreeMap::new()), Ok(Vec::new())));
        write(&pod_dir, "x", &[1]).expect("written");
        write(&pods.join("b"), "x", &[2]).expect("written");
        assert_eq!((read_others(), read(&pod_dir, "x")), (Ok([(pods.join("b"), vec![2])].into()), Ok(vec![1_u8])));
        fs::create_dir(pods.join("c")).expect("made");
        fs::write(pods.join("c/x"), "[").expect("written");
        assert!(read_others().is_err_and(|error| error.contains("c/x")));
    }
}
