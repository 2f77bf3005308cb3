//! Holds back a new pod that would take another's host port, or whose memory limit the node cannot enforce.
//!
//! The pod waits instead of being rejected: its controller would replace it at once, and on the same node.

use std::{net::IpAddr, time::Duration};

use crate::sockets::{self, Socket};
use client::object;
use host::{
    isolation,
    util::pod_object::{container_statuses, containers, is_static},
};
use k8s_openapi::api::core::v1::{Namespace, Pod, PodSpec};
use netdata::podnet::host_ports;
use runtime::Resources;
use shared::port_grant::{
    Port, SYSTEM_NAMESPACE, allows_shared_ports,
    reservations::{self, Reservations},
};
use tokio::time::timeout;
use utils::spawn_blocking;

use crate::context::Context;

/// How long one attempt waits for the cache of namespaces.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns why the pod cannot start yet. One that has run keeps what it has, also after a reboot.
pub(super) async fn run(context: &Context, pod: &Pod) -> Result<(), String> {
    let has_run = container_statuses(pod).any(|status| status.container_id.is_some() || status.restart_count > 0);
    let Some(spec) = pod.spec.as_ref().filter(|_| !has_run) else { return Ok(()) };
    // A rootless cluster runs without cgroups if it gets none, and says so.
    if has_memory_limit(spec) && !isolation::is_rootless() {
        let limit = Resources { memory_limit: Some(i64::MAX), ..Resources::default() };
        context.runtime.unenforced_limit(&limit).map_or(Ok(()), Err)?;
    }
    // Only the machine's administrator can write a static pod.
    if is_static(pod) { Ok(()) } else { check_host_ports(context, object::namespace(pod), spec).await }
}

pub fn has_memory_limit(spec: &PodSpec) -> bool {
    let mut resources = containers(spec).filter_map(|container| container.resources.as_ref()).chain(&spec.resources);
    resources.any(|it| it.limits.as_ref().is_some_and(|limits| limits.contains_key("memory")))
}

async fn check_host_ports(context: &Context, namespace: &str, spec: &PodSpec) -> Result<(), String> {
    if requested_ports(spec).next().is_none() || reservations::is_exempt_pod(namespace, spec.priority.unwrap_or(0)) {
        return Ok(());
    }
    let namespaces = context.client.cache::<Namespace>();
    let synced = timeout(SYNC_TIMEOUT, namespaces.synced()).await;
    synced.map_err(|_| "cannot check the pod's host ports: no API server has listed the namespaces".to_owned())?;
    if namespaces.get("", namespace).is_some_and(|it| allows_shared_ports(&it)) {
        return Ok(());
    }
    let reserved = namespaces.get("", SYSTEM_NAMESPACE).map(|it| reservations::recorded(&it)).unwrap_or_default();
    let ports: Vec<Port> = requested_ports(spec).map(|(port, _)| port).collect();
    let programs = spawn_blocking(move || sockets_of_programs(&ports)).await.map_err(|error| error.to_string())?;
    let node_ips: Vec<IpAddr> = context.node.ips.iter().filter_map(|ip| ip.parse().ok()).collect();
    let users = PortUsers { reserved: &reserved, programs: &programs, node_ips: &node_ips };
    users.refusal(namespace, spec).map_or(Ok(()), |reason| Err(format!("the host port {reason}")))
}

/// Lists the host ports, each with its `hostIP`. On the host network, that does not limit what the pod binds.
fn requested_ports(spec: &PodSpec) -> impl Iterator<Item = (Port, Option<IpAddr>)> {
    host_ports::ports(spec).filter_map(|port| {
        let ip = port.host_ip.as_deref().and_then(|ip| ip.parse::<IpAddr>().ok());
        let ip = ip.filter(|ip| !ip.is_unspecified() && spec.host_network != Some(true));
        Some((Port::new(port.protocol.as_deref(), port.host_port?)?, ip))
    })
}

fn sockets_of_programs(ports: &[Port]) -> Vec<Socket> {
    let mut found = sockets::listening();
    found.retain(|socket| ports.contains(&socket.port()));
    if !found.is_empty() {
        let of_cluster = sockets::of_cluster();
        found.retain(|socket| !of_cluster.contains(&socket.inode));
    }
    found
}

struct PortUsers<'a> {
    reserved: &'a Reservations,
    programs: &'a [Socket],
    node_ips: &'a [IpAddr],
}

impl PortUsers<'_> {
    fn refusal(&self, namespace: &str, spec: &PodSpec) -> Option<String> {
        requested_ports(spec).find_map(|(port, host_ip)| {
            let ips = if host_ip.is_some() { host_ip.as_slice() } else { self.node_ips };
            let has_program = self.programs.iter().any(|socket| socket.port() == port && socket.listens_at(ips));
            // On the host network, the pod's own `bind` fails.
            if has_program && spec.host_network != Some(true) {
                return Some(reservations::in_use_message(port, "a program on the machine"));
            }
            reservations::refusal(self.reserved, namespace, port, host_ip)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use shared::views::service::Protocol;

    use super::*;

    #[test]
    fn host_port_takes_no_port_in_use() {
        let socket =
            |address: &str| Socket { protocol: Protocol::Tcp, address: address.parse().expect("an address"), inode: 1 };
        let users = PortUsers {
            reserved: &from_value(json!({"TCP/80": ["first"]})).expect("a record"),
            programs: &["[::]:22", "127.0.0.1:25"].map(socket),
            node_ips: &["192.0.2.1".parse().expect("an address")],
        };
        for (namespace, port, ip, host_network, expected) in [
            ("later", 80, "", false, Some("an Ingress")),
            ("later", 80, "127.0.0.1", true, Some("an Ingress")),
            ("later", 80, "127.0.0.1", false, None),
            ("first", 80, "", false, None),
            ("later", 22, "0.0.0.0", false, Some("a program")),
            ("later", 25, "127.0.0.1", false, Some("a program")),
            ("later", 25, "", false, None),
        ] {
            let container = json!({"name": "c", "ports": [{"containerPort": port, "hostPort": port, "hostIP": ip}]});
            let spec = from_value(json!({"hostNetwork": host_network, "containers": [container]})).expect("a spec");
            let refusal = users.refusal(namespace, &spec);
            assert_eq!(refusal.is_some(), expected.is_some(), "{namespace} {ip}:{port}");
            assert!(refusal.unwrap_or_default().contains(expected.unwrap_or_default()), "{namespace} {ip}:{port}");
        }
    }
}
