//! Resolves and dials in-cluster backends. Pods are reached through their node, since this machine need not be in the
//! pod network. Other hosts are dialled directly.

use std::{io, net::IpAddr, time::Duration};

use api::{
    json::{items, str_field},
    meta,
    net::dial::dial_error_message,
    well_known::SERVICE_NAME_LABEL,
};
use kinds::{
    catalog::{built_in, core},
    status::Status,
};
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    egress::{Egress, node},
    storage::{Storage, keys},
    util::{self, io::Stream},
};

const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// An address to dial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialTarget {
    /// On a node or in one of its pods.
    Node {
        node: String,
        address: IpAddr,
        port: u16,
    },
    Host(String, u16),
}

/// Picks a ready endpoint of a Service port, by number or name (empty for the only port). Any address is allowed, since
/// only privileged users configure webhooks.
pub fn service(storage: &Storage, namespace: &str, name: &str, port: &str) -> Result<DialTarget, Status> {
    let service = find_service(storage, namespace, name)?;
    if str_field(&service["spec"], "type") == "ExternalName" {
        let port = port
            .parse()
            .map_err(|_| Status::bad_request(format!("ExternalName service {name:?} requires a numeric port")))?;
        return Ok(DialTarget::Host(str_field(&service["spec"], "externalName").to_owned(), port));
    }
    pick_endpoint(storage, &service, port, |_| true)
}

/// Like [`service`], but only for pods of that namespace. Users control Endpoints, and must not reach other hosts
/// through this server.
pub fn pod_of_service(storage: &Storage, namespace: &str, name: &str, port: &str) -> Result<DialTarget, Status> {
    pick_endpoint(storage, &find_service(storage, namespace, name)?, port, |endpoint| {
        is_pod(storage, namespace, endpoint)
    })
}

fn find_service(storage: &Storage, namespace: &str, name: &str) -> Result<Value, Status> {
    let services = core("services");
    storage.find(services, namespace, name)?.ok_or_else(|| Status::not_found(services, name))
}

/// Whether the endpoint's address belongs to the pod that it references.
fn is_pod(storage: &Storage, namespace: &str, endpoint: &Value) -> bool {
    let (target_ref, address) = (&endpoint["targetRef"], &endpoint["addresses"][0]);
    let pod = storage.find(core("pods"), namespace, str_field(target_ref, "name"));
    str_field(target_ref, "kind") == "Pod"
        && address.is_string()
        && pod.is_ok_and(|pod| {
            pod.is_some_and(|pod| items(&pod["status"], "podIPs").iter().any(|entry| entry["ip"] == *address))
        })
}

fn pick_endpoint(
    storage: &Storage,
    service: &Value,
    port: &str,
    is_eligible: impl Fn(&Value) -> bool,
) -> Result<DialTarget, Status> {
    let (namespace, name) = (meta::namespace(service), meta::name(service));
    let ports = items(&service["spec"], "ports");
    let matches = |entry: &&Value| match port {
        "" => ports.len() == 1,
        port => {
            str_field(entry, "name") == port || entry["port"].as_i64().is_some_and(|number| number.to_string() == port)
        }
    };
    let Some(port) = ports.iter().find(matches) else {
        return Err(Status::service_unavailable(format!("no service port {port:?} found for service {name:?}")));
    };
    let slices = built_in().by_plural("discovery.k8s.io", "v1", "endpointslices").expect("slices are built in");
    let (range, snapshot) = (keys::collection(slices, namespace), storage.store.snapshot());
    let mut targets = Vec::new();
    for kv in snapshot.range(&range.start, &range.end) {
        let slice = storage.parse_cache.of(&*kv?);
        if meta::label(&slice, SERVICE_NAME_LABEL) == Some(name) {
            targets.extend(ready_endpoints(&slice, str_field(port, "name"), &is_eligible));
        }
    }
    match targets.len() {
        0 => Err(Status::service_unavailable(format!("no endpoints available for service {name:?}"))),
        count => Ok(targets.swap_remove(util::random::number() as usize % count)),
    }
}

/// Returns a slice's ready endpoints for a named port.
fn ready_endpoints<'a>(
    slice: &'a Value,
    port: &'a str,
    is_eligible: impl Fn(&Value) -> bool + 'a,
) -> impl Iterator<Item = DialTarget> + 'a {
    let ports = items(slice, "ports").iter().filter(move |entry| str_field(entry, "name") == port);
    let port = ports.filter_map(|entry| entry["port"].as_u64().and_then(|port| u16::try_from(port).ok())).next();
    let endpoints = items(slice, "endpoints").iter().filter(|entry| entry["conditions"]["ready"] != false);
    endpoints.filter(move |endpoint| is_eligible(endpoint)).filter_map(move |endpoint| {
        let (address, port) = (items(endpoint, "addresses").first()?.as_str()?, port?);
        Some(match (str_field(endpoint, "nodeName"), address.parse()) {
            ("", _) | (_, Err(_)) => DialTarget::Host(address.to_owned(), port),
            (node, Ok(address)) => DialTarget::Node { node: node.to_owned(), address, port },
        })
    })
}

pub async fn connect(egress: &Egress, target: &DialTarget) -> Result<Box<dyn Stream>, Status> {
    let (host, port) = match target {
        DialTarget::Node { node, address, port } => {
            // Clients retry a 503, but not the node's own error code.
            let stream = node::dial_through(egress, node, *address, *port).await;
            return Ok(Box::new(stream.map_err(|status| Status::service_unavailable(status.message))?));
        }
        DialTarget::Host(host, port) => (host, *port),
    };
    let fail = |error: &io::Error| Status::service_unavailable(dial_error_message(host.as_str(), port, error));
    let stream = match timeout(DIAL_TIMEOUT, http_client::connect(host.as_str(), port)).await {
        Ok(connected) => connected.map_err(|error| fail(&error))?,
        Err(_) => return Err(fail(&io::ErrorKind::TimedOut.into())),
    };
    stream.set_nodelay(true).map_err(|error| fail(&error))?;
    Ok(Box::new(stream))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selects_ready_endpoints() {
        let slice = json!({
        "ports": [{"name": "a", "port": 80}, {"name": "b", "port": 443}],
        "endpoints": [
            {"addresses": ["10.244.0.2"], "nodeName": "n", "conditions": {"ready": true}},
            {"addresses": ["10.244.0.3"], "nodeName": "n", "conditions": {"ready": false}},
            {"addresses": ["192.0.2.1"], "conditions": {}},
        ]});
        let node = DialTarget::Node { node: "n".into(), address: "10.244.0.2".parse().unwrap(), port: 443 };
        let found: Vec<DialTarget> = ready_endpoints(&slice, "b", |_| true).collect();
        assert_eq!(found, [node, DialTarget::Host("192.0.2.1".into(), 443)]);
        assert_eq!(ready_endpoints(&slice, "c", |_| true).count(), 0);
        assert_eq!(ready_endpoints(&slice, "b", |endpoint| endpoint["nodeName"].is_null()).count(), 1);
    }
}
