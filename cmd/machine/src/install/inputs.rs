//! What the running service was started with, so that `install` restarts it only if that has changed.
//!
//! The service records a digest of each file before it reads that file. So an edit at any time shows as a difference,
//! and whatever cannot be compared counts as one.

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use host::paths::is_same_file;
use jiff::Timestamp;
use reporting::Result;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    files,
    record::{ENVIRONMENT_FILE, Installation},
    service::Status,
};
use crate::{
    release::sha256_file,
    updater::process::{ProcessId, RUNNING_BINARY},
};

/// Only root can read it, because the digest of a short secret can be guessed.
pub(super) const FILE: &str = "/run/minik8s-service.json";
/// An authorization file names a kubeconfig, which names a certificate.
const MAX_REFERENCE_DEPTH: usize = 2;
/// A larger file is neither a certificate nor a configuration, whatever names it.
const MAX_REFERENCED_BYTES: u64 = 16 << 20;

/// How the service compares with this binary, and with the files as they are now.
pub enum Running {
    Stopped,
    /// Holds the reason for a restart.
    Outdated(String),
    Current {
        started: Timestamp,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    process: ProcessId,
    /// In Unix seconds.
    started: i64,
    /// What the service manager has read. `None` if the process began as a binary that kept no record.
    manager_files: Option<Digests>,
    files: Digests,
}

/// `None` stands for a file whose content is unknown.
#[derive(Default, Serialize, Deserialize)]
pub struct Digests(BTreeMap<PathBuf, Option<String>>);

/// Records that this process starts with `files`, unless another one is the service.
pub fn record(installation: &Installation, files: Digests) -> Result<()> {
    let manager_files = match load().filter(|previous| previous.process.is_running()) {
        // An upgrade replaces the binary of a process, and keeps its environment.
        Some(previous) if previous.process.is_current() => previous.manager_files,
        Some(_) => return Ok(()),
        None if is_same_file(Path::new(RUNNING_BINARY), Path::new(installation.binary())) => {
            Some(manager_files(installation))
        }
        None => None,
    };
    let record = Record { process: ProcessId::current()?, started: Timestamp::now().as_second(), manager_files, files };
    files::write(FILE, 0o600, &serde_json::to_vec(&record)?[..])
}

pub fn compare(status: &Status) -> Running {
    let Some(pid) = status.pid else { return Running::Stopped };
    if !files::is_own_binary(Path::new(&format!("/proc/{pid}/exe"))) {
        return Running::Outdated("it runs another binary".to_owned());
    }
    if status.needs_reload {
        return Running::Outdated("its unit has changed".to_owned());
    }
    let record = load().filter(|record| record.process.pid == pid && record.process.is_running());
    let Some(Record { manager_files: Some(manager_files), files, started, .. }) = record else {
        return Running::Outdated("the files that it was started with are unknown".to_owned());
    };
    match manager_files.first_change().or_else(|| files.first_change()) {
        Some(path) => Running::Outdated(format!("{} has changed since its start", path.display())),
        None => Running::Current { started: Timestamp::from_second(started).unwrap_or(Timestamp::MAX) },
    }
}

fn load() -> Option<Record> {
    serde_json::from_slice(&fs::read(FILE).ok()?).ok()
}

fn manager_files(installation: &Installation) -> Digests {
    let mut digests = Digests::default();
    digests.add(Path::new(ENVIRONMENT_FILE));
    for path in installation.service.definition_paths() {
        for file in digests.add(Path::new(path)) {
            let text = input::read(&file).unwrap_or_default();
            for name in text.lines().filter_map(|line| line.trim().strip_prefix("EnvironmentFile=")) {
                digests.add(Path::new(name.trim_start_matches('-')));
            }
        }
    }
    digests
}

impl Digests {
    /// Adds a file, or a directory with its files. It need not exist. Returns the files that are new here.
    pub fn add(&mut self, path: &Path) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for path in [path.to_owned()].into_iter().chain(entries(path).unwrap_or_default()) {
            if self.0.contains_key(&path) {
                continue;
            }
            self.0.insert(path.clone(), digest(&path));
            if path.is_file() {
                files.push(path);
            }
        }
        files
    }

    /// Also adds the files that these name, such as certificates. Any YAML string counts, so that no field is missed.
    pub fn add_with_references(&mut self, path: &Path) {
        let mut added = self.add(path);
        for _ in 0..MAX_REFERENCE_DEPTH {
            let named: Vec<PathBuf> = added.iter().flat_map(|file| references(file)).collect();
            added = named.iter().flat_map(|file| self.add(file)).collect();
        }
    }

    fn first_change(&self) -> Option<&Path> {
        let changed = self.0.iter().find(|(path, recorded)| recorded.is_none() || **recorded != digest(path));
        changed.map(|(path, _)| path.as_path())
    }
}

fn digest(path: &Path) -> Option<String> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => sha256_file(path).ok(),
        Ok(metadata) if metadata.is_dir() => entries(path).map(|entries| format!("{entries:?}")),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Some(String::new()),
        // A pipe can be read only once.
        _ => None,
    }
}

/// Returns `None` unless this is a readable directory.
fn entries(dir: &Path) -> Option<Vec<PathBuf>> {
    let paths = fs::read_dir(dir).ok()?.map(|entry| entry.ok().map(|entry| entry.path()));
    let mut paths = paths.collect::<Option<Vec<PathBuf>>>()?;
    paths.sort();
    Some(paths)
}

/// Returns the existing files that the strings of a YAML file name.
fn references(file: &Path) -> Vec<PathBuf> {
    let text = input::read(file).unwrap_or_default();
    let Ok(yaml) = input::Yaml::new(&text) else { return Vec::new() };
    let mut pending: Vec<Value> = yaml.documents().filter_map(|document| document.ok()?.to_value().ok()).collect();
    let mut paths = Vec::new();
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => pending.extend(fields.into_iter().map(|(_, value)| value)),
            // Depending on the format, a relative path starts at the file or at the working directory.
            Value::String(text) => paths.extend([file.with_file_name("").join(&text), Path::new("/").join(&text)]),
            _ => {}
        }
    }
    paths.retain(|path| fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() <= MAX_REFERENCED_BYTES));
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_each_edit_of_a_named_file_and_no_other() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let webhook = format!("clusters: [{{cluster: {{certificate-authority: '{}'}}}}]", path("ca.crt").display());
        fs::create_dir(path("drop-ins")).unwrap();
        for (name, text) in
            [("authz.yaml", "kubeConfigFile: webhook.yaml"), ("webhook.yaml", webhook.as_str()), ("ca.crt", "a")]
        {
            fs::write(path(name), text).unwrap();
        }
        for (name, text, changed) in [
            ("ca.crt", "a", None),
            ("unrelated", "a", None),
            ("ca.crt", "b", Some("ca.crt")),
            ("drop-ins/a.yaml", "a", Some("drop-ins")),
            ("drop-ins/a.yaml", "b", Some("drop-ins/a.yaml")),
            ("absent.yaml", "", Some("absent.yaml")),
        ] {
            let mut digests = Digests::default();
            for input in ["authz.yaml", "drop-ins", "absent.yaml"] {
                digests.add_with_references(&path(input));
            }
            fs::write(path(name), text).unwrap();
            assert_eq!(digests.first_change(), changed.map(path).as_deref(), "{name}: {text}");
        }
    }

    #[test]
    fn file_that_cannot_be_compared_counts_as_changed() {
        let mut digests = Digests::default();
        digests.add(Path::new("/dev/zero"));
        assert_eq!(digests.first_change(), Some(Path::new("/dev/zero")));
    }
}
