//! Finds the pod and the port behind a port of a pod or a Service.

use std::{num::NonZeroU16, time::Duration};

use admin_client::AdminClient;
use api::{
    conditions,
    json::{entries, items},
    meta, pod,
    validation::names,
};
use reporting::{Context, Result, ensure};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A local client waits meanwhile, and counts towards the limit on connections.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    kind: Kind,
    pub namespace: String,
    name: String,
    port: NonZeroU16,
}

#[derive(Deserialize, PartialEq, Serialize)]
enum Kind {
    Pod,
    Service,
}

pub struct Endpoint {
    pub pod: String,
    pub port: u16,
}

impl Target {
    pub async fn resolve(&self, client: &AdminClient) -> Result<Endpoint> {
        let Target { kind, namespace, name, port } = self;
        // They become segments of a path.
        for text in [namespace, name] {
            ensure!(names::dns1123_subdomain(text).is_empty(), "{text:?} is not a valid name");
        }
        if *kind == Kind::Pod {
            let pod = self.get(client, &format!("pods/{name}")).await?;
            ensure!(pod::phase(&pod) == "Running", "pod {name} is not running");
            return Ok(Endpoint { pod: name.clone(), port: port.get() });
        }
        let service = self.get(client, &format!("services/{name}")).await?;
        let labels: Vec<_> =
            entries(&service["spec"], "selector").map(|(key, value)| format!("{key}={value}")).collect();
        ensure!(!labels.is_empty(), "Service {name} has no selector: forward to a pod");
        let pods = self.get(client, &format!("pods?labelSelector={}", labels.join(","))).await?;
        choose_endpoint(&service, port.get(), items(&pods, "items"))
    }

    async fn get(&self, client: &AdminClient, path: &str) -> Result<Value> {
        let request = client.request(Method::GET, &format!("/api/v1/namespaces/{}/{path}", self.namespace));
        let body = request.timeout(LOOKUP_TIMEOUT).fetch("find the pod").await?;
        serde_json::from_slice(&body).context("cannot find the pod")
    }
}

/// Prefers the first ready pod, so that a client's connections reach the same one.
fn choose_endpoint(service: &Value, port: u16, pods: &[Value]) -> Result<Endpoint> {
    let name = meta::name(service);
    let declared = items(&service["spec"], "ports").iter().find(|it| it["port"] == port && it["protocol"] == "TCP");
    let target_port = &declared.with_context(|| format!("Service {name} has no TCP port {port}"))?["targetPort"];
    let (pod, port) = pods
        .iter()
        .filter(|pod| pod::phase(pod) == "Running")
        .filter_map(|pod| Some((pod, port_number(pod, target_port)?)))
        .min_by_key(|(pod, _)| (meta::deletion_timestamp(pod).is_some(), !conditions::is_ready(pod)))
        .with_context(|| format!("Service {name} has no running pod with the target port {target_port}"))?;
    Ok(Endpoint { pod: meta::name(pod).to_owned(), port })
}

fn port_number(pod: &Value, target_port: &Value) -> Option<u16> {
    let containers = items(&pod["spec"], "containers").iter().chain(items(&pod["spec"], "initContainers"));
    let named = containers.flat_map(|container| items(container, "ports")).find(|port| port["name"] == *target_port);
    named.map_or(target_port, |port| &port["containerPort"]).as_u64()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn service_port_leads_to_the_target_port_of_a_ready_pod() {
        let pod = |name: &str, phase: &str, ready: &str| {
            json!({
                "metadata": {"name": name},
                "spec": {"containers": [{"ports": [{"name": name, "containerPort": 3000}]}]},
                "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        let pods = [pod("new", "Pending", "False"), pod("unready", "Running", "False"), pod("ok", "Running", "True")];
        for (protocol, target_port, expected) in [
            ("TCP", json!(8080), Some("ok:8080")),
            ("TCP", json!("unready"), Some("unready:3000")),
            ("TCP", json!("new"), None),
            ("UDP", json!(8080), None),
        ] {
            let service = json!({"spec": {"ports": [{"port": 80, "protocol": protocol, "targetPort": target_port}]}});
            let chosen = choose_endpoint(&service, 80, &pods).map(|Endpoint { pod, port }| format!("{pod}:{port}"));
            assert_eq!(chosen.ok().as_deref(), expected, "{service}");
        }
    }
}
