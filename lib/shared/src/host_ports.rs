//! The parts of a Pod that decide its host ports. Pure.

use api::pod::is_sidecar;
use k8s_openapi::{
    api::core::v1::{Container, ContainerPort, Pod, PodSpec, PodStatus},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

/// Returns the ports of regular and sidecar containers.
pub fn ports(spec: &PodSpec) -> impl Iterator<Item = &ContainerPort> {
    let sidecars = spec.init_containers.iter().flatten().filter(|init| is_sidecar(init.restart_policy.as_deref()));
    spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten())
}

/// Copies only what host port rules depend on, since the rest may hold secrets.
pub fn relevant_fields(pod: &Pod) -> Option<Pod> {
    let spec = pod.spec.as_ref()?;
    let ports: Vec<_> = ports(spec).filter(|port| port.host_port.is_some()).cloned().collect();
    if ports.is_empty() {
        return None;
    }
    let ObjectMeta { namespace, name, uid, .. } = pod.metadata.clone();
    let PodStatus { phase, pod_ip, pod_ips, .. } = pod.status.clone()?;
    Some(Pod {
        metadata: ObjectMeta { namespace, name, uid, ..ObjectMeta::default() },
        spec: Some(PodSpec {
            node_name: spec.node_name.clone(),
            host_network: spec.host_network,
            containers: vec![Container { ports: Some(ports), ..Container::default() }],
            ..PodSpec::default()
        }),
        status: Some(PodStatus { phase, pod_ip, pod_ips, ..PodStatus::default() }),
    })
}
