//! A process on a node, a `hostPort` or a LoadBalancer Service, has a port of the built-in ingress.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use api::components::Component;
use ingress_config::{ADDRESSES_TAKEN_ANNOTATION, PORTS_TAKEN_ANNOTATION};
use shared::port_grant::Port;

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    views::{View, network::Ingress, pod::ContainerPort},
};

const REPLACEMENT_ADVICE: &str = "To replace the built-in ingress controller, start the servers with --disable-ingress";
const CLASS_PORT_ADVICE: &str = "Stop the process, or give the IngressClass or its entry point another port";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut users = BTreeMap::<u16, Vec<Id<'a>>>::new();
    for ingress in index.cluster.ingresses.live().filter(|ingress| index.serves(ingress)) {
        needed_ports(index, ingress).into_iter().for_each(|port| users.entry(port).or_default().push(ingress.id()));
    }
    let is_built_in = !index.is_disabled(Component::LoadBalancer);
    for service in index.cluster.services.live().filter(|service| is_built_in && service.uses_node_addresses()) {
        for port in service.spec.ports.iter().filter(|port| port.protocol == "TCP") {
            let Some(ingresses) = users.get(&port.port) else { continue };
            if service.partial_grant().is_some_and(|grant| !grant.ports.contains(&Port::tcp(port.port))) {
                continue;
            }
            let cause =
                format!("The LoadBalancer takes port {} on the nodes, so Ingresses are not reachable on it", port.port);
            let problem = Problem::new(service.id(), cause)
                .evidence("Give it another port or type, or an address of --load-balancer-pool")
                .evidence(REPLACEMENT_ADVICE);
            diagnosis.report(problem.affects(ingresses.iter().copied()).next_edit());
        }
    }
    // A pod on the host network is a process, which its node reports.
    for pod in index.pods.iter().filter(|pod| pod.status.phase == "Running" && !pod.spec.host_network) {
        for port in pod.spec.ports().filter_map(ContainerPort::tcp_host_port) {
            let Some(ingresses) = users.get(&port) else { continue };
            let cause = format!("Pods have the hostPort {port}, so their nodes serve no Ingress on it");
            let problem = Problem::of_pod(index, pod, cause)
                .evidence("If they are an ingress controller, give the Ingresses its class")
                .evidence(REPLACEMENT_ADVICE);
            diagnosis.report(problem.warning().affects(ingresses.iter().copied()).next_edit());
        }
    }
    for gateway in index.cluster.gateways.live() {
        gateway.spec.listeners.iter().for_each(|listener| users.entry(listener.port).or_default().push(gateway.id()));
    }
    let mut nodes_by_port = BTreeMap::<u16, Vec<Id<'a>>>::new();
    for node in index.cluster.nodes.iter() {
        let ports =
            node.metadata.annotations.get(PORTS_TAKEN_ANNOTATION).into_iter().flat_map(|ports| ports.split(','));
        ports
            .filter_map(|port| port.parse().ok())
            .for_each(|port| nodes_by_port.entry(port).or_default().push(node.id()));
    }
    let class_ports = index.ingress_environment().classes.own_ports();
    for (port, nodes) in nodes_by_port {
        let Some(users) = users.get(&port) else { continue };
        let problem = Problem::new(
            nodes[0],
            format!("Another process uses port {port}, so the node serves no Ingress or Gateway on it"),
        )
        .evidence(if class_ports.contains(&port) { CLASS_PORT_ADVICE } else { "" })
        .evidence("Run the next command on the node to find the process")
        .next(format!("ss -ltnp 'sport = :{port}'"));
        let is_served_elsewhere = nodes.len() < index.cluster.nodes.iter().len();
        diagnosis.report(problem.warning_if(is_served_elsewhere).affects(nodes.iter().chain(users).copied()));
    }
    check_other_addresses(index, &users, diagnosis);
}

/// Returns the ports of the Ingress's class and entry points. Without TLS, it works without those for HTTPS.
fn needed_ports(index: &Index<'_>, ingress: &Ingress) -> BTreeSet<u16> {
    let settings = index.settings(ingress);
    let mut ports = settings.ports(false);
    if !ingress.spec.tls.is_empty() || settings.ssl_passthrough || settings.force_ssl_redirect || ports.is_empty() {
        ports.extend(settings.ports(true));
    }
    ports
}

/// Reports the ports that are taken at an address other than the node IPs, such as localhost.
fn check_other_addresses<'a>(index: &Index<'a>, users: &BTreeMap<u16, Vec<Id<'a>>>, diagnosis: &mut Diagnosis<'a>) {
    for node in index.cluster.nodes.iter() {
        let Some(addresses) = node.metadata.annotations.get(ADDRESSES_TAKEN_ANNOTATION) else { continue };
        for address in addresses.split(',').filter_map(|address| address.parse::<SocketAddr>().ok()) {
            let Some(users) = users.get(&address.port()) else { continue };
            let cause = format!("Another process uses {address}, so the node serves no Ingress or Gateway there");
            let problem = Problem::new(node.id(), cause)
                .evidence("If that is intended, leave the address out of the node's --ingress-addresses")
                .evidence("Run the next command on the node to find the process")
                .next(format!("ss -ltnp 'sport = :{}'", address.port()));
            diagnosis.report(problem.warning().affects(users.iter().copied()));
        }
    }
}
