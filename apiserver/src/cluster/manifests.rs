//! Auto-deploying manifests: files in `<data-dir>/manifests` are applied at startup and whenever they change.
//!
//! Nothing is pruned, so moving a file by mistake loses nothing.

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
use input::{Node, SkippedFiles};
use kinds::managed_fields::{Force, Operation};
use serde_json::Value;

use self::scan::{FileStamp, Scan, Skip};
use crate::{
    app::App,
    crd_watch,
    request::info::{RequestInfo, Verb},
    write::{Write, WriteOp, manager},
};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The poll interval after a new error.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A hundred times the object size limit.
const MAX_FILE_BYTES: u64 = 150 << 20;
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
    loop {
        let mut errors: BTreeSet<String> = BTreeSet::new();
        let root = dir.clone();
        // A link may lead to a large tree or a slow file system.
        let Ok(scan) = tokio::task::spawn_blocking(move || Scan::of(&root)).await else { return };
        app.cluster.report.has_manifests.store(!scan.found.is_empty(), Ordering::Relaxed);
        for file in skipped.update(scan.skipped.keys().cloned().collect()) {
            tracing::warn!(file = %file.display(), "skipping manifest: {}", scan.skipped[&file]);
        }
        // Applying unchanged files again when their disk returns would undo the edits of other clients.
        let is_unreadable = |path: &Path| matches!(scan.skipped.get(path), Some(Skip::Unreadable(_)));
        progress.retain(|path, progress| {
            scan.found.get(path) == Some(&progress.stamp) || path.ancestors().any(is_unreadable)
        });
        for (path, stamp) in scan.found {
            let progress = progress
                .entry(path.clone())
                .or_insert_with(|| Progress { stamp, applied_indexes: Some(BTreeSet::new()) });
            let failures = apply(&app, &path, progress).await;
            errors.extend(failures.into_iter().map(|message| format!("{}: {message}", path.display())));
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

/// A file's apply progress.
struct Progress {
    stamp: FileStamp,
    /// Indexes of the applied objects; `None` once all are.
    applied_indexes: Option<BTreeSet<usize>>,
}

/// Applies a file's pending objects one by one. Returns the errors.
async fn apply(app: &App, path: &Path, progress: &mut Progress) -> Vec<String> {
    let Some(applied) = &mut progress.applied_indexes else { return Vec::new() };
    let objects = match read(path) {
        Ok(objects) => objects,
        Err(message) => return vec![message],
    };
    if objects.is_empty() {
        tracing::warn!(file = %path.display(), "skipping manifest: it has no objects");
        progress.applied_indexes = None;
        return Vec::new();
    }
    let mut failures = Vec::new();
    for (index, (line, object)) in objects.into_iter().enumerate() {
        if applied.contains(&index) {
            continue;
        }
        let description = format!("line {line}: {} {:?}", str_field(&object, "kind"), meta::name(&object));
        match apply_one(app, object).await {
            Ok(()) => drop(applied.insert(index)),
            Err(message) => failures.push(format!("{description}: {message}")),
        }
    }
    if failures.is_empty() {
        tracing::info!(file = %path.display(), "applied");
        progress.applied_indexes = None;
    }
    failures
}

/// Reads a file's objects with their line numbers.
fn read(path: &Path) -> Result<Vec<(usize, Value)>, String> {
    let text = input::read_at_most(path, MAX_FILE_BYTES).map_err(|error| error.to_string())?;
    let documents = input::documents(&text).map_err(|error| error.to_string())?;
    let objects = documents.iter().flat_map(list_items).map(|node| node.to_value().map(|object| (node.line(), object)));
    objects.collect::<Result<_, _>>().map_err(|error| error.to_string())
}

/// The items of a `List` or of a typed list such as `ConfigMapList`. Any other document is one object.
fn list_items(document: &Node) -> &[Node] {
    let kind = document.get("kind").and_then(Node::as_text).unwrap_or_default();
    let is_named = document.get("metadata").and_then(|metadata| metadata.get("name")).is_some();
    match document.get("items").and_then(Node::as_list) {
        items if kind == "List" => items.unwrap_or_default(),
        Some(items) if kind.ends_with("List") && !is_named => items,
        _ => std::slice::from_ref(document),
    }
}

async fn apply_one(app: &App, mut object: Value) -> Result<(), String> {
    if !object["metadata"].is_object() {
        return Err("it has no metadata".to_owned());
    }
    let (version, kind_name) = (str_field(&object, "apiVersion").to_owned(), str_field(&object, "kind").to_owned());
    let find = || app.kinds.catalog().by_kind(&version, &kind_name).cloned();
    let kind = match find() {
        // An earlier file may have just created its CRD.
        None if crd_watch::catch_up(&app.storage.store, &app.kinds).await => find(),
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
    fn reads_documents_and_lists() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.yaml");
        let read = |content: &str| {
            fs::write(&path, content).unwrap();
            read(&path).map(|objects| {
                objects.iter().map(|(_, it)| str_field(it, "kind").to_owned()).collect::<Vec<_>>().join(" ")
            })
        };
        assert_eq!(read("---\nkind: A\n---\n# nothing\n---\nkind: B\n").as_deref(), Ok("A B"));
        assert_eq!(read(r#"{"kind": "List", "items": [{"kind": "A"}, {"kind": "B"}]}"#).as_deref(), Ok("A B"));
        assert_eq!(read("kind: AList\nitems: [{kind: A}]").as_deref(), Ok("A"));
        assert_eq!(read("").as_deref(), Ok(""));
        assert!(read("kind: [").is_err());
    }
}
