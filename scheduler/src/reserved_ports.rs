//! Keeps a pod pending while its `hostPort` is in use by Ingresses, a Gateway or a Service, and off the nodes on
//! which a program has it. Pure.

use std::{collections::BTreeSet, net::IpAddr};

use shared::port_grant::{
    Port,
    reservations::{self, Reservations},
};

use crate::{pod_info::PodInfo, prefilter::PreFilterError};

const NO_FREE_PORTS: &str = "node(s) didn't have free ports for the requested pod ports";

/// A pod on the host network counts too: it could bind a port before the ingress proxy does.
pub fn check(pod: &PodInfo, reserved: &Reservations) -> Result<(), PreFilterError> {
    if reservations::is_exempt_pod(&pod.key.namespace, pod.priority) {
        return Ok(());
    }
    for host_port in &pod.host_ports {
        let Some(port) = Port::new(Some(&host_port.protocol), host_port.port) else { continue };
        // On the host network, `hostIP` does not limit what the pod binds.
        let host_ip = host_port.ip.parse().ok().filter(|_| !pod.uses_host_network());
        if let Some(reason) = reservations::refusal(reserved, &pod.key.namespace, port, host_ip) {
            return Err(PreFilterError::Unschedulable(format!("{NO_FREE_PORTS}: {reason}")));
        }
    }
    Ok(())
}

/// Returns why a node whose programs have these ports would not start the pod.
///
/// A pod on the host network takes no port from a program. The report has no addresses, so only the node can judge a
/// `hostIP`.
pub fn program_conflict(pod: &PodInfo, program_ports: &BTreeSet<Port>) -> Option<String> {
    let is_exempt = || pod.uses_host_network() || reservations::is_exempt_pod(&pod.key.namespace, pod.priority);
    if !pod.avoids_program_ports || is_exempt() {
        return None;
    }
    let at_all_ips =
        pod.host_ports.iter().filter(|it| it.ip.parse::<IpAddr>().ok().is_none_or(|ip| ip.is_unspecified()));
    let mut ports = at_all_ips.filter_map(|it| Port::new(Some(&it.protocol), it.port));
    let port = ports.find(|port| program_ports.contains(port))?;
    Some(format!("{NO_FREE_PORTS}: {}", reservations::in_use_message(port, "a program on the machine")))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use shared::port_grant::SYSTEM_NAMESPACE;

    use super::*;

    const CRITICAL_PRIORITY: i32 = 2_000_000_000;

    #[test]
    fn critical_pod_of_kube_system_takes_a_reserved_port() {
        let reserved = from_value(json!({"TCP/80": ["dns"]})).expect("a record");
        for (namespace, priority, fits) in [
            (SYSTEM_NAMESPACE, CRITICAL_PRIORITY, true),
            (SYSTEM_NAMESPACE, 0, false),
            ("guest", CRITICAL_PRIORITY, false),
        ] {
            let container = json!({"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]});
            let spec = json!({"priority": priority, "containers": [container]});
            let pod = from_value(json!({"metadata": {"namespace": namespace}, "spec": spec})).expect("a pod");
            assert_eq!(check(&PodInfo::new(&pod), &reserved).is_ok(), fits, "{namespace} {priority}");
        }
    }

    #[test]
    fn only_a_pod_that_would_take_the_port_avoids_a_program() {
        for (namespace, protocol, ip, host_network, has_conflict) in [
            ("guest", "TCP", "", false, true),
            ("guest", "TCP", "::", false, true),
            ("guest", "UDP", "", false, false),
            ("guest", "TCP", "127.0.0.1", false, false),
            ("guest", "TCP", "", true, false),
            (SYSTEM_NAMESPACE, "TCP", "", false, false),
        ] {
            let ports = json!([{"containerPort": 22, "hostPort": 22, "hostIP": ip, "protocol": protocol}]);
            let containers = json!([{"name": "c", "ports": ports}]);
            let spec = json!({"priority": CRITICAL_PRIORITY, "hostNetwork": host_network, "containers": containers});
            let pod = from_value(json!({"metadata": {"namespace": namespace}, "spec": spec})).expect("a pod");
            let pod = PodInfo { avoids_program_ports: true, ..PodInfo::new(&pod) };
            let conflict = program_conflict(&pod, &[Port::tcp(22)].into());
            assert_eq!(conflict.is_some(), has_conflict, "{namespace} {protocol} {ip} {host_network}");
        }
    }

    #[test]
    fn host_port_takes_no_reserved_port() {
        let reserved = from_value(json!({"TCP/80": ["first"], "TCP/25 at 192.0.2.1": []})).expect("a record");
        for (namespace, port, ip, host_network, fits) in [
            ("later", 80, "", false, false),
            ("later", 80, "192.0.2.1", false, false),
            ("later", 25, "192.0.2.1", false, false),
            ("later", 25, "192.0.2.2", false, true),
            ("later", 80, "127.0.0.1", false, true),
            ("later", 80, "", true, false),
            ("later", 80, "127.0.0.1", true, false),
            ("later", 81, "", false, true),
            ("first", 80, "", false, true),
        ] {
            let container = json!({"name": "c", "ports": [{"containerPort": port, "hostPort": port, "hostIP": ip}]});
            let spec = json!({"hostNetwork": host_network, "containers": [container]});
            let pod = from_value(json!({"metadata": {"namespace": namespace}, "spec": spec})).expect("a pod");
            assert_eq!(check(&PodInfo::new(&pod), &reserved).is_ok(), fits, "{namespace} {ip}:{port}");
        }
    }
}
