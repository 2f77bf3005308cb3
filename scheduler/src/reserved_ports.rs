//! Keeps a pod pending while its `hostPort` is in use by Ingresses, a Gateway or a Service. Pure.

use std::net::IpAddr;

use shared::port_grant::{
    ALLOW_SHARED_PORTS_ANNOTATION, Port, SYSTEM_NAMESPACE,
    reservations::{self, Reservations},
};

use crate::{pod_info::PodInfo, prefilter::PreFilterError};

/// The value of the PriorityClass `system-cluster-critical`.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

pub fn check(pod: &PodInfo, reserved: &Reservations) -> Result<(), PreFilterError> {
    // Such a pod binds its ports itself, and so takes no traffic from others.
    if pod.uses_host_network() {
        return Ok(());
    }
    // No tenant may keep the cluster's own pods from running. The priority alone is open to every namespace.
    if pod.key.namespace == SYSTEM_NAMESPACE && pod.priority >= CRITICAL_PRIORITY {
        return Ok(());
    }
    for host_port in &pod.host_ports {
        let Some(port) = Port::new(Some(&host_port.protocol), host_port.port) else { continue };
        let host_ip = host_port.ip.parse::<IpAddr>().ok();
        if host_ip.is_some_and(|ip| ip.is_loopback()) {
            continue;
        }
        let mut exemptions = [None, host_ip].into_iter().filter_map(|ip| reserved.get(&reservations::key(port, ip)));
        if exemptions.any(|namespaces| !namespaces.contains(&pod.key.namespace)) {
            return Err(PreFilterError::Unschedulable(format!(
                "node(s) didn't have free ports for the requested pod ports: {port} is in use by an Ingress, Gateway \
                 or Service; to take it, an administrator can annotate this pod's namespace with \
                 {ALLOW_SHARED_PORTS_ANNOTATION}=true"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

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
    fn host_port_takes_no_reserved_port() {
        let reserved = from_value(json!({"TCP/80": ["first"], "TCP/25 at 192.0.2.1": []})).expect("a record");
        for (namespace, port, ip, host_network, fits) in [
            ("later", 80, "", false, false),
            ("later", 80, "192.0.2.1", false, false),
            ("later", 25, "192.0.2.1", false, false),
            ("later", 25, "192.0.2.2", false, true),
            ("later", 80, "127.0.0.1", false, true),
            ("later", 80, "", true, true),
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
