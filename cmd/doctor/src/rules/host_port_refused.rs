//! A new pod does not get its host port, because an Ingress, Gateway, Service or program has that.

use std::{
    collections::{BTreeSet, HashSet},
    net::IpAddr,
};

use api::well_known::MIRROR_POD_ANNOTATION;
use k8s_openapi::api::core::v1::Namespace;
use shared::port_grant::{
    self, ALLOW_SHARED_PORTS_ANNOTATION, Port, SYSTEM_NAMESPACE,
    reservations::{self, ADOPTED_ANNOTATION, Reservations},
};

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
    views::{
        View,
        node::Node,
        pod::{Pod, PodSpec},
    },
};

/// The PriorityClasses with which a pod of `kube-system` is exempt. A pod template has no priority.
const CRITICAL_CLASSES: [&str; 2] = ["system-cluster-critical", "system-node-critical"];

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let reserved = reserved_ports(index);
    let mut with_pods = HashSet::new();
    for pod in index.pods.iter().filter(|pod| !pod.is_finished() && requested_ports(&pod.spec).next().is_some()) {
        with_pods.insert(index.top_owner(*pod));
        // `unschedulable` quotes the scheduler's refusal.
        if diagnosis.is_explained(pod.id()) || pod.metadata.annotations.contains_key(MIRROR_POD_ANNOTATION) {
            continue;
        }
        let Some(refusal) = refusal(index, &reserved, pod.namespace(), &pod.spec, diagnosis.is_for_upgrade) else {
            continue;
        };
        // A pod that has run keeps its port.
        let is_waiting = pod.is_creating() && !refusal.is_suspected;
        let problem = Problem::of_pod(index, pod, refusal.cause());
        diagnosis.report(refusal.describe(problem, pod.namespace()).warning_if(!is_waiting));
    }
    let workloads = index.cluster.workloads().filter(|it| !it.is_deleting() && index.owner(*it).is_none());
    for workload in workloads.filter(|it| it.metadata.kind != "Job" && !with_pods.contains(&it.id())) {
        let (namespace, spec) = (workload.namespace(), &workload.template().spec);
        if let Some(refusal) = refusal(index, &reserved, namespace, spec, diagnosis.is_for_upgrade) {
            diagnosis.report(refusal.describe(Problem::new(workload.id(), refusal.cause()), namespace).warning());
        }
    }
}

struct Refusal<'a> {
    port: Port,
    /// That of the scheduler and the node.
    reason: String,
    /// The nodes whose programs have the port, or may have it.
    nodes: Vec<Id<'a>>,
    /// Whether the nodes do not report the ports of programs. See `api::release_0_3_0`.
    is_suspected: bool,
}

impl<'a> Refusal<'a> {
    fn cause(&self) -> String {
        let condition = if self.is_suspected { " on a node where a program listens on it" } else { "" };
        format!("New pods do not get the host port {}{condition}", self.port)
    }

    fn describe(&self, problem: Problem<'a>, namespace: &str) -> Problem<'a> {
        let mut problem = problem.suspected_if(self.is_suspected);
        if self.is_suspected {
            let command = format!("ss -lntup 'sport = :{}'", self.port.number);
            problem = problem.evidence(&format!("The nodes do not report their programs yet. Run there: {command}"));
            problem = problem.evidence("If that lists a program, use another port, or run the next command");
        } else {
            problem = problem.evidence(&self.reason);
        }
        if !self.nodes.is_empty() {
            problem = problem.evidence(&format!("Nodes: {}", text::list(self.nodes.iter().map(|node| node.name))));
        }
        problem
            .next(format!("kubectl annotate namespace {} {ALLOW_SHARED_PORTS_ANNOTATION}=true", text::name(namespace)))
    }
}

fn refusal<'a>(
    index: &Index<'a>,
    reserved: &Reservations,
    namespace: &str,
    spec: &PodSpec,
    is_for_upgrade: bool,
) -> Option<Refusal<'a>> {
    let ports = Vec::from_iter(requested_ports(spec));
    if ports.is_empty() || is_exempt(index, namespace, spec) {
        return None;
    }
    let of_cluster = ports.iter().find_map(|(port, host_ip)| {
        let reason = reservations::refusal(reserved, namespace, *port, *host_ip)?;
        Some(Refusal { port: *port, reason, nodes: Vec::new(), is_suspected: false })
    });
    // On the host network, the pod's own `bind` decides.
    if of_cluster.is_some() || spec.host_network {
        return of_cluster;
    }
    let nodes = Vec::from_iter(
        index.cluster.nodes.iter().filter(|it| spec.node_name.is_empty() || spec.node_name == it.name()),
    );
    let at_nodes = |port: Port, is_suspected: bool, has_port: &dyn Fn(&Node) -> bool| {
        let found = Vec::from_iter(nodes.iter().copied().filter(|node| has_port(node)).map(View::id));
        // The scheduler chooses a node that has the port free.
        let is_refused = !found.is_empty() && (is_suspected || found.len() == nodes.len());
        let reason = reservations::in_use_message(port, "a program on the machine");
        is_refused.then_some(Refusal { port, reason, nodes: found, is_suspected })
    };
    // A node's report has no addresses, so it says nothing about a `hostIP`.
    let mut at_all_ips = ports.iter().filter(|(_, host_ip)| host_ip.is_none());
    let reported = at_all_ips.find_map(|(port, _)| at_nodes(*port, false, &|node| node.program_ports().contains(port)));
    reported.or_else(|| {
        let mut unreported = ports.iter().filter(|_| is_for_upgrade);
        unreported.find_map(|(port, _)| at_nodes(*port, true, &|node| !node.reports_machine()))
    })
}

/// True if the Namespace is unreadable, since it may share ports.
fn is_exempt(index: &Index<'_>, namespace: &str, spec: &PodSpec) -> bool {
    let priority = if CRITICAL_CLASSES.contains(&spec.priority_class_name.as_str()) { i32::MAX } else { spec.priority };
    reservations::is_exempt_pod(namespace, priority)
        || typed_namespace(index, namespace).is_none_or(|it| port_grant::allows_shared_ports(&it))
}

/// Returns the record as it is once the controller has exempted the namespaces of the pods that already run.
/// See `api::release_0_3_0`.
fn reserved_ports(index: &Index<'_>) -> Reservations {
    let Some(system) = typed_namespace(index, SYSTEM_NAMESPACE) else { return Reservations::new() };
    let mut reserved = reservations::recorded(&system);
    if system.metadata.annotations.is_some_and(|all| all.contains_key(ADOPTED_ANNOTATION)) {
        return reserved;
    }
    let is_bound = |pod: &&Pod| !pod.spec.node_name.is_empty() && !pod.is_finished();
    let bound = index.cluster.pods.iter().filter(is_bound);
    let users = bound.flat_map(|pod| requested_ports(&pod.spec).map(|(port, _)| (port, pod.namespace())));
    let users = BTreeSet::from_iter(users);
    for (key, exempt) in &mut reserved {
        let port = key.split(' ').next().and_then(Port::parse);
        exempt.extend(users.iter().filter(|(used, _)| Some(*used) == port).map(|(_, user)| (*user).to_owned()));
    }
    reserved
}

/// Lists the host ports, each with its `hostIP`. On the host network, these are the container ports, at all addresses.
fn requested_ports(spec: &PodSpec) -> impl Iterator<Item = (Port, Option<IpAddr>)> {
    spec.ports().filter_map(|port| {
        let number = if spec.host_network { port.container_port } else { port.host_port };
        let host_ip = port.host_ip().filter(|_| !spec.host_network);
        (number != 0).then_some((Port::new(Some(port.protocol()), number.into())?, host_ip))
    })
}

fn typed_namespace(index: &Index<'_>, name: &str) -> Option<Namespace> {
    let metadata = index.cluster.namespaces.get("", name)?.metadata.to_typed();
    Some(Namespace { metadata, ..Namespace::default() })
}
