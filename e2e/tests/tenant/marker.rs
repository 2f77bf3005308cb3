//! A marker shows that the nodes have acted on a round. Without one, the invariants would hold before the tenant's
//! objects had any effect.
//!
//! It is a workload, a NetworkPolicy, a LoadBalancer Service and an Ingress with TLS in a third namespace, created
//! after the round's last write. Watches deliver changes in order, so a node that serves the marker has seen the round.
//! Its pods pull the neighbor's image, and so also show what a new pod of the neighbor would run.

use anyhow::Result;
use e2e::Cluster;
use reqwest::Method;
use serde_json::{Value, json};

use crate::{api::Api, generators::POD_PORT, neighbor, observe::Probe};

pub const NAMESPACE: &str = "marker";
/// No other Service uses a port from here on.
const FIRST_PORT: usize = 20_000;
const PORTS: usize = 5_000;
const SECRETS: &str = "/api/v1/namespaces/marker/secrets";
const POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/marker/networkpolicies";

pub struct Marker {
    name: String,
    port: u16,
}

/// Creates the namespace. A pod in it is unreachable until its own marker's policy applies.
pub fn set_up(admin: &Api) -> Result<()> {
    admin.call(Method::POST, "/api/v1/namespaces", &json!({"metadata": {"name": NAMESPACE}}))?;
    admin.call(Method::POST, POLICIES, &json!({"metadata": {"name": "deny"}, "spec": {"podSelector": {}}})).map(drop)
}

impl Marker {
    pub fn create(admin: &Api, round: usize) -> Result<Marker> {
        let marker = Marker { name: format!("round-{round}"), port: u16::try_from(FIRST_PORT + round % PORTS)? };
        neighbor::create_tls_secret(admin, &format!("{NAMESPACE}/{}", marker.name), &marker.host())?;
        for (collection, spec) in marker.specs() {
            admin.call(Method::POST, collection, &json!({"metadata": {"name": marker.name}, "spec": spec}))?;
        }
        Ok(marker)
    }

    pub fn delete(self, admin: &Api) -> Result<()> {
        for collection in self.specs().map(|(collection, _)| collection).into_iter().chain([SECRETS]) {
            admin.call(Method::DELETE, &format!("{collection}/{}", self.name), &Value::Null)?;
        }
        Ok(())
    }

    /// The requests that return the neighbor's page once each node serves the marker.
    pub fn probes(&self, cluster: &Cluster) -> Vec<Probe> {
        let mut probes = Vec::new();
        for worker in &cluster.workers {
            let url = format!("http://{}:{}/", worker.host.address, self.port);
            probes.push(Probe::external("marker's load balancer", url));
            probes.push(Probe::ingress(&format!("https://{}/", self.host()), worker));
        }
        probes
    }

    pub fn dns_name(&self) -> String {
        format!("{}.{NAMESPACE}.svc.cluster.local", self.name)
    }

    fn host(&self) -> String {
        format!("{}.marker.test", self.name)
    }

    /// Each object's collection and spec.
    fn specs(&self) -> [(&'static str, Value); 4] {
        let labels = json!({"marker": self.name});
        let container = json!({"name": "web", "image": neighbor::IMAGE, "imagePullPolicy": "Always"});
        let pod = json!({"terminationGracePeriodSeconds": 0, "containers": [container]});
        let template = json!({"metadata": {"labels": labels}, "spec": pod});
        // With the policy `Local`, each node's own pod answers.
        let service = json!({
            "type": "LoadBalancer",
            "externalTrafficPolicy": "Local",
            "allocateLoadBalancerNodePorts": false,
            "selector": labels,
            "ports": [{"port": self.port, "targetPort": POD_PORT}],
        });
        let backend = json!({"service": {"name": self.name, "port": {"number": self.port}}});
        let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
        let rule = json!({"host": self.host(), "http": {"paths": [path]}});
        let ingress = json!({"rules": [rule], "tls": [{"hosts": [self.host()], "secretName": self.name}]});
        let selector = json!({"matchLabels": labels});
        [
            (POLICIES, json!({"podSelector": selector, "ingress": [{}]})),
            ("/api/v1/namespaces/marker/services", service),
            ("/apis/networking.k8s.io/v1/namespaces/marker/ingresses", ingress),
            ("/apis/apps/v1/namespaces/marker/daemonsets", json!({"selector": selector, "template": template})),
        ]
    }
}
