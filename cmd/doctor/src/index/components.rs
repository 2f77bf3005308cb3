//! The disabled built-in components, and the programs that replace them.

use api::components::{ANNOTATION, Component, Disabled, NAMESPACE};
use shared::foreign::flat_repository;

use super::Index;
use crate::views::{View, network::CiliumSettings, workload::Workload};

/// The ends of image repositories. These programs always enforce NetworkPolicies, or do so by default.
const POLICY_ENGINES: [&str; 6] =
    ["calico-node", "kube-router", "antrea-agent-ubuntu", "weave-npc", "kube-network-policies", "kube-ovn"];

impl<'a> Index<'a> {
    /// `None` if the user cannot read the record.
    pub fn disabled(&self) -> Option<Disabled> {
        let annotations = &self.cluster.namespaces.get("", NAMESPACE)?.metadata.annotations;
        Some(Disabled::parse(annotations.get(ANNOTATION).map_or("", String::as_str)))
    }

    pub fn is_disabled(&self, component: Component) -> bool {
        self.disabled().is_some_and(|disabled| disabled.contains(component))
    }

    /// A line of evidence that names the flag. Empty unless the component is disabled.
    pub fn disabled_evidence(&self, component: Component) -> String {
        if !self.is_disabled(component) {
            return String::new();
        }
        format!(
            "The built-in {} component is disabled: use a replacement, or start the servers without {}",
            component.name(),
            match component {
                Component::LocalStorage => "--disable-local-storage or --disable local-storage".to_owned(),
                Component::MetricsApi => "--disable-metrics-api or --disable metrics-server".to_owned(),
                _ => component.flag(),
            }
        )
    }

    pub fn is_enabled(&self, component: Component) -> bool {
        self.disabled().is_some_and(|disabled| !disabled.contains(component))
    }

    /// Whether the absence of another Service proxy or policy engine is certain.
    pub fn knows_replacements(&self) -> bool {
        self.cluster.daemon_sets.covers("") && self.cluster.cilium_configs.covers("")
    }

    pub fn other_service_proxy(&self) -> Option<&'a Workload> {
        let cilium = self.cilium_with(|it| ["true", "strict"].contains(&it.kube_proxy_replacement.as_str()));
        cilium.or_else(|| self.node_agent(&["kube-proxy"]))
    }

    pub fn other_policy_engine(&self) -> Option<&'a Workload> {
        let cilium = self.cilium_with(|it| it.enable_policy != "never" && it.enable_k8s_networkpolicy != "false");
        cilium.or_else(|| self.node_agent(&POLICY_ENGINES))
    }

    pub fn lacks_policy_engine(&self) -> bool {
        self.is_disabled(Component::NetworkPolicy) && self.knows_replacements() && self.other_policy_engine().is_none()
    }

    /// Finds a DaemonSet on the host network by its image.
    pub fn node_agent(&self, images: &[&str]) -> Option<&'a Workload> {
        self.cluster.daemon_sets.live().find(|daemon_set| {
            let spec = &daemon_set.template().spec;
            let mut repositories = spec.containers.iter().map(|container| flat_repository(&container.image));
            spec.host_network && repositories.any(|repository| images.iter().any(|end| repository.ends_with(end)))
        })
    }

    fn cilium_with(&self, predicate: fn(&CiliumSettings) -> bool) -> Option<&'a Workload> {
        let agent = self.node_agent(&["cilium"])?;
        predicate(&self.cluster.cilium_configs.get(agent.namespace(), "cilium-config")?.data).then_some(agent)
    }
}
