//! The ReferenceGrants that let the ingress reach a Service on behalf of another namespace. Pure.

use api::{
    json::{items, non_empty_str, str_field},
    net::gateway::GROUP,
};
use serde_json::Value;

/// The groups and kinds in a grant's `from` whose objects can lead the ingress to a Service. Each of them lets its
/// namespace publish the Service, so they are equivalent.
const REFERRERS: [(&str, &str); 7] = [
    ("", "Service"),
    ("networking.k8s.io", "Ingress"),
    (GROUP, "HTTPRoute"),
    (GROUP, "GRPCRoute"),
    (GROUP, "TLSRoute"),
    (GROUP, "TCPRoute"),
    (GROUP, "UDPRoute"),
];

/// Whether a grant's `spec` opens the Service of this name, in the grant's own namespace, to the namespace `from`.
pub fn permits_service(spec: &Value, from: &str, service: &str) -> bool {
    let is_from = |entry: &Value| {
        str_field(entry, "namespace") == from
            && REFERRERS.contains(&(str_field(entry, "group"), str_field(entry, "kind")))
    };
    let is_to = |entry: &Value| {
        (str_field(entry, "group"), str_field(entry, "kind")) == ("", "Service")
            && non_empty_str(entry, "name").is_none_or(|name| name == service)
    };
    items(spec, "from").iter().any(is_from) && items(spec, "to").iter().any(is_to)
}
