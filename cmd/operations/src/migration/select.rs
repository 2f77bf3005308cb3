//! Decides which objects of a cluster are copied. Pure.

use std::{collections::BTreeSet, fmt};

use api::{
    json::{entries, items, str_field},
    meta, pod,
    well_known::{HELM_CHART_LABEL, MIRROR_POD_ANNOTATION, PROVISIONED_BY_ANNOTATION},
};
use serde_json::Value;

use super::{
    clean,
    distribution::{Distribution, K3S_OWNER_KIND},
    object::{CRD, GroupKind, ObjectId, group_kind},
    order,
    volumes::workloads::READER_LABEL,
};

const FINISHED_JOB_CONDITIONS: [&str; 4] = ["Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"];

#[derive(Default)]
pub struct Selection {
    /// In dependency order.
    pub kept: Vec<Value>,
    pub skipped: Vec<(ObjectId, Reason)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Distribution(&'static str),
    ClusterState,
    Generated,
    Finished,
    Terminating,
    Storage,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Distribution(owner) => write!(f, "part of {owner}"),
            Reason::ClusterState => f.write_str("state of the source cluster"),
            Reason::Generated => f.write_str("created by a controller"),
            Reason::Finished => f.write_str("finished"),
            Reason::Terminating => f.write_str("being deleted"),
            Reason::Storage => f.write_str("storage that the source cluster manages"),
        }
    }
}

pub fn select(objects: Vec<Value>) -> Selection {
    select_without(objects, |_| true)
}

/// Selects among the objects of a minik8s cluster. There, the user has installed what other distributions package.
pub fn select_with_add_ons(objects: Vec<Value>) -> Selection {
    select_without(objects, is_built_in)
}

fn is_built_in(owner: &str) -> bool {
    ["Kubernetes", "minik8s"].contains(&owner)
}

fn select_without(objects: Vec<Value>, is_packaged: fn(&str) -> bool) -> Selection {
    let context = Context::of(&objects);
    let mut selection = Selection::default();
    for object in objects {
        match context.skip_reason(&object, is_packaged) {
            Some(reason) => selection.skipped.push((ObjectId::of(&object), reason)),
            None => selection.kept.push(object),
        }
    }
    selection.kept.sort_by_cached_key(|object| (order::stage(object), ObjectId::of(object)));
    selection
}

/// Whether all objects of a kind describe only the cluster that they are in.
pub fn is_cluster_state(kind: GroupKind<'_>) -> bool {
    matches!(
        kind,
        ("", "Event" | "Node")
            | ("events.k8s.io" | "coordination.k8s.io" | "internal.apiserver.k8s.io" | "storagemigration.k8s.io", _)
            | ("apps", "ControllerRevision")
            | ("certificates.k8s.io", "CertificateSigningRequest" | "PodCertificateRequest")
            | ("networking.k8s.io", "IPAddress" | "ServiceCIDR")
            | ("resource.k8s.io", "ResourceSlice")
            | ("storage.k8s.io", "CSINode" | "CSIStorageCapacity" | "VolumeAttachment")
    )
}

/// Whether this is a system namespace or a default ServiceAccount, exactly as every cluster creates it.
pub fn is_unmodified_default(object: &Value) -> bool {
    let is_default = match group_kind(object) {
        ("", "Namespace") => kinds::catalog::core("namespaces").protected_names.contains(&meta::name(object)),
        ("", "ServiceAccount") => meta::name(object) == "default",
        _ => false,
    };
    if !is_default {
        return false;
    }
    let mut object = object.clone();
    clean::clean(&mut object);
    ["/metadata/labels", "/metadata/annotations", "/secrets", "/imagePullSecrets", "/automountServiceAccountToken"]
        .iter()
        .all(|pointer| object.pointer(pointer).is_none())
}

/// What the decision about one object needs to know of the others: of their Namespaces, Services, workloads and RBAC.
pub struct Context {
    distribution: Distribution,
    terminating_namespaces: BTreeSet<String>,
    /// The Endpoints of Services with a selector, and the token Secrets that Kubernetes created before 1.24.
    generated: BTreeSet<ObjectId>,
}

impl Context {
    pub fn of(objects: &[Value]) -> Context {
        let (mut terminating_namespaces, mut generated) = (BTreeSet::new(), BTreeSet::new());
        for object in objects {
            let (namespace, name) = (meta::namespace(object), meta::name(object));
            match group_kind(object) {
                ("", "Namespace") if meta::deletion_timestamp(object).is_some() => {
                    terminating_namespaces.insert(name.to_owned());
                }
                ("", "Service") if entries(&object["spec"], "selector").next().is_some() => {
                    generated.insert(ObjectId::new(("", "Endpoints"), namespace, name));
                }
                ("", "ServiceAccount") => {
                    let tokens = items(object, "secrets").iter().filter(|it| clean::is_generated_token(name, it));
                    generated.extend(tokens.map(|it| ObjectId::new(("", "Secret"), namespace, str_field(it, "name"))));
                }
                _ => {}
            }
        }
        Context { distribution: Distribution::of(objects), terminating_namespaces, generated }
    }

    /// Decides as [`select_with_add_ons`] does.
    pub fn skip_reason_with_add_ons(&self, object: &Value) -> Option<Reason> {
        self.skip_reason(object, is_built_in)
    }

    fn skip_reason(&self, object: &Value, is_packaged: fn(&str) -> bool) -> Option<Reason> {
        if is_cluster_state(group_kind(object)) {
            Some(Reason::ClusterState)
        } else if let Some(owner) = self.distribution.owner(object).filter(|owner| is_packaged(owner)) {
            Some(Reason::Distribution(owner))
        } else if meta::deletion_timestamp(object).is_some()
            || self.terminating_namespaces.contains(meta::namespace(object))
        {
            Some(Reason::Terminating)
        } else if is_generated(object) || self.generated.contains(&ObjectId::of(object)) {
            Some(Reason::Generated)
        } else if is_finished(object) {
            Some(Reason::Finished)
        } else {
            is_managed_storage(object).then_some(Reason::Storage)
        }
    }
}

fn is_generated(object: &Value) -> bool {
    // A controller could not create these again with the same content, such as a password or the user's objects.
    let holds_state = matches!(group_kind(object), ("", "Secret" | "PersistentVolumeClaim" | "Namespace") | CRD);
    (meta::controller(object).is_some() && !holds_state)
        || meta::owner_references(object).iter().any(|owner| matches!(group_kind(owner), ("", "Pod" | "Node")))
        || meta::annotation(object, MIRROR_POD_ANNOTATION).is_some()
        || meta::annotation(object, K3S_OWNER_KIND) == Some("helm.cattle.io/v1, Kind=HelmChart")
        || meta::label(object, HELM_CHART_LABEL).is_some()
        || meta::label(object, READER_LABEL).is_some()
        || is_unmodified_default(object)
}

pub(super) fn is_finished(object: &Value) -> bool {
    match group_kind(object) {
        ("", "Pod") => pod::is_terminal_phase(pod::phase(object)),
        ("batch", "Job") => items(&object["status"], "conditions")
            .iter()
            .any(|it| it["status"] == "True" && FINISHED_JOB_CONDITIONS.contains(&str_field(it, "type"))),
        _ => false,
    }
}

/// With a copy of such an object, either cluster could delete the data that the other one uses.
fn is_managed_storage(object: &Value) -> bool {
    match group_kind(object) {
        ("", "PersistentVolume") => {
            meta::annotation(object, PROVISIONED_BY_ANNOTATION).is_some()
                || matches!(str_field(&object["status"], "phase"), "Released" | "Failed")
        }
        kind => matches!(kind, ("snapshot.storage.k8s.io", "VolumeSnapshot" | "VolumeSnapshotContent")),
    }
}
