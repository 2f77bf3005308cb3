//! Compiles `hostPort` mappings to DNAT rules. Pure.
//!
//! The scheduler prevents port conflicts on a node. hostNetwork pods need no rules.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use api::{
    net::ip_family::{Family, HasIpFamily},
    pod::is_terminal,
};
use k8s_openapi::api::core::v1::{ContainerPort, Pod};
pub use shared::host_ports::{ports, relevant_fields};

use crate::{
    nft::frontend::{Frontend, FrontendKind, Protocol},
    proxy::{
        compile::ProxyConfig,
        ruleset::{FrontendAction, Rules},
    },
};

/// Returns a local pod's rules for one IP family, or `None` if it needs none.
pub fn pod_rules(config: &ProxyConfig, pod: &Pod) -> Option<Rules> {
    let (spec, status) = (pod.spec.as_ref()?, pod.status.as_ref()?);
    if spec.host_network == Some(true) || is_terminal(pod) || spec.node_name.as_deref() != Some(&*config.node_name) {
        return None;
    }
    let family = config.cluster_cidr.family();
    let ips = status.pod_ips.iter().flatten().map(|ip| &*ip.ip).chain(status.pod_ip.as_deref());
    let ip = ips.filter_map(|ip| ip.parse().ok()).find(|ip| Family::of(*ip) == family)?;
    let frontends: Vec<(Frontend, FrontendAction)> = ports(spec).filter_map(|port| frontend(port, ip)).collect();
    if frontends.is_empty() {
        return None;
    }
    Some(Rules {
        host_ports: frontends
            .iter()
            .map(|(port, _)| *port)
            .filter(|port| port.kind == FrontendKind::NodePort)
            .collect(),
        frontends: frontends.into_iter().collect(),
        local_endpoint_ips: BTreeSet::from([ip]),
        ..Rules::default()
    })
}

fn frontend(port: &ContainerPort, pod_ip: IpAddr) -> Option<(Frontend, FrontendAction)> {
    let number = |port: i32| u16::try_from(port).ok().filter(|port| *port > 0);
    let (host_port, container_port) = (number(port.host_port?)?, number(port.container_port)?);
    let protocol = Protocol::parse(port.protocol.as_deref())?;
    let ip = match port.host_ip.as_deref() {
        None | Some("") => Family::of(pod_ip).unspecified(),
        Some(ip) => ip.parse().ok().filter(|ip| Family::of(*ip) == Family::of(pod_ip))?,
    };
    // Without a hostIP the port is open on all node addresses, like a NodePort. With one, it is like a Service IP.
    let kind = if ip.is_unspecified() { FrontendKind::NodePort } else { FrontendKind::Vip };
    Some((
        Frontend { kind, ip, protocol, port: host_port },
        FrontendAction::Balance(vec![SocketAddr::new(pod_ip, container_port)]),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn render_rules(spec: Value, status: Value) -> Vec<String> {
        let object: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap();
        let rendered = |cidr: &str| {
            let (cidr, cluster_dns) = (cidr.parse().unwrap(), "10.96.0.10".parse().unwrap());
            pod_rules(
                &ProxyConfig {
                    node_name: "a".to_owned(),
                    cluster_cidr: cidr,
                    service_cidr: cidr,
                    cluster_dns: Some(cluster_dns),
                    avoided: Default::default(),
                    is_node_ip_excluded: false,
                },
                &object,
            )
            .unwrap_or_default()
        };
        let rules = [rendered("10.244.0.0/16"), rendered("fd00::/56")];
        let show = |(frontend, action): (&Frontend, &FrontendAction)| {
            let Frontend { kind, ip, protocol, port } = frontend;
            format!("{} {ip} {protocol} {port} -> {}", kind.name(), action.endpoints()[0])
        };
        rules.iter().flat_map(|rules| &rules.frontends).map(show).collect()
    }

    #[test]
    fn host_ports_map_to_pod_ip() {
        let ports = json!([
            {"containerPort": 80, "hostPort": 8080}, {"containerPort": 53, "hostPort": 53, "protocol": "UDP"},
            {"containerPort": 81, "hostPort": 8081, "hostIP": "192.0.2.1"}, {"containerPort": 82},
            {"containerPort": 83, "hostPort": 8083, "hostIP": "127.0.0.1"}]);
        let sidecar = json!({"name": "s", "restartPolicy": "Always", "ports": [{"containerPort": 9, "hostPort": 9}]});
        let init = json!({"name": "i", "ports": [{"containerPort": 7, "hostPort": 7}]});
        let spec =
            json!({"nodeName": "a", "containers": [{"name": "c", "ports": ports}], "initContainers": [sidecar, init]});
        let expected = [
            "vip 127.0.0.1 tcp 8083 -> 10.244.1.2:83",
            "vip 192.0.2.1 tcp 8081 -> 10.244.1.2:81",
            "node 0.0.0.0 tcp 9 -> 10.244.1.2:9",
            "node 0.0.0.0 tcp 8080 -> 10.244.1.2:80",
            "node 0.0.0.0 udp 53 -> 10.244.1.2:53",
        ];
        let running = json!({"phase": "Running", "podIP": "10.244.1.2"});
        assert_eq!(render_rules(spec.clone(), running.clone()), expected);
        let dual_stack =
            json!({"phase": "Running", "podIP": "10.244.1.2", "podIPs": [{"ip": "10.244.1.2"}, {"ip": "fd00::2"}]});
        let expected_v6 =
            ["node :: tcp 9 -> [fd00::2]:9", "node :: tcp 8080 -> [fd00::2]:80", "node :: udp 53 -> [fd00::2]:53"];
        assert_eq!(render_rules(spec.clone(), dual_stack), [&expected[..], &expected_v6].concat());
        let mut host_network = spec.clone();
        host_network["hostNetwork"] = true.into();
        let mut on_other_node = spec.clone();
        on_other_node["nodeName"] = "b".into();
        for (spec, status) in [
            (host_network, running.clone()),
            (on_other_node, running),
            (spec.clone(), json!({"phase": "Failed", "podIP": "10.244.1.2"})),
            (spec, json!({"phase": "Pending"})),
        ] {
            assert_eq!(render_rules(spec.clone(), status.clone()), [""; 0], "{spec} {status}");
        }
    }
}
