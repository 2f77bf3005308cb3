//! Adapts the endpoints of registry mirrors, which the files name as a container on Docker's network does.

use dev_cluster::registries::OWN_REGISTRY;
use image::Registries;
use netdata::dev::host_names;
use reqwest::Url;
use serde_json::{Value, json};

use super::{
    Cluster,
    field::{Field, Problem},
};
use crate::cli::{flags::Dev, parse::setting::Report};

/// Validates the mirrors and adapts them. `own_names` are host names of the cluster's own registry.
pub fn finish(cluster: &mut Cluster, field: &Field, own_names: &[String]) -> Result<(), Problem> {
    let mut registries = cluster.extras.registries.0.take();
    if registries.is_null() {
        return Ok(());
    }
    validate(&registries, field)?;
    for (registry, mirror) in registries.get_mut("mirrors").and_then(Value::as_object_mut).into_iter().flatten() {
        for endpoint in mirror.get_mut("endpoint").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(adapted) = endpoint.as_str().and_then(|url| adapt(cluster, field, registry, url, own_names)) {
                *endpoint = adapted.into();
            }
        }
    }
    // Credentials follow their endpoint to localhost.
    if let Some(configs) = registries.get_mut("configs").and_then(Value::as_object_mut) {
        for (name, config) in configs.clone() {
            if let Some(port) = host_names::OF_OTHER_TOOLS.iter().find_map(|host| name.strip_prefix(host)) {
                configs.entry(format!("localhost{port}")).or_insert(config);
            }
        }
    }
    cluster.extras.registries.0 = registries;
    Ok(())
}

fn validate(registries: &Value, field: &Field) -> Result<(), Problem> {
    let parsed = Registries::parse(&registries.to_string());
    parsed.map(drop).map_err(|cause| field.problem(cause.trim_start_matches("line 1: ")))
}

/// Makes `endpoint` the mirror of a registry that has none yet.
pub fn add(cluster: &mut Cluster, registry: &str, endpoint: &str) {
    let mirror = &mut cluster.extras.registries.0["mirrors"][registry];
    if mirror.is_null() {
        *mirror = json!({"endpoint": [endpoint]});
    }
}

/// Adds the entries of `--registries` to those of the cluster's file, which they replace.
pub fn add_registries_file(dev: &mut Dev, report: &mut Report) {
    let inline = &mut dev.from_cluster_config.registries;
    let Some(path) = dev.node.registries.as_ref().filter(|_| !inline.is_empty()) else { return };
    let file = input::read(path).map_err(|error| error.to_string()).and_then(|text| to_value(&text));
    let Ok(file) = file.inspect_err(|cause| report.problem(&path.display().to_string(), cause)) else { return };
    for (section, entries) in file.as_object().into_iter().flatten() {
        for (name, entry) in entries.as_object().into_iter().flatten() {
            inline.0[section][name] = entry.clone();
        }
    }
}

/// Parses a `registries.yaml`.
pub fn to_value(text: &str) -> Result<Value, String> {
    Registries::parse(text)?;
    let value = input::document(text).and_then(|node| node.to_value_with(input::Numbers::Strings));
    value.map_err(|error| error.to_string())
}

/// Returns the endpoint that the nodes reach, if it is another.
fn adapt(cluster: &mut Cluster, field: &Field, registry: &str, endpoint: &str, own_names: &[String]) -> Option<String> {
    let mut url = Url::parse(endpoint).ok()?;
    let host = url.host_str()?.to_owned();
    if own_names.contains(&host) {
        return Some(OWN_REGISTRY.to_owned());
    }
    if host == "localhost" || host_names::OF_OTHER_TOOLS.contains(&host.as_str()) {
        if let Some(port) = url.port() {
            let message =
                format!("nodes pull from this machine's localhost:{port}, as with --forward-host-port {port}");
            cluster.note(field, &message);
            cluster.extras.forwarded_ports.push(port);
        }
        url.set_host(Some("localhost")).ok()?;
        return Some(url.as_str().trim_end_matches('/').to_owned());
    }
    if host.contains(['.', ':']) {
        return None;
    }
    // As in kind's guide to a local registry, whose container is published at that port.
    if let Some(port) = registry.strip_prefix("localhost:").and_then(|port| port.parse::<u16>().ok()) {
        let message = format!(
            "nodes pull from this machine's {registry} in place of the container {host}; with --registry-port {port}, \
             that is the cluster's own registry"
        );
        cluster.note(field, &message);
        cluster.extras.forwarded_ports.push(port);
        return Some(format!("http://{registry}"));
    }
    let message = format!(
        "the mirror {host} works only if this machine resolves that name, which it does not for a Docker container; \
         otherwise nodes pull from {registry} itself"
    );
    cluster.note(field, &message);
    None
}
