//! The table columns of `kubectl get services`.

use api::json::{int, items, str_field};
use serde_json::Value;

use crate::{built_in::printer, table::Column};

pub const CELL_FIELDS: &[&str] = &[
    "spec.type",
    "spec.clusterIP",
    "spec.clusterIPs",
    "spec.externalIPs",
    "spec.externalName",
    "spec.ports.port",
    "spec.ports.nodePort",
    "spec.ports.protocol",
    "spec.selector",
    "status.loadBalancer",
];

pub fn columns() -> Vec<Column> {
    vec![
        Column::name(),
        Column::string("Type", "How the service is reached.").string_at("/spec/type"),
        Column::string("Cluster-IP", "The cluster IP."),
        Column::string("External-IP", "The external IPs."),
        Column::string("Port(s)", "The service ports and their node ports."),
        Column::age(),
        Column::string("Selector", "The pod selector.").wide(),
    ]
}

pub fn cells(object: &Value) -> Vec<Value> {
    let spec = object.get("spec").unwrap_or(&Value::Null);
    vec![
        cluster_ip(spec).into(),
        external_ips(object, spec).into(),
        ports(spec).into(),
        printer::labels(spec, "selector").into(),
    ]
}

fn cluster_ip(spec: &Value) -> String {
    match items(spec, "clusterIPs").first().and_then(Value::as_str) {
        Some(ip) if !ip.is_empty() => ip.to_owned(),
        _ => printer::text_or_none(spec, "clusterIP"),
    }
}

fn external_ips(object: &Value, spec: &Value) -> String {
    let spec_ips: Vec<&str> = items(spec, "externalIPs").iter().filter_map(Value::as_str).collect();
    match str_field(spec, "type") {
        "ExternalName" => printer::text_or_none(spec, "externalName"),
        "LoadBalancer" => {
            let mut addresses = printer::balancer_addresses(object);
            addresses.extend(spec_ips);
            if addresses.is_empty() { "<pending>".to_owned() } else { addresses.join(",") }
        }
        _ => printer::or_none(spec_ips.join(",")),
    }
}

/// `80/TCP,443:30443/TCP`
fn ports(spec: &Value) -> String {
    let ports = items(spec, "ports").iter().map(|port| {
        let number = int(port, "port").unwrap_or_default();
        let protocol = str_field(port, "protocol");
        match int(port, "nodePort") {
            Some(node_port) if node_port > 0 => format!("{number}:{node_port}/{protocol}"),
            _ => format!("{number}/{protocol}"),
        }
    });
    printer::or_none(ports.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{built_in::core::service::kind, table};

    #[test]
    fn table_rows_by_service_type() {
        let table = [
            (
                json!({"spec": {"type": "ClusterIP", "clusterIP": "10.96.0.1", "selector": {"a": "b"},
                    "ports": [{"port": 80, "protocol": "TCP"}]}}),
                ["ClusterIP", "10.96.0.1", "<none>", "80/TCP", "a=b"],
            ),
            (
                json!({"spec": {"type": "NodePort", "clusterIP": "10.96.0.2", "externalIPs": ["1.2.3.4"],
                    "ports": [{"port": 80, "nodePort": 30080, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]}}),
                ["NodePort", "10.96.0.2", "1.2.3.4", "80:30080/TCP,53/UDP", "<none>"],
            ),
            (
                json!({"spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.3"}}),
                ["LoadBalancer", "10.96.0.3", "<pending>", "<none>", "<none>"],
            ),
            (
                json!({"spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.3"},
                    "status": {"loadBalancer": {"ingress": [{"ip": "9.9.9.9"}]}}}),
                ["LoadBalancer", "10.96.0.3", "9.9.9.9", "<none>", "<none>"],
            ),
            (
                json!({"spec": {"type": "ExternalName", "externalName": "example.com"}}),
                ["ExternalName", "<none>", "example.com", "<none>", "<none>"],
            ),
            (
                json!({"spec": {"type": "ClusterIP", "clusterIP": "None"}}),
                ["ClusterIP", "None", "<none>", "<none>", "<none>"],
            ),
        ];
        for (object, [ty, ip, external, ports, selector]) in table {
            let row = table::cells(&kind(), &object, 0);
            assert_eq!(row[1..5], [ty.into(), ip.into(), external.into(), ports.into()] as [Value; 4]);
            assert_eq!(row[6], selector);
        }
    }
}
