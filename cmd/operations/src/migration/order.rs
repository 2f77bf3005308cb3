//! The order in which objects are created. Pure.

use serde_json::Value;

use super::object::{CRD, GroupKind, RBAC, group_kind};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Definitions,
    Namespaces,
    /// Classes and volumes.
    Cluster,
    /// Before Secrets, because a token Secret without its ServiceAccount is deleted.
    Accounts,
    /// Everything that must be in effect when the first pod starts.
    Config,
    /// Before StatefulSets, which would create them from their templates.
    Claims,
    /// Before pods, which get their addresses as environment variables.
    Services,
    Workloads,
    Custom,
    /// A quota can be lower than the usage that it was added to.
    Limits,
    /// Webhooks and APIServices fail requests until their pods run, and a policy can reject objects that predate it.
    Admission,
}

impl Stage {
    /// Whether its objects can be large or countless. No decision about another object depends on their content.
    pub fn is_bulk(self) -> bool {
        matches!(self, Stage::Config | Stage::Custom)
    }
}

pub fn stage(object: &Value) -> Stage {
    stage_of(group_kind(object))
}

pub fn stage_of(kind: GroupKind<'_>) -> Stage {
    match kind {
        CRD => Stage::Definitions,
        ("", "Namespace") => Stage::Namespaces,
        ("storage.k8s.io" | "node.k8s.io", _)
        | ("scheduling.k8s.io", "PriorityClass")
        | ("networking.k8s.io", "IngressClass")
        | ("", "PersistentVolume") => Stage::Cluster,
        ("", "ServiceAccount") | (RBAC, _) => Stage::Accounts,
        ("", "ConfigMap" | "Secret" | "LimitRange")
        | ("networking.k8s.io", "NetworkPolicy")
        | ("helm.cattle.io", "HelmChartConfig") => Stage::Config,
        ("", "PersistentVolumeClaim") | ("resource.k8s.io", _) => Stage::Claims,
        ("", "Service" | "Endpoints") | ("discovery.k8s.io", _) => Stage::Services,
        ("", "ResourceQuota") => Stage::Limits,
        ("" | "apps" | "batch" | "autoscaling" | "policy" | "networking.k8s.io", _) => Stage::Workloads,
        ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => Stage::Admission,
        _ => Stage::Custom,
    }
}
