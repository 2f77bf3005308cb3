//! Finds the values that a cluster uses, in its objects and in its hosts' sockets. Pure.
//!
//! Values keep the order in which they were found. So a seed picks the same pod's address on every run, whichever
//! address that is.

use std::net::{Ipv4Addr, SocketAddrV4};

use serde_json::{Map, Value};

use crate::api::{items, text};

/// The start of Linux's `ip_local_port_range`. Sockets from here on differ between runs.
const FIRST_EPHEMERAL_PORT: u16 = 32768;

#[derive(Clone, Debug, Default)]
pub struct Vocabulary {
    pub objects: Vec<Metadata>,
    pub endpoints: Vec<Endpoint>,
    pub hosts: Vec<String>,
    pub paths: Vec<String>,
    pub images: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Metadata {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub labels: Map<String, Value>,
    pub annotations: Map<String, Value>,
}

/// An address and a port at which something is served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub address: String,
    pub protocol: String,
    pub port: u64,
}

impl Vocabulary {
    pub fn add_object(&mut self, object: &Value) {
        let metadata = &object["metadata"];
        self.objects.push(Metadata {
            kind: text(&object["kind"]).to_owned(),
            namespace: text(&metadata["namespace"]).to_owned(),
            name: text(&metadata["name"]).to_owned(),
            uid: text(&metadata["uid"]).to_owned(),
            labels: metadata["labels"].as_object().cloned().unwrap_or_default(),
            annotations: metadata["annotations"].as_object().cloned().unwrap_or_default(),
        });
        let mut fields = Vec::new();
        collect_fields("", &object["spec"], object, &mut fields);
        collect_fields("", &object["status"], object, &mut fields);
        let addresses = fields.iter().map(|field| text(field.value)).filter(|value| value.parse::<Ipv4Addr>().is_ok());
        for Field { key, value, parent } in &fields {
            match (*key, value) {
                ("host" | "hosts", Value::String(host)) => add(&mut self.hosts, host.clone()),
                ("path", Value::String(path)) if path.starts_with('/') => add(&mut self.paths, path.clone()),
                ("image", Value::String(image)) if object["kind"] == "Pod" && parent["imageID"].is_null() => {
                    add(&mut self.images, image.clone());
                }
                ("port" | "nodePort" | "containerPort" | "Port", Value::Number(port)) => {
                    for address in addresses.clone() {
                        let endpoint = Endpoint {
                            address: address.to_owned(),
                            protocol: parent["protocol"].as_str().unwrap_or("TCP").to_owned(),
                            port: port.as_u64().unwrap_or_default(),
                        };
                        add(&mut self.endpoints, endpoint);
                    }
                }
                _ => {}
            }
        }
    }

    /// Adds the sockets that `ss -Hlntu` lists on the host with this address.
    pub fn add_sockets(&mut self, host: &str, listing: &str) {
        let mut sockets: Vec<Endpoint> = listing.lines().filter_map(|line| parse_socket(host, line)).collect();
        sockets.sort_by(|a, b| (a.port, &a.protocol).cmp(&(b.port, &b.protocol)));
        for socket in sockets {
            add(&mut self.endpoints, socket);
        }
    }
}

/// A scalar in an object, with its key and the map that has the key. A list's elements have the list's key.
struct Field<'a> {
    key: &'a str,
    value: &'a Value,
    parent: &'a Value,
}

fn collect_fields<'a>(key: &'a str, value: &'a Value, parent: &'a Value, found: &mut Vec<Field<'a>>) {
    match value {
        Value::Object(map) => map.iter().for_each(|(key, child)| collect_fields(key, child, value, found)),
        Value::Array(_) => items(value).iter().for_each(|child| collect_fields(key, child, parent, found)),
        _ => found.push(Field { key, value, parent }),
    }
}

/// Parses a line such as `udp UNCONN 0 0 0.0.0.0:8472 0.0.0.0:*`.
fn parse_socket(host: &str, line: &str) -> Option<Endpoint> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let [protocol, _state, _received, _sent, local, ..] = columns[..] else { return None };
    let port: u16 = local.rsplit(':').next()?.parse().ok()?;
    let address = match local.parse::<SocketAddrV4>() {
        Ok(socket) if socket.ip().is_private() => socket.ip().to_string(),
        _ => host.to_owned(),
    };
    (port < FIRST_EPHEMERAL_PORT).then(|| Endpoint { address, protocol: protocol.to_uppercase(), port: port.into() })
}

fn add<T: PartialEq>(values: &mut Vec<T>, value: T) {
    if !values.contains(&value) {
        values.push(value);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_endpoints_in_objects_and_sockets() {
        let mut vocabulary = Vocabulary::default();
        let spec = json!({"clusterIP": "10.96.0.10", "ports": [{"port": 53, "protocol": "UDP"}]});
        vocabulary.add_object(&json!({"kind": "Service", "spec": spec}));
        let sockets = "udp UNCONN 0 0 0.0.0.0:8472 0.0.0.0:*\ntcp LISTEN 0 9 *:80 *:*\nudp UNCONN 0 0 *:41234 *:*";
        vocabulary.add_sockets("10.77.0.11", sockets);
        let found: Vec<String> =
            vocabulary.endpoints.iter().map(|it| format!("{} {}:{}", it.protocol, it.address, it.port)).collect();
        assert_eq!(found, ["UDP 10.96.0.10:53", "TCP 10.77.0.11:80", "UDP 10.77.0.11:8472"]);
    }
}
