//! A Service sends traffic to a port that its pods do not have.
//!
//! Containers need not declare their ports, so a number is wrong only if the node finds no listening socket.

use api::util::hollow::HOLLOW_AGENT_LABEL;

use crate::{
    Listener, ListenerQuery,
    diagnosis::{Diagnosis, Problem, STARTING},
    index::Index,
    text,
    views::{
        Port, View,
        network::{Service, ServicePort},
        pod::Pod,
    },
};

/// A container without a readiness probe is ready before its program listens.
const STARTUP_SECONDS: i64 = 5;
const SUSPECT_STARTUP_SECONDS: i64 = 2;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for service in index.cluster.services.live() {
        let Some((_, pod)) = index.ready_backend(service).filter(|(_, pod)| !diagnosis.is_explained(pod.id())) else {
            continue;
        };
        let listener = |port| query(index, service, pod, port).and_then(|query| index.cluster.listeners.get(&query));
        let is_dead = |port| listener(port).is_some_and(|listener| *listener != Listener::Listening);
        let are_all_dead = service.spec.ports.iter().all(is_dead);
        let uptime = pod
            .statuses()
            .filter_map(|it| it.state.running.as_ref())
            .map(|run| index.age(run.started_at))
            .min()
            .unwrap_or(0);
        for port in service.spec.ports.iter().filter(|port| !is_placeholder(index, service, port)) {
            let target = port.target();
            let allowance = if is_suspect(pod, port) { SUSPECT_STARTUP_SECONDS } else { STARTUP_SECONDS };
            let is_needed = are_all_dead || is_routed(index, service, port);
            let has_name = |name: &str| {
                index.backends(service).iter().any(|it| it.spec.named_port(name, &port.protocol).is_some())
            };
            let cause = match (&target, listener(port)) {
                (Port::Name(name), _) if !has_name(name) => {
                    format!(
                        "No container has a port named {target} for {}, the targetPort of port {}",
                        port.protocol, port.port
                    )
                }
                (_, None) if is_suspect(pod, port) && query(index, service, pod, port).is_some() => {
                    diagnosis.skip(
                        "the targetPort of Services",
                        service.id(),
                        "their pods do not declare it, and the node could not be asked whether they listen on it",
                    );
                    continue;
                }
                (_, None | Some(Listener::Listening)) => continue,
                // Charts often declare a port for a feature that is turned off, such as HTTPS.
                _ if !is_needed && !is_suspect(pod, port) => continue,
                (_, Some(Listener::Closed)) if uptime < allowance => {
                    diagnosis.skip("pods", pod.id(), STARTING);
                    continue;
                }
                (_, Some(Listener::Closed)) => {
                    let protocol = match port.protocol.as_str() {
                        "" | "TCP" => String::new(),
                        other => format!("/{other}"),
                    };
                    format!("The pods do not listen on {target}{protocol}, the targetPort of port {}", port.port)
                }
                (_, Some(Listener::BoundTo(address))) => {
                    let cause = format!(
                        "The pods listen on targetPort {target} only at {address}, so the Service cannot reach them"
                    );
                    let problem =
                        Problem::new(index.top_owner(pod), cause).evidence("Make the program listen on 0.0.0.0");
                    diagnosis.report(problem.next_edit());
                    continue;
                }
            };
            let declared = format!("Ports that pod {} declares: {}", pod.name(), text::list(pod.spec.ports()));
            diagnosis.report(Problem::new(service.id(), cause).evidence(&declared).next_edit());
        }
    }
}

pub fn queries(index: &Index<'_>, namespace: Option<&str>) -> Vec<ListenerQuery> {
    let (mut suspect, mut others) = (Vec::new(), Vec::new());
    for service in index.cluster.services.live().filter(|it| namespace.is_none_or(|name| it.namespace() == name)) {
        let Some((_, pod)) = index.ready_backend(service) else { continue };
        for port in &service.spec.ports {
            let list = if is_suspect(pod, port) { &mut suspect } else { &mut others };
            list.extend(query(index, service, pod, port));
        }
    }
    suspect.extend(others);
    suspect
}

fn query<'a>(index: &Index<'a>, service: &'a Service, pod: &Pod, port: &ServicePort) -> Option<ListenerQuery> {
    let node = index.cluster.nodes.get("", &pod.spec.node_name);
    // The node does not see the sockets of a sandbox with its own network stack.
    if is_placeholder(index, service, port)
        || pod.spec.runtime_class_name.is_some()
        || node.is_some_and(|node| node.metadata.labels.contains_key(HOLLOW_AGENT_LABEL))
    {
        return None;
    }
    Some(ListenerQuery {
        node: pod.spec.node_name.clone(),
        ip: pod.status.pod_ip.clone(),
        port: pod.port_number(&port.target(), &port.protocol)?,
        protocol: port.protocol.clone(),
    })
}

/// A headless Service often has a placeholder port, since its clients choose their own.
fn is_placeholder<'a>(index: &Index<'a>, service: &'a Service, port: &ServicePort) -> bool {
    service.spec.cluster_ip == "None" && !is_routed(index, service, port)
}

fn is_routed<'a>(index: &Index<'a>, service: &'a Service, port: &ServicePort) -> bool {
    index
        .routes_to(service)
        .iter()
        .any(|backend| backend.service_port(service).is_some_and(|used| used.port == port.port))
}

/// Whether the pod declares ports, but not this one.
fn is_suspect(pod: &Pod, port: &ServicePort) -> bool {
    let number = pod.port_number(&port.target(), &port.protocol);
    pod.spec.ports().next().is_some() && pod.spec.ports().all(|port| Some(port.container_port) != number)
}
