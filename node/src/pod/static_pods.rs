//! Static pods, from manifest files as with the kubelet's `staticPodPath`.
//!
//! Unlike in the kubelet, the mirror pod is the pod itself: this node creates it and keeps it in sync with the file.
//! Once created it runs without the API server like any pod, and if deleted it stops and is re-created.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use api::{
    json, meta,
    schema::{self, decode_error::DecodeError},
    well_known::MIRROR_POD_ANNOTATION,
};
use client::{Cache, Client, DeleteOptions, Heartbeat, Key, object, watchdog::CONTROLLER_STALL_TIMEOUT};
use host::util::{blocking::in_place, pod_object::CONFIG_HASH_DIGITS};
use input::{MANIFEST_EXTENSIONS, Numbers, SkippedFiles};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::json;
use sha2::{Digest, Sha256};
use utils::with_causes;

pub const WATCHDOG_TIMEOUT: Duration = CONTROLLER_STALL_TIMEOUT;
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Larger than any valid object.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;

/// The static pod source of a node.
#[derive(Clone)]
pub struct StaticPods {
    pub client: Client,
    pub dir: PathBuf,
    pub node: String,
    pub nodes: Arc<Cache<Node>>,
    /// This node's pods.
    pub pods: Arc<Cache<Pod>>,
}

/// Modification time and size by file, to detect changes.
type FileStamps = BTreeMap<PathBuf, (Option<SystemTime>, u64)>;

/// The parsed manifests.
#[derive(Debug, Default, PartialEq)]
struct ManifestSet {
    pods: BTreeMap<Key, Pod>,
    /// The file of each pod.
    paths: BTreeMap<Key, PathBuf>,
    /// Errors. While there are any, no pod is deleted for lacking a file.
    errors: Vec<String>,
    /// One message for each unknown field. As with the kubelet, the pod runs without the field.
    warnings: Vec<String>,
}

/// The pod of one file.
#[derive(Debug, PartialEq)]
struct Manifest {
    pod: Pod,
    warnings: Vec<String>,
}

#[derive(Debug, PartialEq)]
enum Action {
    Create(Box<Pod>),
    Delete { key: Key, uid: String },
}

impl StaticPods {
    /// Syncs pods with the files until dropped.
    pub async fn run(self, heartbeat: Arc<Heartbeat>) {
        if let Err(error) = in_place(|| fs::create_dir_all(&self.dir)) {
            tracing::warn!(dir = %self.dir.display(), %error, "failed to create the static pod directory");
        }
        heartbeat.while_waiting(async { tokio::join!(self.nodes.synced(), self.pods.synced()) }).await;
        heartbeat.while_waiting(self.wait_for_node()).await;
        let (mut last_snapshot, mut files, mut logged) = (None, ManifestSet::default(), Vec::new());
        let mut skipped = SkippedFiles::default();
        loop {
            heartbeat.beat();
            if let Some(node) = self.nodes.get("", &self.node) {
                let mut other_files = BTreeSet::new();
                let found = in_place(|| file_stamps(&self.dir, &mut other_files)).map_err(|error| error.to_string());
                for file in skipped.update(other_files) {
                    tracing::warn!(file = %file.display(), "skipping static pod: its extension is not .yaml, .yml or .json");
                }
                let snapshot = (found, object::uid(&*node).to_owned());
                if last_snapshot.as_ref() != Some(&snapshot) {
                    files = read(&self.dir, &snapshot.0, &node);
                    last_snapshot = Some(snapshot);
                    files.warnings.iter().for_each(|warning| tracing::warn!("static pod {warning}"));
                }
                let mut errors = files.errors.clone();
                errors.extend(kept_without_file(&files, &self.pods.list()));
                for action in plan(&files, &self.pods.list()) {
                    let file = match &action {
                        Action::Create(pod) => files.paths.get(&Key::of(&**pod)),
                        Action::Delete { .. } => None,
                    };
                    let prefix = file.map(|file| format!("{}: ", file.display())).unwrap_or_default();
                    errors.extend(self.act(action, &heartbeat).await.err().map(|message| prefix + &message));
                }
                for message in errors.iter().filter(|message| !logged.contains(*message)) {
                    tracing::error!("failed to sync static pod: {message}");
                }
                logged = errors;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for the Node, which owns the pods.
    async fn wait_for_node(&self) {
        let mut changes = self.nodes.subscribe();
        while self.nodes.get("", &self.node).is_none() && changes.next().await.is_some() {}
    }

    async fn act(&self, action: Action, heartbeat: &Heartbeat) -> Result<(), String> {
        let failed = |key: &Key, error: client::Error| format!("{key}: {}", with_causes(&error));
        match action {
            Action::Create(pod) => {
                let created = self.client.create(&*pod).await.map_err(|error| failed(&Key::of(&*pod), error))?;
                // Wait for the cache, so the pod is not created twice. Bounded, since a restore rewinds revisions.
                let _ = heartbeat
                    .while_waiting(tokio::time::timeout(POLL_INTERVAL, self.pods.wait_for(object::revision(&created))))
                    .await;
            }
            Action::Delete { key, uid } => {
                match self.client.delete::<Pod>(&key.namespace, &key.name, &DeleteOptions::uid(uid)).await {
                    Err(error) if !error.is_not_found() => return Err(failed(&key, error)),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

/// Returns the stamps of the manifests in `dir`. Files without a manifest extension are added to `other_files`.
fn file_stamps(dir: &Path, other_files: &mut BTreeSet<PathBuf>) -> io::Result<FileStamps> {
    let mut found = FileStamps::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let is_hidden = path.file_name().is_none_or(|name| name.as_encoded_bytes().starts_with(b"."));
        // The file may be deleted at this moment.
        let Some(metadata) = fs::metadata(&path).ok().filter(|metadata| metadata.is_file() && !is_hidden) else {
            continue;
        };
        if input::has_extension(&path, MANIFEST_EXTENSIONS) {
            found.insert(path, (metadata.modified().ok(), metadata.len()));
        } else {
            other_files.insert(path);
        }
    }
    Ok(found)
}

fn read(dir: &Path, stamps: &Result<FileStamps, String>, node: &Node) -> ManifestSet {
    let mut files = ManifestSet::default();
    let found = match stamps {
        Ok(found) => found,
        Err(error) => {
            files.errors.push(format!("{}: {error}", dir.display()));
            return files;
        }
    };
    for path in found.keys() {
        let text = input::read_at_most(path, MAX_MANIFEST_BYTES).map_err(|error| error.to_string());
        match text.and_then(|text| parse(&text, node)) {
            Ok(Manifest { pod, warnings }) => match files.pods.entry(Key::of(&pod)) {
                Entry::Vacant(vacant) => {
                    files.warnings.extend(warnings.iter().map(|warning| format!("{}: {warning}", path.display())));
                    files.paths.insert(vacant.key().clone(), path.clone());
                    vacant.insert(pod);
                }
                Entry::Occupied(occupied) => {
                    files.errors.push(format!(
                        "{}: pod {} is also defined in another file",
                        path.display(),
                        occupied.key()
                    ));
                }
            },
            Err(message) => files.errors.push(format!("{}: {message}", path.display())),
        }
    }
    files
}

/// Converts a manifest to a mirror pod, named and annotated as by the kubelet.
fn parse(text: &str, node: &Node) -> Result<Manifest, String> {
    let document = document(text)?;
    let manifest = document.to_value().map_err(|error| error.to_string())?;
    if document.is_null() {
        return Err("the file is empty".to_owned());
    }
    for (name, expected) in [("apiVersion", "v1"), ("kind", "Pod")] {
        let found = json::str_field(&manifest, name);
        if found != expected {
            return Err(document.locate(&format!("{name}: expected {expected:?}, got {found:?}")));
        }
    }
    if meta::name(&manifest).is_empty() {
        return Err(document.locate("metadata.name: Required value"));
    }
    if !manifest["spec"].is_object() {
        return Err(document.locate("spec: expected a pod spec"));
    }
    let node_name = object::name(node);
    // Hash `cpu: 1.0` as a float. The hash must never change, or an upgrade would restart the pod.
    let hashed = document.to_value_with(Numbers::KeepFloats).map_err(|error| error.to_string())?;
    let hash = hex::encode(Sha256::digest(format!("{node_name}\n{hashed}")));
    let hash = &hash[..CONFIG_HASH_DIGITS];
    let mut annotations = meta::annotations(&manifest).cloned().unwrap_or_default();
    for (key, value) in
        [("kubernetes.io/config.source", "file"), ("kubernetes.io/config.hash", hash), (MIRROR_POD_ANNOTATION, hash)]
    {
        annotations.insert(key.to_owned(), value.into());
    }
    let mut spec = manifest["spec"].clone();
    spec["nodeName"] = node_name.into();
    // A static pod tolerates every NoExecute taint.
    json::push(&mut spec, "tolerations", json!({"operator": "Exists", "effect": "NoExecute"}));
    let mut pod = json!({"metadata": {
        "name": format!("{}-{node_name}", meta::name(&manifest)),
        "namespace": Some(meta::namespace(&manifest)).filter(|it| !it.is_empty()).unwrap_or("default"),
        "labels": manifest["metadata"]["labels"],
        "annotations": annotations,
        "ownerReferences": [
            {"apiVersion": "v1", "kind": "Node", "name": node_name, "uid": object::uid(node), "controller": true}],
    }, "spec": spec});
    let pods = schema::by_kind("v1", "Pod").expect("Pod is a built-in kind");
    let unknown =
        schema::decode(pods, &mut pod).map_err(|error| document.locate(&DecodeError::from(error).to_string()))?;
    let warnings = unknown.iter().map(|path| document.locate(&format!("{path}: unknown field is ignored"))).collect();
    schema::normalize_nulls(pods, &mut pod);
    // Discard serde's error, which would quote a value from the manifest in the log.
    let pod = object::from_value(&pod).map_err(|_| "it is not a valid Pod".to_owned())?;
    Ok(Manifest { pod, warnings })
}

/// The only object of a file, or null.
fn document(text: &str) -> Result<input::Node, String> {
    input::document(text).map_err(|error| match error.cause {
        input::Cause::SecondDocument => format!("{error}: the file has several objects, and each pod needs its own"),
        _ => error.to_string(),
    })
}

/// Plans the creates and deletes that make the pods match the files. Pure.
fn plan(files: &ManifestSet, existing: &[Arc<Pod>]) -> Vec<Action> {
    let hash = |pod: &Pod| object::annotation(pod, MIRROR_POD_ANNOTATION).map(str::to_owned);
    let mut actions = Vec::new();
    for pod in existing.iter().filter(|pod| hash(pod).is_some() && !object::is_deleting(&***pod)) {
        let key = Key::of(&**pod);
        let is_stale = match files.pods.get(&key) {
            Some(desired) => hash(desired) != hash(pod),
            None => files.errors.is_empty(),
        };
        if is_stale {
            actions.push(Action::Delete { key, uid: object::uid(&**pod).to_owned() });
        }
    }
    // Create a pod only if none has its name, not even a terminating one: the name stays taken until that pod is gone.
    let missing = files.pods.iter().filter(|(key, _)| existing.iter().all(|pod| Key::of(&**pod) != **key));
    actions.extend(missing.map(|(_, pod)| Action::Create(Box::new(pod.clone()))));
    actions
}

/// Names the pods that `plan` keeps although no file describes them: they may belong to an unreadable file.
fn kept_without_file(files: &ManifestSet, existing: &[Arc<Pod>]) -> Vec<String> {
    let mirrors = existing
        .iter()
        .filter(|pod| object::annotation(&***pod, MIRROR_POD_ANNOTATION).is_some() && !files.errors.is_empty());
    let orphans = mirrors.map(|pod| Key::of(&**pod)).filter(|key| !files.pods.contains_key(key));
    orphans
        .map(|key| format!("{key} has no valid file, and runs until all invalid files are fixed or removed"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(text: &str, node: &Node) -> Result<Pod, String> {
        parse(text, node).map(|manifest| manifest.pod)
    }

    #[test]
    fn warns_of_unknown_fields() {
        let text =
            "apiVersion: v1\nkind: Pod\nmetadata: {name: x}\nspec:\n  containers:\n  - name: c\n    comand: [a]\n";
        let warnings = parse(text, &node()).expect("a pod").warnings;
        assert_eq!(warnings, ["line 7: spec.containers[0].comand: unknown field is ignored"]);
    }

    fn node() -> Node {
        serde_json::from_value(json!({"metadata": {"name": "a", "uid": "n"}})).expect("a node")
    }

    fn read_manifests(dir: &Path) -> ManifestSet {
        read(dir, &file_stamps(dir, &mut BTreeSet::new()).map_err(|error| error.to_string()), &node())
    }

    #[test]
    fn manifest_becomes_mirror_pod() {
        let text = "{apiVersion: v1, kind: Pod, metadata: {name: vip, uid: x, labels: {l: m}}, \
                    spec: {hostNetwork: true, containers: [{name: c, image: i}]}}";
        let created = pod(text, &node()).expect("a pod");
        // The name gets the suffix `-a`, after the node.
        assert_eq!(
            (object::namespace(&created), object::name(&created), object::uid(&created)),
            ("default", "vip-a", "")
        );
        let spec = created.spec.clone().expect("a spec");
        assert_eq!(
            (spec.node_name.as_deref(), spec.tolerations.map(|tolerations| tolerations.len())),
            (Some("a"), Some(1))
        );
        let owner = &created.metadata.owner_references.clone().expect("an owner")[0];
        assert_eq!((&*owner.kind, &*owner.uid, owner.block_owner_deletion), ("Node", "n", None));
        let other = pod(&text.replace("image: i", "image: j"), &node()).expect("a pod");
        assert_ne!(
            object::annotation(&created, MIRROR_POD_ANNOTATION),
            object::annotation(&other, MIRROR_POD_ANNOTATION)
        );
        let with_separators = format!("---\n{text}\n---\n");
        assert_eq!(pod(&with_separators, &node()), Ok(created));
        let invalid_spec = "{apiVersion: v1, kind: Pod, metadata: {name: x}, spec: y}";
        let wrong_type = text.replace("image: i", "ports: {}");
        let two_documents = format!("{text}\n---\n{text}");
        for (text, expected) in [
            ("{kind: Pod", ""),
            ("{apiVersion: v1, kind: Service}", r#"line 1: kind: expected "Pod", got "Service""#),
            ("", "the file is empty"),
            (invalid_spec, "spec: expected"),
            (wrong_type.as_str(), "spec.containers[0].ports: expected"),
            (two_documents.as_str(), "several objects"),
        ] {
            let message = pod(text, &node()).expect_err(text);
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn null_values_are_empty_and_modes_are_octal() {
        let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: x, labels: {l: null}, annotations: {a: null}}\nspec:\n  \
                    tolerations:\n  containers: [{name: c, image: i, args: [null], resources: {limits: {cpu: 1.0}}}]\n  \
                    volumes: [{name: v, emptyDir: null}, {name: w, downwardAPI: {defaultMode: 0400}}]\n";
        let created = serde_json::to_value(pod(text, &node()).expect("a pod")).expect("JSON");
        for (pointer, expected) in [
            ("/metadata/labels/l", json!("")),
            ("/metadata/annotations/a", json!("")),
            ("/spec/containers/0/args", json!([""])),
            ("/spec/containers/0/resources/limits/cpu", json!("1")),
            ("/spec/tolerations/0/operator", json!("Exists")),
            ("/spec/volumes/1/downwardAPI/defaultMode", json!(256)),
        ] {
            assert_eq!(created.pointer(pointer), Some(&expected), "{pointer}");
        }
    }

    #[test]
    fn pods_follow_their_files() {
        let tmp = tempfile::tempdir().expect("a directory");
        let write = |name: &str, image: &str| {
            let text = format!(
                "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{containers: [{{name: c, image: {image}}}]}}}}"
            );
            fs::write(tmp.path().join(format!("{name}.yaml")), text).expect("written");
        };
        write("one", "i");
        write("two", "i");
        fs::write(tmp.path().join(".one.yaml.swp"), "{").expect("written");
        let planned_actions = |files: &ManifestSet, found: &[Arc<Pod>]| -> Vec<String> {
            let name = |action| match action {
                Action::Create(pod) => format!("create {}", object::name(&*pod)),
                Action::Delete { key, .. } => format!("delete {}", key.name),
            };
            plan(files, found).into_iter().map(name).collect()
        };
        let files = read_manifests(tmp.path());
        assert_eq!(planned_actions(&files, &[]), ["create one-a", "create two-a"]);
        let mut found: Vec<Arc<Pod>> = files.pods.values().cloned().map(Arc::new).collect();
        // A pod that is not a mirror pod is ignored.
        found.push(Arc::new(serde_json::from_value(json!({"metadata": {"name": "web"}})).expect("a pod")));
        assert_eq!(planned_actions(&files, &found), [""; 0]);
        write("one", "j");
        fs::remove_file(tmp.path().join("two.yaml")).expect("removed");
        assert_eq!(planned_actions(&read_manifests(tmp.path()), &found), ["delete one-a", "delete two-a"]);
        fs::write(tmp.path().join("three.yaml"), "{").expect("written");
        assert_eq!(
            planned_actions(&read_manifests(tmp.path()), &found),
            ["delete one-a"],
            "two-a is kept, since the invalid file may define it"
        );
        assert!(
            kept_without_file(&read_manifests(tmp.path()), &found)[0].starts_with("default/two-a has no valid file")
        );
        let now = serde_json::from_value(json!("2030-01-01T00:00:00Z")).expect("a time");
        Arc::make_mut(&mut found[0]).metadata.deletion_timestamp = Some(now);
        assert_eq!(
            planned_actions(&read_manifests(tmp.path()), &found),
            [""; 0],
            "a terminating pod is not re-created until it is gone"
        );
        assert_eq!(read_manifests(&tmp.path().join("none")).errors.len(), 1);
    }
}
