//! A pod as the scheduler sees it. Pure.

use std::{fmt, sync::Arc};

use api::{
    meta::selector,
    pod::is_sidecar,
    scheduling::{declared_features, extended_resources::claim_name, host_port::HostPort},
};
use client::{Key, object};
use k8s_openapi::api::core::v1::{NodeAffinity, Toleration};
use shared::{
    resources::Resources,
    views::pod::{Compute, Pod, PodSpec},
};

use crate::{
    dra::{self, Claimant, PodClaim},
    pod_constraints::{AffinityTerm, Namespaces, PodConstraints, SpreadConstraint},
    profile::{self, Profile},
    volume_binding::PodVolumes,
};

/// The pod properties that matter for scheduling it, or other pods next to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodInfo {
    pub key: Key,
    pub uid: String,
    pub generation: Option<i64>,
    /// The Pod object, for its labels, images and ephemeral volumes.
    pub object: CachedPod,
    /// The profile of a pending pod. `None` means the default.
    pub profile: Option<Arc<Profile>>,
    pub priority: i32,
    /// Whether it may preempt other pods.
    pub preempts: bool,
    pub requests: Resources,
    /// Its requests with non-zero defaults, for scoring.
    pub non_zero_requests: Compute,
    pub node_selector: Vec<(String, String)>,
    pub node_affinity: Option<NodeAffinity>,
    pub tolerations: Arc<[Toleration]>,
    pub host_ports: Vec<HostPort>,
    /// Whether its host ports must not be those of a node's programs. Set only during a scheduling cycle.
    pub avoids_program_ports: bool,
    /// The features that its node must declare.
    pub required_features: &'static [&'static str],
    /// Its ResourceClaims.
    pub device_claims: Vec<PodClaim>,
    /// The state of its ResourceClaims during a scheduling cycle. `None` if it has none.
    pub devices: Option<Arc<dra::ClaimState>>,
    /// The names of its PersistentVolumeClaims.
    pub volume_claims: Vec<String>,
    /// The state of its PersistentVolumeClaims during a scheduling cycle. `None` if it has none.
    pub volumes: Option<Arc<PodVolumes>>,
    /// Its inter-pod constraints, if any.
    pub constraints: Option<Arc<PodConstraints>>,
    /// Whether it is terminating. It holds its resources until it is gone.
    pub terminating: bool,
    /// The UID of its controller. Pods with the same owner are spread over the nodes.
    pub owner: Option<String>,
    /// Its assigned or nominated node.
    pub node: Option<String>,
}

/// A reference to the cached Pod. Copies of its labels, images and ephemeral volumes would cost memory for every pod,
/// and few are ever read. Equality compares only the labels, so that a status update does not count as a change.
#[derive(Clone, Default)]
pub struct CachedPod(Option<Arc<Pod>>);

impl CachedPod {
    pub fn get(&self) -> Option<&Pod> {
        self.0.as_deref()
    }

    pub fn labels(&self) -> Option<&selector::Labels> {
        self.0.as_ref()?.metadata.labels.as_ref()
    }
}

impl PartialEq for CachedPod {
    fn eq(&self, other: &CachedPod) -> bool {
        self.labels() == other.labels()
    }
}

impl fmt::Debug for CachedPod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.labels().fmt(f)
    }
}

impl PodInfo {
    pub fn new(pod: &Arc<Pod>) -> PodInfo {
        let cached_pod = CachedPod(Some(Arc::clone(pod)));
        let pod = &**pod;
        let spec = pod.spec.as_ref();
        PodInfo {
            key: Key::of(pod),
            uid: object::uid(pod).to_owned(),
            generation: pod.metadata.generation,
            object: cached_pod,
            profile: None,
            priority: spec.and_then(|s| s.priority).unwrap_or(0),
            preempts: spec.and_then(|s| s.preemption_policy.as_deref()) != Some("Never"),
            requests: Resources::of_pod(pod),
            non_zero_requests: Resources::non_zero_requests(pod),
            node_selector: spec.and_then(|s| s.node_selector.clone()).unwrap_or_default().into_iter().collect(),
            node_affinity: spec.and_then(node_affinity),
            tolerations: spec.and_then(|s| s.tolerations.clone()).unwrap_or_default(),
            host_ports: spec.map(host_ports).unwrap_or_default(),
            avoids_program_ports: false,
            required_features: spec.map(required_features).unwrap_or_default(),
            device_claims: dra::pod_claims(pod),
            devices: None,
            volume_claims: pod.claims().collect(),
            volumes: None,
            constraints: PodConstraints::of(pod),
            terminating: object::is_deleting(pod),
            owner: object::controller(pod).map(|o| o.uid.clone()),
            node: spec.and_then(|s| s.node_name.clone()).filter(|n| !n.is_empty()),
        }
    }

    pub fn profile(&self) -> &Profile {
        self.profile.as_deref().unwrap_or(Profile::built_in())
    }

    pub fn uses_host_network(&self) -> bool {
        self.object.0.as_ref().and_then(|pod| pod.spec.as_ref()?.host_network) == Some(true)
    }

    pub fn as_claimant(&self) -> Claimant<'_> {
        Claimant { key: &self.key, uid: &self.uid, claims: &self.device_claims }
    }

    /// Returns whether the named claim belongs to one of this pod's ephemeral volumes.
    pub fn has_ephemeral_claim(&self, name: &str) -> bool {
        self.object.0.as_ref().is_some_and(|pod| pod.ephemeral_claims().any(|pod_claim| pod_claim == name))
    }

    /// The images of its regular and init containers, with `:latest` added where there is no tag or digest.
    pub fn images(&self) -> impl Iterator<Item = String> {
        let spec = self.object.0.iter().filter_map(|pod| pod.spec.as_ref());
        let containers = spec.flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        containers.map(|container| {
            let image = container.image.as_deref().unwrap_or_default();
            let has_tag = image.rsplit('/').next().is_some_and(|name| name.contains(':'));
            if has_tag { image.to_owned() } else { format!("{image}:latest") }
        })
    }

    /// Returns whether it has volume or resource claims.
    pub fn has_claims(&self) -> bool {
        !(self.volume_claims.is_empty() && self.device_claims.is_empty())
    }

    /// Returns whether it uses this PersistentVolumeClaim.
    pub fn has_claim(&self, namespace: &str, name: &str) -> bool {
        self.key.namespace == namespace && self.volume_claims.iter().any(|claim| claim == name)
    }

    /// Returns whether it has ResourceClaims or extended resources.
    pub fn may_need_dra(&self) -> bool {
        !self.device_claims.is_empty() || self.requests.extended.keys().any(|name| name.contains('/'))
    }

    /// Returns whether it uses this ResourceClaim.
    pub fn has_device_claim(&self, claim: &Key) -> bool {
        let has_name = |pod_claim: &PodClaim| pod_claim.name.as_ref() == Some(&claim.name);
        self.key.namespace == claim.namespace
            && self.may_need_dra()
            && (self.device_claims.iter().any(has_name) || claim.name == claim_name(&self.key.name, &self.uid))
    }

    /// Returns whether an affinity term matches this pod.
    pub fn matches_term(&self, term: &AffinityTerm, namespaces: &Namespaces) -> bool {
        term.selects(&self.key.namespace, self.object.labels(), namespaces)
    }

    /// Returns whether `terms` is non-empty and all of them match this pod.
    pub fn matches_all_terms(&self, terms: &[AffinityTerm], namespaces: &Namespaces) -> bool {
        !terms.is_empty() && terms.iter().all(|term| self.matches_term(term, namespaces))
    }

    /// Returns whether this pod counts for a spread constraint in `namespace`. Terminating pods do not.
    pub fn is_counted(&self, rule: &SpreadConstraint, namespace: &str) -> bool {
        !self.terminating && self.key.namespace == namespace && rule.pod_selector.matches(self.object.labels())
    }

    /// Returns whether scheduling `other` may make this pod schedulable.
    pub fn is_helped_by(&self, other: &PodInfo, namespaces: &Namespaces) -> bool {
        self.constraints.as_ref().is_some_and(|constraints| {
            constraints.affinity.iter().any(|term| other.matches_term(term, namespaces))
                || constraints.spread.iter().any(|rule| other.is_counted(rule, &self.key.namespace))
        })
    }
}

/// Returns the pod's `schedulerName`.
pub fn scheduler_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref()).unwrap_or(profile::DEFAULT_SCHEDULER_NAME)
}

/// Returns whether the pod needs scheduling now.
pub fn needs_scheduling(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let unbound = spec.node_name.as_deref().unwrap_or_default().is_empty();
    let gated = spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty());
    unbound && !gated && !object::is_deleting(pod) && !pod.is_terminal()
}

fn node_affinity(spec: &PodSpec) -> Option<NodeAffinity> {
    spec.affinity.as_ref()?.node_affinity.clone()
}

/// Includes the ports of sidecar containers.
fn host_ports(spec: &PodSpec) -> Vec<HostPort> {
    let sidecars = spec.init_containers.iter().flatten().filter(|c| is_sidecar(c.restart_policy.as_deref()));
    let ports = spec.containers.iter().chain(sidecars).flat_map(|c| c.ports.iter().flatten());
    ports.filter_map(HostPort::from_container_port).collect()
}

fn required_features(spec: &PodSpec) -> &'static [&'static str] {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut rules = containers.flat_map(|container| container.restart_policy_rules.as_deref().unwrap_or_default());
    if rules.any(|rule| rule.action == "RestartAllContainers") {
        &[declared_features::RESTART_ALL_CONTAINERS]
    } else {
        &[]
    }
}
