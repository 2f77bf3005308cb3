//! Filter plugins: the nodes on which a pod cannot run. A new filter is one function and one row of [`ALL`]. Pure.

use std::borrow::Cow;

use api::{scheduling::taint::tolerates, well_known::UNSCHEDULABLE_TAINT};
use k8s_openapi::api::core::v1::{NodeSelectorTerm, Taint};

use crate::{
    dra::allocate::AllocationError,
    inter_pod::Candidate,
    node_affinity::{selects, untolerated},
    node_info::{NodeFacts, NodeInfo},
    pod_info::PodInfo,
    reserved_ports,
};

/// Why a node is infeasible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The text for the pod's condition.
    pub message: Cow<'static, str>,
    /// The texts for further resources that are insufficient, too.
    pub further_messages: Vec<Cow<'static, str>>,
    pub requeue_on: RequeueOn,
    /// Whether the pod may go to no other node either.
    pub ends_cycle: bool,
}

/// What kind of cluster change could make a rejected node feasible, and so must happen before a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequeueOn {
    /// A node change. Removing pods does not help, so there is no preemption.
    NodeChange,
    /// A change to nodes or to the pods on them.
    NodeOrPodChange,
}

impl RequeueOn {
    fn reject(self, message: impl Into<Cow<'static, str>>) -> Rejection {
        Rejection { message: message.into(), further_messages: Vec::new(), requeue_on: self, ends_cycle: false }
    }

    fn reject_unless(self, passes: bool, message: &'static str) -> Result<(), Rejection> {
        if passes { Ok(()) } else { Err(self.reject(message)) }
    }
}

pub struct Filter {
    pub name: &'static str,
    pub check: fn(&PodInfo, &Candidate) -> Result<(), Rejection>,
}

/// In evaluation order. The first rejection is the node's reason, except that [`fits`] lists all insufficient
/// resources.
pub const ALL: &[Filter] = &[
    // First, because a pod whose node affinity names its node, such as a DaemonSet's, rules out all others.
    Filter { name: "NodeName", check: node_name },
    Filter { name: "NodeUnschedulable", check: unschedulable },
    Filter { name: "TaintToleration", check: taints },
    Filter { name: "NodeAffinity", check: affinity },
    Filter { name: "NodePorts", check: ports },
    Filter { name: "NodeResourcesFit", check: fits },
    Filter { name: "VolumeRestrictions", check: volume_restrictions },
    Filter { name: "NodeVolumeLimits", check: volume_limits },
    Filter { name: "VolumeBinding", check: volumes },
    Filter { name: "PodTopologySpread", check: spread },
    Filter { name: "InterPodAffinity", check: inter_pod_affinity },
    Filter { name: "NodeDeclaredFeatures", check: declared_features },
    // Last, because it can be the slowest.
    Filter { name: "DynamicResources", check: devices },
];

/// Runs the filters of the pod's profile, up to the first rejection.
pub fn check(pod: &PodInfo, candidate: &Candidate) -> Result<(), Rejection> {
    let disabled = &pod.profile().disabled_filters;
    ALL.iter().filter(|filter| !disabled.contains(filter.name)).try_for_each(|filter| (filter.check)(pod, candidate))
}

fn node_name(pod: &PodInfo, Candidate { facts, .. }: &Candidate) -> Result<(), Rejection> {
    let required =
        pod.node_affinity.as_ref().and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    let is_named = |term: &NodeSelectorTerm| {
        let mut names = term.match_fields.iter().flatten().filter(|field| field.operator == "In");
        names.all(|field| field.values.iter().flatten().any(|name| *name == facts.name))
    };
    let passes = required.is_none_or(|required| required.node_selector_terms.iter().any(is_named));
    RequeueOn::NodeChange.reject_unless(passes, "node(s) didn't satisfy plugin(s) [NodeAffinity]")
}

fn unschedulable(pod: &PodInfo, Candidate { facts, .. }: &Candidate) -> Result<(), Rejection> {
    let cordon = || Taint { key: UNSCHEDULABLE_TAINT.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    let passes = !facts.unschedulable || pod.tolerations.iter().any(|t| tolerates(t, &cordon()));
    RequeueOn::NodeChange.reject_unless(passes, "node(s) were unschedulable")
}

fn taints(pod: &PodInfo, Candidate { facts, .. }: &Candidate) -> Result<(), Rejection> {
    RequeueOn::NodeChange.reject_unless(untolerated(pod, facts).is_none(), "node(s) had untolerated taint(s)")
}

fn affinity(pod: &PodInfo, Candidate { facts, .. }: &Candidate) -> Result<(), Rejection> {
    RequeueOn::NodeChange.reject_unless(selects(pod, facts), "node(s) didn't match Pod's node affinity/selector")
}

fn ports(pod: &PodInfo, Candidate { node, facts, .. }: &Candidate) -> Result<(), Rejection> {
    if let Some(message) = reserved_ports::program_conflict(pod, &facts.program_ports) {
        return Err(RequeueOn::NodeChange.reject(message));
    }
    let has_conflict =
        pod.host_ports.iter().any(|requested| node.host_ports.iter().any(|used| used.conflicts(requested)));
    RequeueOn::NodeOrPodChange
        .reject_unless(!has_conflict, "node(s) didn't have free ports for the requested pod ports")
}

fn declared_features(pod: &PodInfo, Candidate { facts, .. }: &Candidate) -> Result<(), Rejection> {
    let passes = pod.required_features.iter().all(|required| facts.features.iter().any(|name| name == required));
    RequeueOn::NodeChange.reject_unless(passes, "node(s) didn't match Pod's required features")
}

fn devices(pod: &PodInfo, Candidate { facts, .. }: &Candidate) -> Result<(), Rejection> {
    let checked = pod.devices.as_ref().map_or(Ok(()), |claim_state| claim_state.check(facts));
    checked.map_err(|error| Rejection {
        ends_cycle: matches!(error, AllocationError::Selector(_)),
        ..RequeueOn::NodeOrPodChange.reject(error.to_string())
    })
}

fn volume_restrictions(_: &PodInfo, Candidate { inter_pod, .. }: &Candidate) -> Result<(), Rejection> {
    const IN_USE_MESSAGE: &str = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already \
        in-use by another pod";
    RequeueOn::NodeOrPodChange.reject_unless(!inter_pod.volume_in_use, IN_USE_MESSAGE)
}

fn volume_limits(pod: &PodInfo, Candidate { facts, .. }: &Candidate) -> Result<(), Rejection> {
    pod.volumes
        .as_ref()
        .map_or(Ok(()), |volumes| volumes.csi_constraints.check(&facts.name))
        .map_err(|message| RequeueOn::NodeOrPodChange.reject(message))
}

fn volumes(pod: &PodInfo, Candidate { facts, .. }: &Candidate) -> Result<(), Rejection> {
    pod.volumes
        .as_ref()
        .map_or(Ok(()), |volumes| volumes.check(facts))
        .map_err(|message| RequeueOn::NodeOrPodChange.reject(message))
}

fn fits(pod: &PodInfo, Candidate { node, facts, .. }: &Candidate) -> Result<(), Rejection> {
    // `RequeueOn::NodeChange` is the lesser and wins: if one request exceeds the node's allocatable, removing pods
    // cannot help.
    let merge = |mut first: Rejection, second: Rejection| {
        first.requeue_on = first.requeue_on.min(second.requeue_on);
        first.further_messages.push(second.message);
        first
    };
    insufficient_resources(pod, node, facts).reduce(merge).map_or(Ok(()), Err)
}

/// Returns whether the node has the requested resources, ignoring other filters.
pub fn has_capacity_for(pod: &PodInfo, node: &NodeInfo) -> bool {
    node.facts.as_ref().is_some_and(|facts| insufficient_resources(pod, node, facts).next().is_none())
}

fn insufficient_resources<'a>(
    pod: &'a PodInfo,
    node: &'a NodeInfo,
    facts: &'a NodeFacts,
) -> impl Iterator<Item = Rejection> + use<'a> {
    let resources = [&pod.requests, &node.requested, &facts.allocatable];
    // `None` if the request fits. Removing pods cannot help a request that exceeds the node's allocatable amount.
    let remedy_for = |[requested, used, allocatable]: [i64; 3]| {
        (requested > 0 && requested > allocatable.saturating_sub(used)).then_some(if requested > allocatable {
            RequeueOn::NodeChange
        } else {
            RequeueOn::NodeOrPodChange
        })
    };
    let basic = [
        ("Too many pods", [1, node.pod_count, facts.allocatable_pods]),
        ("Insufficient cpu", resources.map(|resources| resources.milli_cpu)),
        ("Insufficient memory", resources.map(|resources| resources.memory)),
        ("Insufficient ephemeral-storage", resources.map(|resources| resources.ephemeral_storage)),
    ];
    let basic = basic.into_iter().filter_map(move |(message, amounts)| Some(remedy_for(amounts)?.reject(message)));
    let is_from_dra =
        |name: &str| pod.devices.as_ref().is_some_and(|state| state.extended.provides(name, &facts.allocatable));
    basic.chain(pod.requests.extended.keys().filter(move |name| !is_from_dra(name)).filter_map(move |name| {
        let amounts = resources.map(|resources| resources.extended.get(name).copied().unwrap_or(0));
        Some(remedy_for(amounts)?.reject(format!("Insufficient {name}")))
    }))
}

fn spread(_: &PodInfo, Candidate { facts, inter_pod, .. }: &Candidate) -> Result<(), Rejection> {
    inter_pod.spread(facts).try_for_each(|within_skew| match within_skew {
        Some(within_skew) => RequeueOn::NodeOrPodChange
            .reject_unless(within_skew, "node(s) didn't match pod topology spread constraints"),
        None => Err(RequeueOn::NodeChange
            .reject("node(s) didn't match pod topology spread constraints (missing required label)")),
    })
}

fn inter_pod_affinity(_: &PodInfo, Candidate { facts, inter_pod, .. }: &Candidate) -> Result<(), Rejection> {
    RequeueOn::NodeOrPodChange
        .reject_unless(inter_pod.satisfies_affinity(facts), "node(s) didn't match pod affinity rules")?;
    RequeueOn::NodeOrPodChange
        .reject_unless(inter_pod.satisfies_anti_affinity(facts), "node(s) didn't match pod anti-affinity rules")?;
    RequeueOn::NodeOrPodChange.reject_unless(
        !inter_pod.violates_existing_anti_affinity(facts),
        "node(s) didn't satisfy existing pods anti-affinity rules",
    )
}
