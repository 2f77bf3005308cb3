//! EndpointSlice: a subset of a Service's endpoints.

use api::{
    json::{int, items, non_empty_str, str_field},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use crate::{
    built_in::{
        addresses::{canonical_ip, fully_qualified},
        printer,
    },
    kind::{Kind, Strategy},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        columns: vec![
            Column::name(),
            Column::string("AddressType", "IPv4, IPv6 or FQDN.").string_at("/addressType"),
            Column::string("Ports", "The first ports."),
            Column::string("Endpoints", "The first addresses."),
            Column::age(),
        ],
        generation_fields: &["addressType", "endpoints", "ports", "metadata.labels"],
        strategy: &EndpointSlices,
        ..Kind::built_in("discovery.k8s.io", "EndpointSlice", "endpointslices")
    }
}

struct EndpointSlices;

impl Strategy for EndpointSlices {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate_endpoints(errors, object);
        validate_port_names(errors, object);
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![ports(object).into(), addresses(object).into()]
    }
}

fn validate_endpoints(errors: &mut Errors, object: &Value) {
    let kind = str_field(object, "addressType");
    let list_path = Path::root("endpoints");
    for (index, endpoint) in items(object, "endpoints").iter().enumerate() {
        let item_path = list_path.index(index);
        if let Some(node) = endpoint.get("nodeName").and_then(Value::as_str) {
            errors.invalid_each(&item_path.child("nodeName"), node, names::dns1123_subdomain(node));
        }
        let list_path = item_path.child("addresses");
        for (index, address) in items(endpoint, "addresses").iter().enumerate() {
            validate_address(errors, &list_path, index, kind, address.as_str().unwrap_or_default());
        }
    }
}

fn validate_address(errors: &mut Errors, list_path: &Path<'_>, index: usize, kind: &str, address: &str) {
    let item_path = list_path.index(index);
    match kind {
        "FQDN" if address.is_empty() => errors.required(&item_path, ""),
        "FQDN" => errors.invalid_each(&item_path, address, fully_qualified(address)),
        "IPv6" if !canonical_ip(address).is_empty() => errors.invalid_each(&item_path, address, canonical_ip(address)),
        "IPv4" | "IPv6" => {
            errors.invalid_each(&item_path, address, names::endpoint_ip(address));
            let is_ipv6 = address.contains(':');
            if names::ip(address).is_empty() && ((kind == "IPv4" && is_ipv6) || (kind == "IPv6" && !is_ipv6)) {
                // Kubernetes reports this error at `addresses`, without the index.
                errors.invalid_str(list_path, address, &format!("must be an {kind} address"));
            }
        }
        _ => {}
    }
}

fn validate_port_names(errors: &mut Errors, object: &Value) {
    let list_path = Path::root("ports");
    for (index, port) in items(object, "ports").iter().enumerate() {
        if let Some(name) = non_empty_str(port, "name") {
            errors.invalid_each(&list_path.index(index).child("name"), name, names::dns1123_label(name));
        }
    }
}

const MAX_SHOWN: usize = 3;

fn ports(object: &Value) -> String {
    let ports = items(object, "ports");
    if ports.is_empty() {
        return printer::UNSET.to_owned();
    }
    let entries = ports.iter().map(|port| int(port, "port").map_or_else(|| "*".to_owned(), |port| port.to_string()));
    shorten(entries.collect())
}

fn addresses(object: &Value) -> String {
    let endpoints = items(object, "endpoints").iter();
    let entries: Vec<String> = endpoints
        .flat_map(|endpoint| items(endpoint, "addresses"))
        .map(|address| address.as_str().unwrap_or_default().to_owned())
        .collect();
    if entries.is_empty() { printer::UNSET.to_owned() } else { shorten(entries) }
}

fn shorten(mut entries: Vec<String>) -> String {
    let hidden_count = entries.len().saturating_sub(MAX_SHOWN);
    entries.truncate(MAX_SHOWN);
    let text = entries.join(",");
    if hidden_count == 0 { text } else { format!("{text} + {hidden_count} more...") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{kind::UpdateScope, table};

    #[test]
    fn validates_endpoint_slices() {
        let table = [
            (json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}], "ports": [{"port": 1}]}), ""),
            (json!({}), "addressType"),
            (json!({"addressType": "IPv4", "endpoints": [{}]}), "endpoints[0].addresses"),
            (json!({"addressType": "IPv6", "endpoints": [{"addresses": ["10.0.0.1"]}]}), "endpoints[0].addresses"),
            (json!({"addressType": "IPv4", "ports": [{"port": 1}, {"port": 2}]}), "ports[1].name"),
        ];
        for (mut object, expected) in table {
            object["metadata"] = json!({"name": "a", "namespace": "n"});
            kind().default(&mut object);
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|c| c.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
        let (old, new) = (json!({"addressType": "IPv4"}), json!({"addressType": "IPv6"}));
        assert_eq!(kind().validate_update(&new, &old, UpdateScope::Main)[0].field, "addressType");
    }

    #[test]
    fn rows_show_ports_and_addresses() {
        let object = json!({"metadata": {"name": "a"}, "addressType": "IPv4", "ports": [{"port": 80}, {}],
            "endpoints": [{"addresses": ["10.0.0.1"]}, {"addresses": ["10.0.0.2"]}]});
        let row = table::cells(&kind(), &object, 0);
        assert_eq!(row, [json!("a"), json!("IPv4"), json!("80,*"), json!("10.0.0.1,10.0.0.2"), json!("<unknown>")]);
        assert_eq!(ports(&json!({})), "<unset>");
        assert_eq!(addresses(&json!({})), "<unset>");
    }
}
