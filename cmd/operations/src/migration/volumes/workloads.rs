//! The workloads that use a claim, and the patches that stop and start them. Pure.
//!
//! A stopped workload has its former settings in an annotation, so the source alone says how to start it again.

use std::collections::{BTreeMap, BTreeSet};

use api::{json::items, meta, pod};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::migration::object::{GroupKind, ObjectId, group_kind, pod_spec, remove};

/// On the pods that read the volumes.
pub const READER_LABEL: &str = "import.minik8s.io/reader";
/// On a workload: a [`Record`]. In the node selector of a DaemonSet: a label that no node has.
const STOPPED: &str = "import.minik8s.io/stopped";
const RETENTION_POLICY: &str = "persistentVolumeClaimRetentionPolicy";

/// CronJobs come first, so that they start no Job while the others stop.
pub const KINDS: [GroupKind<'static>; 7] = [
    ("batch", "CronJob"),
    ("batch", "Job"),
    ("apps", "Deployment"),
    ("apps", "StatefulSet"),
    ("apps", "DaemonSet"),
    ("apps", "ReplicaSet"),
    ("", "ReplicationController"),
];

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Record {
    replicas: Option<u32>,
    /// The StatefulSet had `whenScaled: Delete`, with which stopping it would have deleted its claims.
    deletes_claims: bool,
}

#[derive(Default)]
pub struct Users<'a> {
    /// Those that have no controller, and still run.
    pub workloads: Vec<&'a Value>,
    /// Those that have not finished.
    pub pods: Vec<&'a Value>,
    pub unstoppable: Vec<Unstoppable<'a>>,
}

/// A pod that stopping the workloads does not end.
pub struct Unstoppable<'a> {
    pub pod: &'a Value,
    /// The reference to the custom resource that controls it.
    pub operator: Option<&'a Value>,
}

/// Finds the users of some claims among the source's objects.
pub fn users<'a>(objects: &'a [Value], claims: &BTreeSet<ObjectId>) -> Users<'a> {
    let workloads = Vec::from_iter(objects.iter().filter(|object| KINDS.contains(&group_kind(object))));
    let uses_claims = |object: &Value| claims.iter().any(|claim| uses(object, claim));
    let roots = workloads.iter().filter(|it| meta::controller(it).is_none() && uses_claims(it));
    let mut uids = BTreeSet::from_iter(roots.map(|it| meta::uid(it)));
    let mut users = Users::default();
    for pod in objects.iter().filter(|object| is_active_pod(object) && uses_claims(object)) {
        users.pods.push(pod);
        let root = root_of(pod, &workloads);
        if group_kind(root) != ("", "Pod") && meta::controller(root).is_none() {
            uids.insert(meta::uid(root));
        } else if meta::deletion_timestamp(pod).is_none() {
            users.unstoppable.push(Unstoppable { pod, operator: meta::controller(root) });
        }
    }
    users.workloads.extend(workloads.iter().filter(|it| uids.contains(meta::uid(it)) && is_running(it)));
    users.workloads.sort_by_key(|it| KINDS.iter().position(|kind| *kind == group_kind(it)));
    users
}

/// Returns the generation of each object that uses the claims, running or not. To start a pod changes or adds one.
pub fn generations(objects: &[Value], claims: &BTreeSet<ObjectId>) -> BTreeMap<ObjectId, (String, i64)> {
    // A ReplicaSet may follow its Deployment only after the last pod has gone.
    let is_follower = |it: &Value| group_kind(it).1 == "ReplicaSet" && meta::controller(it).is_some();
    let candidates = objects.iter().filter(|it| !is_follower(it) && meta::label(it, READER_LABEL).is_none());
    let users = candidates.filter(|object| claims.iter().any(|claim| uses(object, claim)));
    users.map(|it| (ObjectId::of(it), (meta::uid(it).to_owned(), meta::generation(it)))).collect()
}

/// Returns the merge patch that stops a running workload.
pub fn stop_patch(workload: &Value) -> Value {
    // Another client may have scaled it up since an earlier stop.
    let mut record = record_of(workload).unwrap_or_default();
    let mut spec = match group_kind(workload) {
        ("batch", _) => json!({"suspend": true}),
        (_, "DaemonSet") => json!({"template": {"spec": {"nodeSelector": {STOPPED: "true"}}}}),
        _ => {
            record.replicas = workload["spec"]["replicas"].as_u64().and_then(|number| number.try_into().ok());
            json!({"replicas": 0})
        }
    };
    if workload["spec"][RETENTION_POLICY]["whenScaled"] == "Delete" {
        record.deletes_claims = true;
        spec[RETENTION_POLICY] = json!({"whenScaled": "Retain"});
    }
    let annotations = json!({STOPPED: json!(record).to_string()});
    json!({"metadata": {"resourceVersion": meta::resource_version(workload), "annotations": annotations}, "spec": spec})
}

/// Returns the merge patch that undoes [`stop_patch`], or `None` if no import has stopped the workload.
pub fn start_patch(workload: &Value) -> Option<Value> {
    let record = record_of(workload)?;
    let mut spec = match group_kind(workload) {
        _ if is_running(workload) => json!({}),
        ("batch", _) => json!({"suspend": false}),
        (_, "DaemonSet") => json!({"template": {"spec": {"nodeSelector": {STOPPED: null}}}}),
        _ => json!({"replicas": record.replicas.unwrap_or(1)}),
    };
    if record.deletes_claims && group_kind(workload).1 == "StatefulSet" {
        spec[RETENTION_POLICY] = json!({"whenScaled": "Delete"});
    }
    Some(json!({"metadata": {"annotations": {STOPPED: null}}, "spec": spec}))
}

/// Makes a stopped workload what it was, so that its copy runs.
pub fn undo_stop(workload: &mut Value) {
    let Some(patch) = start_patch(workload) else { return };
    json_patch::merge(workload, &patch);
    if pod_spec(workload)["nodeSelector"] == json!({}) {
        remove(workload, "/spec/template/spec", &["nodeSelector"]);
    }
}

fn record_of(workload: &Value) -> Option<Record> {
    let text = meta::annotation(workload, STOPPED).filter(|_| KINDS.contains(&group_kind(workload)))?;
    // A Deployment passes its annotations on to its ReplicaSet.
    serde_json::from_str(text).ok().filter(|_| meta::controller(workload).is_none())
}

pub fn is_running(workload: &Value) -> bool {
    let spec = &workload["spec"];
    match group_kind(workload) {
        ("batch", _) => spec["suspend"] != true && !crate::migration::select::is_finished(workload),
        (_, "DaemonSet") => pod_spec(workload)["nodeSelector"][STOPPED].is_null(),
        _ => spec["replicas"] != 0,
    }
}

fn is_active_pod(object: &Value) -> bool {
    group_kind(object) == ("", "Pod")
        && !pod::is_terminal_phase(pod::phase(object))
        && meta::label(object, READER_LABEL).is_none()
}

pub fn uses(object: &Value, claim: &ObjectId) -> bool {
    let is_from_template = |template: &Value| {
        let ordinal = claim.name.strip_prefix(&format!("{}-{}-", meta::name(template), meta::name(object)));
        ordinal.is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
    };
    let is_named = |volume: &Value| volume["persistentVolumeClaim"]["claimName"] == claim.name;
    meta::namespace(object) == claim.namespace
        && (items(pod_spec(object), "volumes").iter().any(is_named)
            || items(&object["spec"], "volumeClaimTemplates").iter().any(is_from_template))
}

/// Follows a pod's controllers for as long as they are workloads.
fn root_of<'a>(pod: &'a Value, workloads: &[&'a Value]) -> &'a Value {
    let controller_of = |object: &&'a Value| {
        let reference = meta::controller(object)?;
        workloads.iter().copied().find(|it| reference["uid"] == meta::uid(it))
    };
    // Owner references can form a cycle.
    std::iter::successors(Some(pod), controller_of).take(KINDS.len()).last().unwrap_or(pod)
}
