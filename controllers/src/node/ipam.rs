//! Node IPAM: allocates each node a pod CIDR, a /24 for IPv4 and a /64 for IPv6. A CIDR stays reserved while pods have
//! addresses in it, so a running node whose object is deleted gets the same one again.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};
use client::object;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use shared::views::pod::Pod;

use crate::framework::{
    plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, reference},
    pod_util,
};

/// Returns the prefix length of a node's CIDR. A cluster CIDR smaller than a /24 or /64 goes whole to one node.
fn node_prefix(cluster: Cidr) -> u8 {
    cluster.prefix().max(cluster.family().node_prefix_len())
}

/// Returns the CIDRs allocated to these nodes.
pub fn allocated_cidrs<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> BTreeSet<Cidr> {
    let spec = nodes.into_iter().filter_map(|n| n.spec.as_ref());
    let allocated = spec.flat_map(|s| s.pod_cidr.iter().chain(s.pod_cidrs.iter().flatten()));
    allocated.filter_map(|allocated| allocated.parse().ok()).collect()
}

/// Returns the CIDRs in which unfinished pods have addresses, by node name.
pub fn cidrs_in_use<'a>(
    pods: impl IntoIterator<Item = &'a Pod>,
    cluster: Dual<Cidr>,
) -> BTreeMap<String, BTreeSet<Cidr>> {
    let mut cidrs_by_node = BTreeMap::<String, BTreeSet<Cidr>>::new();
    for pod in pods.into_iter().filter(|pod| !pod_util::is_finished(pod)) {
        // `hostNetwork` pods need no special case: `node_cidr_of` ignores addresses outside the cluster CIDR.
        let status = pod.status.iter();
        let ips = status.flat_map(|s| s.pod_ip.iter().chain(s.pod_ips.iter().flatten().map(|ip| &ip.ip)));
        for node_cidr in ips.filter_map(|ip| node_cidr_of(ip.parse().ok()?, cluster)) {
            cidrs_by_node.entry(pod_util::node(pod).to_owned()).or_default().insert(node_cidr);
        }
    }
    cidrs_by_node
}

/// Returns the node-sized CIDR that contains a pod address.
fn node_cidr_of(ip: IpAddr, cluster: Dual<Cidr>) -> Option<Cidr> {
    let cluster = cluster.get(Family::of(ip))?;
    Cidr::containing(ip, node_prefix(cluster)).filter(|node_cidr| node_cidr.overlaps(cluster))
}

/// The existing allocations.
pub struct CidrUsage {
    pub cluster: Dual<Cidr>,
    /// Unavailable CIDRs: those of other nodes, and those used by pods whose node is deleted or has no CIDR.
    pub taken: BTreeSet<Cidr>,
    /// The CIDRs of this node's existing pods, from an earlier registration.
    pub previous: BTreeSet<Cidr>,
}

impl CidrUsage {
    pub fn of<'a>(
        node: &Node,
        nodes: impl IntoIterator<Item = &'a Node> + Clone,
        pods: impl IntoIterator<Item = &'a Pod>,
        cluster: Dual<Cidr>,
    ) -> CidrUsage {
        let mut taken = allocated_cidrs(nodes.clone());
        let has_cidr = |n: &&Node| n.spec.as_ref().is_some_and(|s| s.pod_cidr.is_some());
        let allocated_nodes: BTreeSet<&str> = nodes.into_iter().filter(has_cidr).map(object::name).collect();
        let mut cidrs_in_use = cidrs_in_use(pods, cluster);
        let previous = cidrs_in_use.remove(object::name(node)).unwrap_or_default();
        let orphaned = cidrs_in_use.into_iter().filter(|(name, _)| !allocated_nodes.contains(&name[..]));
        taken.extend(orphaned.flat_map(|(_, cidrs)| cidrs));
        CidrUsage { cluster, taken, previous }
    }
}

pub fn plan(node: &Node, usage: &CidrUsage) -> Plan {
    let has_cidr = node.spec.as_ref().and_then(|s| s.pod_cidr.as_deref()).is_some_and(|c| !c.is_empty());
    if has_cidr || object::is_deleting(node) {
        return Plan::nothing();
    }
    let is_free = |candidate: &Cidr| !usage.taken.iter().any(|taken| taken.overlaps(*candidate));
    let previous_cidr = |cluster: Cidr| {
        usage.previous.iter().copied().find(|previous_cidr| previous_cidr.overlaps(cluster) && is_free(previous_cidr))
    };
    let node_cidr = |cluster| previous_cidr(cluster).or_else(|| first_free(cluster, &usage.taken)).ok_or(cluster);
    let allocated: Result<Vec<Cidr>, Cidr> = usage.cluster.iter().map(node_cidr).collect();
    let allocated: Vec<String> = match allocated {
        Ok(allocated) => allocated.iter().map(Cidr::to_string).collect(),
        Err(full) => return report_exhausted(node, full),
    };
    let patch = json!({
        "metadata": { "resourceVersion": node.metadata.resource_version },
        "spec": { "podCIDR": allocated[0], "podCIDRs": allocated },
    });
    // This write happens once per Node, so a new leader does not repeat the event.
    let name = object::name(node);
    let event = EventNote::normal("RegisteredNode", format!("Node {name} event: Registered Node {name} in Controller"));
    let write = Write::merge(ObjectRef::of(node), Subresource::Main, patch);
    Plan::nothing().then(Step::parallel(vec![write.with_events(reference(node), Some(event), None)]))
}

fn report_exhausted(node: &Node, full: Cidr) -> Plan {
    let message = format!("Node {} has no pod CIDR: {full} is exhausted", object::name(node));
    let event = EventNote::warning("CIDRNotAvailable", message);

    // A no-op patch carries the event and checks that the node still exists.
    let write =
        Write::merge(ObjectRef::of(node), Subresource::Main, json!({})).with_events(reference(node), Some(event), None);
    Plan::nothing().then(Step::parallel(vec![write]))
}

/// Returns the lowest CIDR that overlaps none that is taken.
fn first_free(cluster: Cidr, taken: &BTreeSet<Cidr>) -> Option<Cidr> {
    let taken_in_cluster: Vec<Cidr> = taken.iter().copied().filter(|c| c.overlaps(cluster)).collect();
    let mut next = taken_in_cluster.iter().peekable();
    cluster.subnets(node_prefix(cluster)).find(|node_cidr| {
        // Both are sorted, so a CIDR that ends below this candidate cannot overlap a later one.
        while next.next_if(|c| c.last() < node_cidr.base()).is_some() {}
        !next.peek().is_some_and(|c| c.overlaps(*node_cidr))
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::NodeSpec;

    use super::*;
    use crate::{framework::plan::Action, testing::meta};

    fn cidr(text: &str) -> Cidr {
        text.parse().expect("a range")
    }

    fn node(name: &str, allocated: Option<&str>) -> Node {
        let spec = NodeSpec { pod_cidr: allocated.map(Into::into), ..NodeSpec::default() };
        Node { metadata: meta(name), spec: Some(spec), status: None }
    }

    #[test]
    fn allocates_lowest_free_cidr() {
        let cases: [(&str, &[&str], Option<&str>); 10] = [
            ("10.244.0.0/16", &[], Some("10.244.0.0/24")),
            ("10.244.0.0/16", &["10.244.0.0/24", "10.244.2.0/24"], Some("10.244.1.0/24")),
            ("10.244.0.0/16", &["10.244.0.0/23"], Some("10.244.2.0/24")),
            ("10.244.0.0/16", &["192.168.0.0/24"], Some("10.244.0.0/24")),
            ("10.244.0.0/23", &["10.244.0.0/24", "10.244.1.0/24"], None),
            ("10.244.0.0/26", &[], Some("10.244.0.0/26")),
            ("10.244.0.0/26", &["10.244.0.0/26"], None),
            ("fd00::/56", &["10.244.0.0/24", "fd00::/64"], Some("fd00:0:0:1::/64")),
            ("fd00::/112", &[], Some("fd00::/112")),
            ("fd00::/63", &["fd00::/64", "fd00:0:0:1::/64"], None),
        ];
        for (cluster, taken, expected) in cases {
            let taken = taken.iter().map(|t| cidr(t)).collect();
            assert_eq!(
                first_free(cidr(cluster), &taken).map(|c| c.to_string()).as_deref(),
                expected,
                "{cluster} {taken:?}"
            );
        }
    }

    fn allocated(name: &str, nodes: &[Node], pods: &[Pod]) -> Option<String> {
        let new = node(name, None);
        let plan = plan(&new, &CidrUsage::of(&new, nodes, pods, cidr("10.244.0.0/16").into()));
        let Action::Merge { patch, .. } = &plan.steps[0].writes[0].action else { panic!("a patch: {plan:?}") };
        patch["spec"]["podCIDR"].as_str().map(str::to_owned)
    }

    #[test]
    fn re_registered_node_keeps_cidr_of_its_pods() {
        let pod_on = |node: &str, ip: &str| {
            let mut pod = crate::testing::running("p", node, None);
            pod.status.get_or_insert_default().pod_ip = Some(ip.to_owned());
            pod
        };
        let nodes = [node("a", Some("10.244.1.0/24"))];
        let mut done = pod_on("b", "10.244.7.9");
        done.status.get_or_insert_default().phase = Some("Succeeded".to_owned());
        let pods = [pod_on("a", "10.244.1.3"), pod_on("b", "10.244.0.4"), pod_on("c", "10.244.3.4"), done];
        // (node name, existing nodes, expected CIDR)
        let table: [(&str, &[Node], &str); 5] = [
            ("b", &nodes, "10.244.0.0/24"),
            ("c", &nodes, "10.244.3.0/24"),
            // A new node does not get a CIDR that an absent node's pods use.
            ("new", &nodes, "10.244.2.0/24"),
            // Pods outside their node's allocated CIDR reserve nothing.
            ("b", &[node("a", Some("10.244.0.0/24"))], "10.244.1.0/24"),
            ("new", &[node("b", Some("10.244.5.0/24")), node("a", Some("10.244.1.0/24"))], "10.244.0.0/24"),
        ];
        for (name, nodes, node_cidr) in table {
            assert_eq!(allocated(name, nodes, &pods).as_deref(), Some(node_cidr), "{name} {nodes:?}");
        }
    }

    #[test]
    fn allocates_cidr_per_family() {
        let new = node("n", None);
        let cluster = "10.244.0.0/16,fd00::/56".parse().expect("networks");
        let plan = plan(&new, &CidrUsage::of(&new, &[node("a", Some("10.244.0.0/24"))], &[], cluster));
        let Action::Merge { patch, .. } = &plan.steps[0].writes[0].action else { panic!("a patch: {plan:?}") };
        assert_eq!(patch["spec"], json!({"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24", "fd00::/64"]}));
    }

    #[test]
    fn all_nodes_get_distinct_cidrs() {
        let mut nodes = Vec::new();
        let usage = |node: &Node, nodes: &[Node]| CidrUsage::of(node, nodes, &[], cidr("10.244.0.0/16").into());
        for i in 0..256 {
            let new = node(&format!("n{i}"), None);
            let plan = plan(&new, &usage(&new, &nodes));
            let Action::Merge { patch, .. } = &plan.steps[0].writes[0].action else { panic!("a patch: {plan:?}") };
            nodes.push(node(&format!("n{i}"), patch["spec"]["podCIDR"].as_str()));
        }
        assert_eq!(allocated_cidrs(&nodes).len(), 256);
        let extra_node = node("late", None);
        let full = plan(&extra_node, &usage(&extra_node, &nodes));
        assert!(full.steps[0].writes[0].events.is_some());
        assert_eq!(plan(&nodes[0], &usage(&nodes[0], &nodes)), Plan::nothing());
    }
}
