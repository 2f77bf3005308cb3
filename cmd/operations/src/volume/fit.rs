//! Finds the nodes that can run a group's pods, with the scheduler's filters. Pure.

use std::sync::Arc;

use api::{conditions, meta, util::hollow::HOLLOW_AGENT_LABEL};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use reporting::{Context, Result, bail, ensure};
use scheduler::{
    csi_nodes::CsiConstraints,
    filter,
    inter_pod::{Candidate, InterPodState},
    node_info::NodeFacts,
    pod_info::PodInfo,
    snapshot::Snapshot,
    volume_binding::{ClaimBinding, PodVolumes},
};
use serde::Deserialize;
use serde_json::Value;
use shared::views::pod::Pod;

use super::state::{ClusterState, Group, claim_names};

/// Keeps the error readable in a large cluster.
const MAX_REASONS: usize = 5;

impl ClusterState {
    /// Returns `to`, or else all other nodes that fit, the least allocated first. Fails if there is none.
    pub fn fitting_nodes(&self, group: &Group, to: Option<&str>) -> Result<Vec<String>> {
        let mut snapshot = self.snapshot_without(group);
        let mut pods = self.replacements(group)?;
        if let Some(name) = to {
            let node = self.node(name).with_context(|| format!("--to: there is no node {name}"))?;
            // The node may have been drained, and a later pod is unlikely to tolerate that.
            ensure!(
                !pods.is_empty() || !is_cordoned(node),
                "{group} cannot move to node {name}, which is cordoned: run `kubectl uncordon {name}` first"
            );
            check_node(&mut snapshot, &pods, node).with_context(|| format!("{group} does not fit on node {name}"))?;
            return Ok(vec![name.to_owned()]);
        }
        if pods.is_empty() {
            // A later pod is unlikely to tolerate a cordon or a taint.
            pods.push(PodInfo::default());
        }
        let mut fitting = Vec::new();
        let mut reasons = Vec::new();
        for node in self.nodes.iter().filter(|node| meta::name(node) != group.node) {
            match check_node(&mut snapshot, &pods, node) {
                Ok(()) => fitting.push(meta::name(node).to_owned()),
                Err(error) => reasons.push(format!("node {}: {error:#}", meta::name(node))),
            }
        }
        if fitting.is_empty() {
            ensure!(!reasons.is_empty(), "there is no other node for {group}");
            reasons.truncate(MAX_REASONS);
            bail!("{group} does not fit on {}", reasons.join("; "));
        }
        fitting.sort_by_cached_key(|name| {
            let node = &snapshot.slots()[snapshot.slot_of(name)?];
            let allocatable = node.facts.as_ref()?.allocatable.memory.max(1);
            Some((node.requested.memory.saturating_mul(100) / allocatable, node.pod_count))
        });
        Ok(fitting)
    }

    /// Counts a group's pods on a node, for the groups that are placed after it.
    pub fn assume(&mut self, group: &Group, node: &str) {
        for pod in self.pods.iter_mut().filter(|pod| group.is_used_by(pod)) {
            pod["spec"]["nodeName"] = node.into();
        }
    }

    /// Like the scheduler, skips what it cannot decode.
    fn snapshot_without(&self, group: &Group) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for namespace in &self.namespaces {
            let labels = serde_json::from_value(namespace["metadata"]["labels"].clone()).unwrap_or_default();
            snapshot.set_namespace(meta::name(namespace), Some(labels));
        }
        for node in self.nodes.iter().filter_map(|node| Node::deserialize(node).ok()) {
            snapshot.set_node(NodeFacts::observed(&node));
        }
        let others = self.pods.iter().filter(|pod| !group.is_used_by(pod)).filter_map(|pod| Pod::deserialize(pod).ok());
        for pod in others.filter(|pod| !pod.is_terminal()) {
            let info = PodInfo::new(&Arc::new(pod));
            if info.node.is_some() {
                snapshot.set_pod(info);
            }
        }
        snapshot
    }

    /// The pods that will need the target, with their volumes that do not move.
    fn replacements(&self, group: &Group) -> Result<Vec<PodInfo>> {
        let mut pods = Vec::new();
        for pod in &group.pods {
            let mut claims = Vec::new();
            let others = claim_names(pod).filter(|name| !group.has_claim(name));
            for volume in others.filter_map(|name| self.bound_volume(&group.namespace, name)) {
                claims.push(ClaimBinding::Bound(Arc::new(PersistentVolume::deserialize(volume)?)));
            }
            let volumes =
                PodVolumes { claims, exclusive_claims: Vec::new(), csi_constraints: CsiConstraints::default() };
            let pod = Arc::new(Pod::deserialize(pod)?);
            let mut info = PodInfo { volumes: Some(Arc::new(volumes)), ..PodInfo::new(&pod) };
            // The devices of DRA drivers are not checked.
            let claims = pod.status.iter().flat_map(|status| &status.extended_resource_claim_status);
            for mapping in claims.flat_map(|claim| &claim.request_mappings) {
                info.requests.extended.remove(&mapping.resource_name);
            }
            pods.push(info);
        }
        // A terminating or pending pod counts only if it is not the predecessor or the successor of another.
        let rank = |pod: &PodInfo| (pod.terminating, pod.node.is_none());
        let is_superseded =
            |pod: &PodInfo| pods.iter().any(|other| other.owner == pod.owner && rank(other) < rank(pod));
        Ok(pods.iter().filter(|pod| !is_superseded(pod)).cloned().collect())
    }
}

pub fn is_cordoned(node: &Value) -> bool {
    node["spec"]["unschedulable"] == true
}

/// Checks that the pods fit on a node together. Leaves the snapshot as it was.
fn check_node(snapshot: &mut Snapshot, pods: &[PodInfo], node: &Value) -> Result<()> {
    ensure!(conditions::is_ready(node), "the node is not Ready");
    ensure!(meta::label(node, HOLLOW_AGENT_LABEL).is_none(), "a hollow node has no volumes");
    let result = pods.iter().try_for_each(|pod| place(snapshot, pod, meta::name(node)));
    for pod in pods {
        snapshot.remove_pod(&pod.key);
    }
    result
}

fn place(snapshot: &mut Snapshot, pod: &PodInfo, name: &str) -> Result<()> {
    let slot = snapshot.slot_of(name).context("the Node cannot be decoded")?;
    let node = &snapshot.slots()[slot];
    let facts = node.facts.as_ref().context("the Node cannot be decoded")?;
    let verdict =
        filter::check(pod, &Candidate { slot, node, facts, inter_pod: &InterPodState::for_pod(pod, snapshot) });
    if let Err(rejection) = verdict {
        match pod.key.name.as_str() {
            "" => bail!("{}", rejection.message),
            pod_name => bail!("pod {pod_name}: {}", rejection.message),
        }
    }
    snapshot.set_pod(PodInfo { node: Some(name.to_owned()), terminating: false, ..pod.clone() });
    Ok(())
}
