//! Selects controllers by name, with the syntax of kube-controller-manager's `--controllers`. Pure.

use std::collections::BTreeSet;

/// Declares [`ControllerId`] and its names.
macro_rules! controllers {
    ($($id:ident: $short:literal, $long:literal;)*) => {
        /// A controller that can be enabled or disabled.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ControllerId { $($id),* }

        /// Each controller's short and long name. They are kube-controller-manager's, if it has the controller.
        const NAMES: &[(ControllerId, [&str; 2])] = &[$((ControllerId::$id, [$short, $long])),*];
    };
}

controllers! {
    AttachDetach: "attachdetach", "persistentvolume-attach-detach-controller";
    ClusterRoleAggregation: "clusterrole-aggregation", "clusterrole-aggregation-controller";
    CronJob: "cronjob", "cronjob-controller";
    DaemonSet: "daemonset", "daemonset-controller";
    Deployment: "deployment", "deployment-controller";
    DeviceTaint: "device-taint-eviction", "device-taint-eviction-controller";
    Disruption: "disruption", "disruption-controller";
    Endpoints: "endpoint", "endpoints-controller";
    EndpointSlice: "endpointslice", "endpointslice-controller";
    EndpointSliceMirroring: "endpointslicemirroring", "endpointslice-mirroring-controller";
    EphemeralVolume: "ephemeral-volume", "ephemeral-volume-controller";
    EventLimit: "event-limit", "event-limit-controller";
    FlowSchema: "flow-schema", "flow-schema-controller";
    ForeignSettings: "foreign-settings", "foreign-settings-controller";
    GarbageCollector: "garbagecollector", "garbage-collector-controller";
    Gateway: "gateway", "gateway-controller";
    Helm: "helm", "helm-controller";
    Hpa: "horizontalpodautoscaling", "horizontal-pod-autoscaler-controller";
    Ingress: "ingress", "ingress-controller";
    Job: "job", "job-controller";
    Namespace: "namespace", "namespace-controller";
    NetworkPolicy: "network-policy", "network-policy-controller";
    NodeIpam: "nodeipam", "node-ipam-controller";
    NodeLifecycle: "nodelifecycle", "node-lifecycle-controller";
    PersistentVolume: "persistentvolume-binder", "persistentvolume-binder-controller";
    PodGc: "podgc", "pod-garbage-collector-controller";
    ReplicaSet: "replicaset", "replicaset-controller";
    ReplicationController: "replicationcontroller", "replicationcontroller-controller";
    ResourceClaim: "resource-claim-controller", "resourceclaim-controller";
    ResourceQuota: "resourcequota", "resourcequota-controller";
    LoadBalancer: "service", "service-lb-controller";
    ServiceCidr: "service-cidr", "service-cidr-controller";
    ServiceAccount: "serviceaccount", "serviceaccount-controller";
    ServiceAccountToken: "serviceaccount-token", "serviceaccount-token-controller";
    StatefulSet: "statefulset", "statefulset-controller";
    StorageMigration: "storage-version-migrator", "storage-version-migrator-controller";
    TaintEviction: "taint-eviction", "taint-eviction-controller";
    AdmissionPolicy: "validatingadmissionpolicy-status", "validatingadmissionpolicy-status-controller";
    VacProtection: "volumeattributesclass-protection", "volumeattributesclass-protection-controller";
}

/// Controllers of kube-controller-manager that are a part of another one here, and that one's name.
const MERGED: &[([&str; 2], &str)] = &[
    (["pv-protection", "persistentvolume-protection-controller"], "persistentvolume-binder"),
    (["pvc-protection", "persistentvolumeclaim-protection-controller"], "persistentvolume-binder"),
    (["root-ca-cert-publisher", "root-ca-certificate-publisher-controller"], "serviceaccount"),
    (["ttl-after-finished", "ttl-after-finished-controller"], "job"),
];

#[derive(Debug, thiserror::Error)]
pub enum SelectionError {
    #[error("unknown controller {0:?}: use *, or any of {names}", names = short_names())]
    Unknown(String),
    #[error("{name} is a part of the {parent} controller and cannot be selected separately: use {parent}")]
    Merged { name: String, parent: &'static str },
    #[error("the list only disables controllers, so none would run: add * to keep the others, or give an empty list")]
    OnlyDisables,
}

/// The enabled controllers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection(BTreeSet<ControllerId>);

impl Selection {
    /// `name` enables a controller, `-name` disables it, and `*` enables all that are not named. The first item that
    /// names a controller decides.
    pub fn parse(items: &[impl AsRef<str>]) -> Result<Selection, SelectionError> {
        let (mut has_wildcard, mut named) = (false, Vec::new());
        for item in items {
            match item.as_ref().trim() {
                "" => {}
                "*" => has_wildcard = true,
                item => named.push((find(item.strip_prefix('-').unwrap_or(item))?, !item.starts_with('-'))),
            }
        }
        let is_enabled = |id: &ControllerId| {
            named.iter().find(|(named_id, _)| named_id == id).map_or(has_wildcard, |(_, is_enabled)| *is_enabled)
        };
        let enabled: BTreeSet<_> = NAMES.iter().map(|(id, _)| *id).filter(is_enabled).collect();
        if enabled.is_empty() && !named.is_empty() { Err(SelectionError::OnlyDisables) } else { Ok(Selection(enabled)) }
    }

    pub fn contains(&self, id: ControllerId) -> bool {
        self.0.contains(&id)
    }
}

fn find(name: &str) -> Result<ControllerId, SelectionError> {
    if let Some((_, parent)) = MERGED.iter().find(|(names, _)| names.contains(&name)) {
        return Err(SelectionError::Merged { name: name.to_owned(), parent });
    }
    let row = NAMES.iter().find(|(_, names)| names.contains(&name));
    row.map(|(id, _)| *id).ok_or_else(|| SelectionError::Unknown(name.to_owned()))
}

fn short_names() -> String {
    NAMES.iter().map(|(_, [short, _])| *short).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Result<Selection, SelectionError> {
        Selection::parse(&list.split(',').collect::<Vec<_>>())
    }

    #[test]
    fn selects_like_kube_controller_manager() {
        let all = NAMES.len();
        for (list, count, has_collector) in [
            ("", 0, false),
            ("*", all, true),
            ("garbagecollector", 1, true),
            ("garbage-collector-controller, namespace", 2, true),
            ("*,-garbagecollector", all - 1, false),
            ("-garbage-collector-controller,garbagecollector,*", all - 1, false),
        ] {
            let selection = parse(list).expect(list);
            let found = (selection.0.len(), selection.contains(ControllerId::GarbageCollector));
            assert_eq!(found, (count, has_collector), "{list}");
        }
    }

    #[test]
    fn errors_say_what_to_use() {
        for (list, hint) in [("*,-gc", "garbagecollector, "), ("ttl-after-finished", "use job"), ("-helm", "add *")] {
            let error = parse(list).expect_err(list).to_string();
            assert!(error.contains(hint), "{list}: {error}");
        }
    }
}
