//! The Service `kube-system/kube-dns`, from which charts and operators learn the address of cluster DNS.

use std::net::IpAddr;

use serde_json::{Value, json};

use crate::{meta, well_known::SERVICE_PROXY_NAME_LABEL};

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "kube-dns";

/// The value of [`SERVICE_PROXY_NAME_LABEL`]. Each node serves the cluster IP itself, so there are no endpoints.
/// Without the label, kube-proxy or Cilium would reject every query for that reason.
pub const PROXY_NAME: &str = "minik8s-dns";

/// Returns the built-in Service. It is single-stack, because nodes serve DNS at one address.
pub fn built_in(cluster_dns: IpAddr) -> Value {
    let labels = json!({
        "k8s-app": NAME,
        "kubernetes.io/cluster-service": "true",
        "kubernetes.io/name": "KubeDNS",
        SERVICE_PROXY_NAME_LABEL: PROXY_NAME,
    });
    json!({
        "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": labels},
        "spec": {
            "clusterIP": cluster_dns.to_string(),
            "ports": [
                {"name": "dns", "protocol": "UDP", "port": 53},
                {"name": "dns-tcp", "protocol": "TCP", "port": 53},
            ],
        },
    })
}

/// Whether a Service is the built-in one. A user's manifest that is applied over it keeps the label, but adds a
/// selector.
pub fn is_built_in(service: &Value) -> bool {
    (meta::namespace(service), meta::name(service)) == (NAMESPACE, NAME)
        && meta::label(service, SERVICE_PROXY_NAME_LABEL) == Some(PROXY_NAME)
        && service["spec"]["selector"].is_null()
}
