//! Endpoints: the addresses behind a service, all in one object.

use std::net::IpAddr;

use api::{
    json::{int, items, str_field},
    net::join_host_port,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::{
    built_in::printer,
    kind::{Kind, Strategy, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["ep"]),
        columns: vec![
            Column::name(),
            Column::string("Endpoints", "The first addresses that are ready."),
            Column::age(),
        ],
        strategy: &EndpointsStrategy,
        deprecation_warning: "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice".into(),
        create_on_update: true,
        ..Kind::built_in("", "Endpoints", "endpoints")
    }
}

struct EndpointsStrategy;

impl Strategy for EndpointsStrategy {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate_subsets(errors, object);
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![ready_addresses(object).into()]
    }
}

fn validate_subsets(errors: &mut Errors, object: &Value) {
    let list_path = Path::root("subsets");
    for (index, subset) in items(object, "subsets").iter().enumerate() {
        let item_path = list_path.index(index);
        if items(subset, "addresses").is_empty() && items(subset, "notReadyAddresses").is_empty() {
            errors.required(&item_path, "must specify `addresses` or `notReadyAddresses`");
        }
        for key in ["addresses", "notReadyAddresses"] {
            let list_path = item_path.child(key);
            for (index, address) in items(subset, key).iter().enumerate() {
                let (item_path, ip) = (list_path.index(index), str_field(address, "ip"));
                // Kubernetes reports an unparsable address twice. The other error comes from `data/rules.txt`.
                if ip.parse::<IpAddr>().is_err() {
                    errors.invalid_str(&item_path.child("ip"), ip, "must be a valid IP address");
                }
            }
        }
        let list_path = item_path.child("ports");
        let ports = items(subset, "ports");
        for (index, _) in
            ports.iter().enumerate().filter(|(_, port)| ports.len() > 1 && str_field(port, "name").is_empty())
        {
            errors.required(&list_path.index(index).child("name"), "");
        }
    }
}

const MAX_ADDRESSES_SHOWN: usize = 3;

/// `10.0.0.1:80,10.0.0.2:80,10.0.0.3:80 + 2 more...`
fn ready_addresses(object: &Value) -> String {
    let mut endpoints = Vec::new();
    for subset in items(object, "subsets") {
        let addresses = items(subset, "addresses");
        let ports = items(subset, "ports");
        if ports.is_empty() {
            endpoints.extend(addresses.iter().map(|address| str_field(address, "ip").to_owned()));
        }
        for port in ports {
            let port = int(port, "port").unwrap_or_default();
            endpoints.extend(addresses.iter().map(|address| join_host_port(str_field(address, "ip"), port)));
        }
    }
    let hidden_count = endpoints.len().saturating_sub(MAX_ADDRESSES_SHOWN);
    endpoints.truncate(MAX_ADDRESSES_SHOWN);
    let text = printer::or_none(endpoints.join(","));
    if hidden_count == 0 { text } else { format!("{text} + {hidden_count} more...") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses_and_ports_are_checked() {
        let table = [
            (json!({"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": 80}]}), ""),
            (json!({"ports": [{"port": 80}]}), "subsets[0]"),
            (json!({"addresses": [{"ip": "127.0.0.1"}]}), "subsets[0].addresses[0].ip"),
            (json!({"addresses": [{"ip": "a"}]}), "subsets[0].addresses[0].ip subsets[0].addresses[0].ip"),
            (
                json!({"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": 80}, {"port": 0, "name": "b"}]}),
                "subsets[0].ports[0].name subsets[0].ports[1].port",
            ),
        ];
        for (subset, expected) in table {
            let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "subsets": [subset]});
            kind().default(&mut object);
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|c| c.field).collect();
            assert_eq!(fields.join(" "), expected);
        }
    }

    #[test]
    fn table_shows_three_addresses() {
        let ips: Vec<Value> = (1..=5).map(|n| json!({"ip": format!("10.0.0.{n}")})).collect();
        let object = json!({"subsets": [{"addresses": ips, "ports": [{"port": 80}]}]});
        assert_eq!(ready_addresses(&object), "10.0.0.1:80,10.0.0.2:80,10.0.0.3:80 + 2 more...");
        assert_eq!(ready_addresses(&json!({})), "<none>");
        let ipv6 = json!({"subsets": [{"addresses": [{"ip": "::1"}], "ports": [{"port": 80}]}]});
        assert_eq!(ready_addresses(&ipv6), "[::1]:80");
    }
}
