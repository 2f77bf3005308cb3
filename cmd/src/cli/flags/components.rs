//! The flags that disable built-in components.

use api::components::{Component, Disabled};
use clap::Args;
use controllers::{ControllerId, Selection};

#[derive(Args, Clone, Debug)]
pub struct Components {
    /// Turn off the Service proxy on all nodes, for a replacement such as Cilium.
    #[arg(long, env = "MINIK8S_DISABLE_KUBE_PROXY")]
    pub disable_kube_proxy: bool,
    /// Turn off the enforcement of NetworkPolicies on all nodes.
    #[arg(long, env = "MINIK8S_DISABLE_NETWORK_POLICY")]
    pub disable_network_policy: bool,
    /// Turn off cluster DNS on all nodes. Pods still query --cluster-dns.
    #[arg(long, env = "MINIK8S_DISABLE_DNS")]
    pub disable_dns: bool,
    /// Turn off local storage: delete the StorageClass `local`. Volumes stay.
    #[arg(long, env = "MINIK8S_DISABLE_LOCAL_STORAGE")]
    pub disable_local_storage: bool,
    /// Turn off the built-in metrics.k8s.io API.
    #[arg(long, env = "MINIK8S_DISABLE_METRICS_API")]
    pub disable_metrics_api: bool,
}

impl Components {
    pub fn disabled(&self, controllers: &super::Controllers) -> Disabled {
        let selection = Selection::parse(&controllers.controllers);
        let flags = [
            (Component::KubeProxy, self.disable_kube_proxy),
            (Component::NetworkPolicy, self.disable_network_policy),
            (Component::Dns, self.disable_dns),
            (Component::LocalStorage, self.disable_local_storage),
            (Component::MetricsApi, self.disable_metrics_api),
            (Component::LoadBalancer, selection.is_ok_and(|it| !it.contains(ControllerId::LoadBalancer))),
        ];
        flags.into_iter().filter_map(|(component, is_disabled)| is_disabled.then_some(component)).collect()
    }
}
