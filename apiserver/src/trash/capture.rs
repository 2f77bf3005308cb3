//! Decides whether a deleted object is kept, and what it was deleted with. Pure.

use api::{
    cluster_api::trash::DeletedObject,
    json::{items, member, str_field},
    meta::{
        self,
        group_resource::{LEASES, NAMESPACES, PERSISTENT_VOLUMES},
    },
    validation::names,
};
use bytes::Bytes;
use codec::projection;
use kinds::catalog::{Catalog, core};
use serde_json::Value;

use super::record::{Deletion, Draft, Entry};
use crate::{
    history::capture::{classify, name},
    registry::change::{Change, WriteOp},
    replicated_log::record::Class,
    request::options::DryRun,
    storage::{self, encryption::PlainSnapshot, keys},
    trust::rotation::ROOT_CA_CONFIG_MAP,
};

/// By resource: the controllers that create its objects again, as `Kind.group`.
const RECREATED_BY: [(&str, &[&str]); 8] = [
    ("pods", &["ReplicaSet.apps", "StatefulSet.apps", "DaemonSet.apps", "Job.batch", "ReplicationController", "Node"]),
    ("replicasets.apps", &["Deployment.apps"]),
    ("controllerrevisions.apps", &["StatefulSet.apps", "DaemonSet.apps"]),
    ("jobs.batch", &["CronJob.batch", "HelmChart.helm.cattle.io"]),
    ("services", &["Gateway.gateway.networking.k8s.io"]),
    ("resourceclaims.resource.k8s.io", &["Pod"]),
    ("resourceslices.resource.k8s.io", &["Node"]),
    ("podcertificaterequests.certificates.k8s.io", &["Pod"]),
];
const HELM_RELEASE_ANNOTATION: &str = "meta.helm.sh/release-name";

pub struct Kept {
    /// Lacks the encrypted object.
    pub draft: Draft,
    pub retraction: Draft,
    pub uid: String,
    pub value: Bytes,
}

/// What the store has at a key.
pub struct Stored {
    pub uid: String,
    pub is_terminating: bool,
}

impl Stored {
    pub fn find(state: &PlainSnapshot<'_>, key: &[u8]) -> Option<Stored> {
        let kv = state.get(key).ok()??;
        Some(Stored {
            uid: serde_json::from_slice(projection::find(&kv.value, ["metadata", "uid"])?).ok()?,
            is_terminating: projection::find(&kv.value, ["metadata", "deletionTimestamp"]).is_some(),
        })
    }

    /// Whether the object with this UID exists, and its deletion has not begun.
    pub fn is_alive(state: &PlainSnapshot<'_>, key: &[u8], uid: &str) -> bool {
        Stored::find(state, key).is_some_and(|stored| stored.uid == uid && !stored.is_terminating)
    }
}

/// Whether the write begins the deletion of an object that no controller would create again.
pub fn begins_deletion(change: &Change<'_>) -> bool {
    matches!(change.write.op, WriteOp::Delete(_))
        && change.write.dry_run == DryRun::No
        && meta::deletion_timestamp(&change.old).is_none()
        && !change.kind.is_event()
        && !change.kind.is(LEASES)
        && !is_derived(keys::resource(&change.key), &change.old)
}

/// Describes a write that [`begins_deletion`]. Returns `None` if a built-in component is only tidying up.
pub fn capture(change: &Change<'_>, catalog: &Catalog, attempt: u64) -> Option<Kept> {
    let Change { kind, state, old: object, .. } = change;
    let current = change.current.as_ref()?;
    let namespace = Stored::find(state, &keys::object(core("namespaces"), "", meta::namespace(object)));
    let deleted_with = match &namespace {
        Some(namespace) if namespace.is_terminating => Some(namespace.uid.clone()),
        _ => deleted_definition(change, catalog).or_else(|| deleted_owner(change, catalog)),
    };
    let class = classify(change.write);
    if class == Class::Automatic && deleted_with.is_none() && !kind.is(PERSISTENT_VOLUMES) {
        return None;
    }
    let deleted_with = name(&deleted_with.or_else(|| deleted_claim(change)).unwrap_or_default());
    let uid = meta::uid(object).to_owned();
    let (api_version, value) = served_form(change, catalog, &current.value);
    let summary = DeletedObject {
        api_version,
        kind: kind.kind.to_string(),
        namespace: meta::namespace(object).to_owned(),
        namespace_uid: if kind.is(NAMESPACES) { uid.clone() } else { namespace.map(|it| it.uid).unwrap_or_default() },
        name: meta::name(object).to_owned(),
        uid: uid.clone(),
        user: name(&change.write.identity.user),
        deleted_with: deleted_with.clone(),
        helm_release: name(helm_release(object).unwrap_or_default()),
        ..DeletedObject::default()
    };
    let key = String::from_utf8_lossy(&change.key).into_owned();
    let deletion = Deletion { attempt, key, resource_version: current.mod_revision, store_bytes: 0, summary };
    let draft = |entry| Draft {
        entry,
        sealed: String::new(),
        revision: state.revision(),
        class,
        namespace: charged_namespace(change).to_owned(),
    };
    Some(Kept {
        draft: draft(Entry::Deletion(Box::new(deletion))),
        retraction: draft(Entry::Retraction { attempt, deleted_with }),
        uid,
        value,
    })
}

fn is_derived(resource: &str, object: &Value) -> bool {
    let controller = meta::controller(object);
    match resource {
        "endpoints" => meta::label(object, "endpoints.kubernetes.io/managed-by") == Some("endpoint-controller"),
        "endpointslices.discovery.k8s.io" => controller.is_some(),
        "ipaddresses.networking.k8s.io" => meta::label(object, "ipaddress.kubernetes.io/managed-by").is_some(),
        "configmaps" => meta::name(object) == ROOT_CA_CONFIG_MAP,
        "serviceaccounts" => is_unchanged_default_account(object),
        "persistentvolumeclaims" => controller.is_some_and(|owner| is_ephemeral_claim(meta::name(object), owner)),
        _ => {
            let row = RECREATED_BY.iter().find(|(known, _)| *known == resource);
            row.zip(controller).is_some_and(|((_, kinds), owner)| kinds.contains(&qualified_kind(owner).as_str()))
        }
    }
}

fn is_unchanged_default_account(account: &Value) -> bool {
    meta::name(account) == "default"
        && meta::labels(account).is_none()
        && meta::annotations(account).is_none()
        && items(account, "secrets").is_empty()
        && items(account, "imagePullSecrets").is_empty()
        && member(account, "automountServiceAccountToken").is_null()
}

/// An ephemeral volume's claim is named `POD-VOLUME`. A pod also owns the claim `TEMPLATE-POD` of a StatefulSet that is
/// scaled down with `whenScaled: Delete`.
fn is_ephemeral_claim(claim: &str, controller: &Value) -> bool {
    let pod = str_field(controller, "name");
    qualified_kind(controller) == "Pod" && claim.starts_with(&format!("{pod}-")) && !claim.ends_with(&format!("-{pod}"))
}

fn qualified_kind(reference: &Value) -> String {
    let kind = str_field(reference, "kind");
    match str_field(reference, "apiVersion").split_once('/') {
        Some((group, _)) => format!("{kind}.{group}"),
        None => kind.to_owned(),
    }
}

fn deleted_definition(change: &Change<'_>, catalog: &Catalog) -> Option<String> {
    change.kind.stored_as.as_ref()?;
    let definitions = catalog.by_plural("apiextensions.k8s.io", "v1", "customresourcedefinitions")?;
    let definition = Stored::find(change.state, &keys::object(definitions, "", &change.kind.resource()))?;
    definition.is_terminating.then_some(definition.uid)
}

/// The garbage collector removes an object once it has no live owner.
fn deleted_owner(change: &Change<'_>, catalog: &Catalog) -> Option<String> {
    let is_alive = |owner: &Value| {
        catalog.by_kind(str_field(owner, "apiVersion"), str_field(owner, "kind")).is_some_and(|kind| {
            let key = keys::object(kind, meta::namespace(&change.old), str_field(owner, "name"));
            Stored::is_alive(change.state, &key, str_field(owner, "uid"))
        })
    };
    let owners = meta::owner_references(&change.old);
    let owner = meta::controller(&change.old).or(owners.first())?;
    (!owners.iter().any(is_alive)).then(|| str_field(owner, "uid").to_owned())
}

/// The claim whose deletion has released a volume that is now reclaimed.
fn deleted_claim(change: &Change<'_>) -> Option<String> {
    let spec = member(&change.old, "spec");
    if !change.kind.is(PERSISTENT_VOLUMES) || str_field(spec, "persistentVolumeReclaimPolicy") != "Delete" {
        return None;
    }
    let claim = member(spec, "claimRef");
    let key = keys::object(core("persistentvolumeclaims"), str_field(claim, "namespace"), str_field(claim, "name"));
    let uid = str_field(claim, "uid");
    (!Stored::is_alive(change.state, &key, uid)).then(|| uid.to_owned())
}

/// Returns the stored object and its API version. If its CRD does not serve that version, so that nothing could create
/// it again, returns the request's form.
fn served_form(change: &Change<'_>, catalog: &Catalog, stored: &Bytes) -> (String, Bytes) {
    let Change { kind, old, .. } = change;
    if kind.stored_as.is_none() {
        return (kind.api_version(), stored.clone());
    }
    let version = projection::find(stored, ["apiVersion"]).and_then(|json| serde_json::from_slice(json).ok());
    let is_served = |version: &String| catalog.served().any(|it| it.kind == kind.kind && it.api_version() == *version);
    match version.filter(is_served) {
        Some(version) => (version, stored.clone()),
        None => (kind.api_version(), storage::codec::encode(old)),
    }
}

/// A Namespace and the volumes of its claims count toward its share of the log.
fn charged_namespace<'a>(change: &'a Change<'_>) -> &'a str {
    let object = &change.old;
    if change.kind.is(NAMESPACES) {
        return meta::name(object);
    }
    // Nothing has validated this reference.
    let of_claim = str_field(member(member(object, "spec"), "claimRef"), "namespace");
    if change.kind.is(PERSISTENT_VOLUMES) && names::dns1123_label(of_claim).is_empty() {
        return of_claim;
    }
    meta::namespace(object)
}

/// Helm labels the Secret or ConfigMap in which it records a release.
fn helm_release(object: &Value) -> Option<&str> {
    let recorded = meta::label(object, "name").filter(|_| meta::label(object, "owner") == Some("helm"));
    meta::annotation(object, HELM_RELEASE_ANNOTATION).or(recorded)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_a_built_in_controller_creates_again_is_derived() {
        for (resource, name, api_version, kind, expected) in [
            ("pods", "db-0", "apps/v1", "StatefulSet", true),
            ("pods", "db-0", "apps.kruise.io/v1", "StatefulSet", false),
            ("replicasets.apps", "web-1", "apps/v1", "Deployment", true),
            ("secrets", "password", "apps/v1", "Deployment", false),
            ("persistentvolumeclaims", "data-db-0", "apps/v1", "StatefulSet", false),
            ("persistentvolumeclaims", "data-db-0", "v1", "Pod", false),
            ("persistentvolumeclaims", "db-0-scratch", "v1", "Pod", true),
        ] {
            let owner = json!({"apiVersion": api_version, "kind": kind, "name": "db-0", "controller": true});
            let object = json!({"metadata": {"name": name, "ownerReferences": [owner]}});
            assert_eq!(is_derived(resource, &object), expected, "{resource} {name} of {kind}");
        }
        let account = |secrets: Value| json!({"metadata": {"name": "default"}, "imagePullSecrets": secrets});
        assert!(is_derived("serviceaccounts", &account(Value::Null)));
        assert!(!is_derived("serviceaccounts", &account(json!([{"name": "registry"}]))));
        assert!(!is_derived("endpoints", &json!({"metadata": {"name": "manual"}})));
    }
}
