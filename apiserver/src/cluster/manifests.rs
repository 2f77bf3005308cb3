//! Auto-deploying manifests: files in `<data-dir>/manifests` are applied at startup and whenever they change.
//!
//! Nothing is pruned, so moving a file by mistake loses nothing.

pub mod archive;
mod parse;
mod scan;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api::{
    json::{non_empty_str, str_field},
    meta,
};
use input::SkippedFiles;
use kinds::managed_fields::{Force, Operation};
use serde_json::Value;

use self::{
    parse::Object,
    scan::{FileStamp, Scan, Skip},
};
use crate::{
    app::App,
    crd_watch,
    request::info::{RequestInfo, Verb},
    write::{Write, WriteOp, manager},
};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The poll interval after a new error.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How many attempts follow each other without a skipped poll.
const PROMPT_ATTEMPTS: u32 = 4;
/// Each further attempt skips one more poll, up to this many: a retry every 30 seconds.
const MAX_SKIPPED_POLLS: u32 = 5;
/// The field manager.
pub const MANAGER: &str = "minik8s-manifests";

pub fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("manifests")
}

/// Applies manifests until shutdown.
pub async fn run(app: Arc<App>) {
    let dir = dir(&app.cluster.data_dir);
    // Not fatal: it may be a link to a disk that is mounted later.
    if let Err(error) = fs::create_dir_all(&dir) {
        tracing::warn!(dir = %dir.display(), %error, "failed to create the manifests directory");
    }
    let mut progress: BTreeMap<PathBuf, Progress> = BTreeMap::new();
    let (mut previous_errors, mut logged) = (BTreeSet::new(), BTreeSet::new());
    let mut skipped = SkippedFiles::default();
    let mut previous_generation = 0;
    loop {
        let mut errors: BTreeSet<String> = BTreeSet::new();
        let root = dir.clone();
        // A link may lead to a large tree or a slow file system.
        let Ok(scan) = utils::spawn_blocking(move || Scan::of(&root)).await else { return };
        app.cluster.report.has_manifests.store(!scan.found.is_empty(), Ordering::Relaxed);
        for file in skipped.update(scan.skipped.keys().cloned().collect()) {
            tracing::warn!(file = %file.display(), "skipping manifest: {}", scan.skipped[&file]);
        }
        // Applying unchanged files again when their disk returns would undo the edits of other clients.
        let is_unreadable = |path: &Path| matches!(scan.skipped.get(path), Some(Skip::Unreadable(_)));
        progress.retain(|path, progress| {
            scan.found.get(path) == Some(&progress.stamp) || path.ancestors().any(is_unreadable)
        });
        // A new file or kind may be what a failed object lacks.
        let generation = app.kinds.catalog().generation;
        if generation != previous_generation || scan.found.keys().any(|path| !progress.contains_key(path)) {
            progress.values_mut().for_each(|progress| progress.backoff = Backoff::default());
        }
        previous_generation = generation;
        for (path, stamp) in scan.found {
            let progress = progress.entry(path.clone()).or_insert_with(|| Progress::new(stamp));
            if progress.backoff.is_due() {
                apply(&app, &path, progress).await;
            }
            errors.extend(progress.errors.iter().map(|message| format!("{}: {message}", path.display())));
        }
        // Log an error once, and only if it survives a retry: a new CRD takes a moment to be served.
        logged.retain(|message| errors.contains(message));
        for message in errors.intersection(&previous_errors) {
            if logged.insert(message.clone()) {
                tracing::error!("failed to apply manifest: {message}");
            }
        }
        let is_new = errors != previous_errors;
        previous_errors = errors;
        tokio::time::sleep(if is_new { RETRY_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

/// The progress of one version of a file, which is parsed only once.
struct Progress {
    stamp: FileStamp,
    /// The objects that are not applied yet. `None` until the file has been read.
    pending: Option<Vec<Object>>,
    /// Those of the last attempt.
    errors: Vec<String>,
    backoff: Backoff,
}

impl Progress {
    fn new(stamp: FileStamp) -> Progress {
        Progress { stamp, pending: None, errors: Vec::new(), backoff: Backoff::default() }
    }
}

/// Decides at which polls a file's pending objects are tried.
#[derive(Default)]
struct Backoff {
    attempts: u32,
    polls_to_skip: u32,
}

impl Backoff {
    fn is_due(&mut self) -> bool {
        if self.polls_to_skip > 0 {
            self.polls_to_skip -= 1;
            return false;
        }
        self.attempts = self.attempts.saturating_add(1);
        self.polls_to_skip = self.attempts.saturating_sub(PROMPT_ATTEMPTS - 1).min(MAX_SKIPPED_POLLS);
        true
    }
}

/// Reads a file if necessary, and applies its pending objects one by one.
async fn apply(app: &App, path: &Path, progress: &mut Progress) {
    if progress.pending.is_none() {
        read(path, progress).await;
    }
    let Some(objects) = progress.pending.take_if(|objects| !objects.is_empty()) else { return };
    progress.errors.clear();
    let pending = progress.pending.insert(Vec::new());
    for object in objects {
        if let Err(message) = apply_one(app, &object).await {
            progress.errors.push(format!("{}: {message}", object.description));
            pending.push(object);
        }
    }
    if pending.is_empty() {
        tracing::info!(file = %path.display(), "applied");
    }
}

async fn read(path: &Path, progress: &mut Progress) {
    let file = path.to_owned();
    let Ok(result) = utils::spawn_blocking(move || parse::objects(&file)).await else { return };
    progress.errors = Vec::from_iter(result.as_ref().err().map(ToString::to_string));
    progress.pending = match result {
        Ok(objects) if objects.is_empty() => {
            tracing::warn!(file = %path.display(), "skipping manifest: it has no objects");
            Some(objects)
        }
        Ok(objects) => Some(objects),
        // Only a change of the file can help.
        Err(parse::Error::Syntax(_)) => Some(Vec::new()),
        Err(parse::Error::Read(_)) => None,
    };
}

async fn apply_one(app: &App, object: &Object) -> Result<(), String> {
    let mut object: Value = serde_json::from_str(&object.json).map_err(|error| error.to_string())?;
    if !object["metadata"].is_object() {
        return Err("it has no metadata".to_owned());
    }
    let (version, kind_name) = (str_field(&object, "apiVersion").to_owned(), str_field(&object, "kind").to_owned());
    let find = || app.kinds.catalog().by_kind(&version, &kind_name).cloned();
    let kind = match find() {
        // An earlier file may have just created its CRD.
        None => {
            crd_watch::catch_up(&app.storage.store, &app.kinds).await;
            find()
        }
        found => found,
    };
    let kind = kind.ok_or_else(|| format!("no matches for kind {kind_name:?} in version {version:?}"))?;
    let namespace = match non_empty_str(&object["metadata"], "namespace") {
        _ if !kind.namespaced() => String::new(),
        Some(namespace) => namespace.to_owned(),
        None => "default".to_owned(),
    };
    if kind.namespaced() {
        object["metadata"]["namespace"] = namespace.clone().into();
    }
    let object_name = meta::name(&object).to_owned();
    if object_name.is_empty() {
        return Err("metadata.name is missing".to_owned());
    }
    let target = RequestInfo { kind, verb: Verb::Patch, namespace, name: object_name, subresource_spec: None };
    let manager = manager(MANAGER, Operation::Apply, &target);
    let write =
        Write { manager, skips_admission: false, ..Write::internal(target, WriteOp::Apply(object, Force::Yes)) };
    app.write(&write).await.map(drop).map_err(|status| status.message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_become_rarer() {
        let mut backoff = Backoff::default();
        let due: Vec<u32> = (0..30).filter(|_| backoff.is_due()).collect();
        assert_eq!(due, [0, 1, 2, 3, 5, 8, 12, 17, 23, 29]);
    }
}
