//! Service defaulting, and the allocated fields that an update carries over.

use std::collections::BTreeSet;

use api::json::{
    copy_field, int, items, items_mut, non_empty_str, object_mut, set_default, set_default_str, str_field,
};
use serde_json::{Map, Value, json};

use super::{
    EXTERNAL_NAME, LOAD_BALANCER, NODE_PORT, externally_accessible, has_cluster_ip, validate::has_health_check,
};

/// The default `ClientIP` session affinity timeout.
const AFFINITY_SECONDS: i64 = 10_800;

pub fn service(object: &mut Value) {
    let spec = object_mut(object, "spec");
    if str_field(spec, "sessionAffinity") == "ClientIP" {
        let client_ip = object_mut(object_mut(spec, "sessionAffinityConfig"), "clientIP");
        set_default(client_ip, "timeoutSeconds", AFFINITY_SECONDS);
    } else {
        unset(spec, "sessionAffinityConfig");
    }
    for port in items_mut(spec, "ports") {
        let unset = port.get("targetPort").is_none_or(|target| target == 0 || target == "");
        if unset {
            let number = int(port, "port").unwrap_or_default();
            port["targetPort"] = number.into();
        }
    }
    if externally_accessible(spec) {
        set_default_str(spec, "externalTrafficPolicy", "Cluster");
    }
    if str_field(spec, "type") == LOAD_BALANCER {
        set_default(spec, "allocateLoadBalancerNodePorts", true);
    }
    if str_field(spec, "type") != EXTERNAL_NAME {
        set_default(spec, "internalTrafficPolicy", "Cluster");
    } else if matches!(str_field(spec, "internalTrafficPolicy"), "Cluster" | "Local") {
        unset(spec, "internalTrafficPolicy");
    }
    let is_load_balancer = str_field(spec, "type") == LOAD_BALANCER;
    let balancer = object.get_mut("status").and_then(|status| status.get_mut("loadBalancer"));
    for entry in balancer.into_iter().filter(|_| is_load_balancer).flat_map(|balancer| items_mut(balancer, "ingress")) {
        if !str_field(entry, "ip").is_empty() {
            set_default(entry, "ipMode", "VIP");
        }
    }
}

/// Defaults `clusterIPs` from `clusterIP`.
pub fn default_cluster_ips(spec: &mut Value) {
    if let Some(cluster_ip) = non_empty_str(spec, "clusterIP").filter(|_| items(spec, "clusterIPs").is_empty()) {
        spec["clusterIPs"] = json!([cluster_ip]);
    }
}

/// Keeps allocations that an update omits, and drops those that a new type does not use.
pub fn carry_over(new: &mut Value, old: &Value) {
    let old = old.get("spec").unwrap_or(&Value::Null);
    let new = object_mut(new, "spec");
    if has_cluster_ip(old) && has_cluster_ip(new) {
        for key in ["ipFamilies", "ipFamilyPolicy"] {
            if new.get(key).is_none() {
                copy_field(new, old, key);
            }
        }
        // If the client changes only `clusterIP`, derive `clusterIPs` from it again.
        if str_field(new, "clusterIP") != str_field(old, "clusterIP") && new.get("clusterIPs") == old.get("clusterIPs")
        {
            unset(new, "clusterIPs");
        }
        default_cluster_ips(new);
        for key in ["clusterIP", "clusterIPs"] {
            if str_field(new, key).is_empty() && items(new, key).is_empty() {
                copy_field(new, old, key);
            }
        }
        let is_single_stack = str_field(new, "ipFamilyPolicy") == "SingleStack";
        // Only the primary IP was sent: keep the secondary too.
        if !is_single_stack
            && str_field(new, "clusterIP") == str_field(old, "clusterIP")
            && items(new, "clusterIPs").len() == 1
        {
            copy_field(new, old, "clusterIPs");
        }
        if is_single_stack {
            // Switching to `SingleStack` with unchanged lists keeps their first entries.
            for key in ["ipFamilies", "clusterIPs"] {
                if new.get(key) == old.get(key) {
                    new.get_mut(key).and_then(Value::as_array_mut).into_iter().for_each(|values| values.truncate(1));
                }
            }
        }
    }
    if allocates_node_ports(old) && allocates_node_ports(new) {
        keep_node_ports(new, old);
    }
    if has_health_check(old) && has_health_check(new) && int(new, "healthCheckNodePort").unwrap_or_default() == 0 {
        copy_field(new, old, "healthCheckNodePort");
    }
    drop_old_type_fields(new, old);
}

/// Returns whether node ports are allocated automatically.
fn allocates_node_ports(spec: &Value) -> bool {
    match str_field(spec, "type") {
        NODE_PORT => true,
        LOAD_BALANCER => spec.get("allocateLoadBalancerNodePorts") != Some(&Value::Bool(false)),
        _ => false,
    }
}

/// Carries over node ports, matching ports by name.
fn keep_node_ports(new: &mut Value, old: &Value) {
    let mut taken = node_ports(new);
    for port in items_mut(new, "ports").iter_mut().filter(|port| int(port, "nodePort").unwrap_or_default() == 0) {
        let old_port =
            items(old, "ports").iter().find(|old_port| str_field(old_port, "name") == str_field(port, "name"));
        let number = old_port.and_then(|old_port| int(old_port, "nodePort"));
        if let Some(number) = number.filter(|number| *number != 0 && taken.insert(*number)) {
            port["nodePort"] = number.into();
        }
    }
}

fn node_ports(spec: &Value) -> BTreeSet<i64> {
    items(spec, "ports").iter().filter_map(|port| int(port, "nodePort")).filter(|port| *port != 0).collect()
}

/// Drops unchanged fields of the old type, which clients send along when they change only the type.
fn drop_old_type_fields(new: &mut Value, old: &Value) {
    let unchanged = |new: &Value, key: &str| new.get(key) == old.get(key);
    if has_cluster_ip(old) && !has_cluster_ip(new) {
        if unchanged(new, "clusterIP") || str_field(new, "clusterIP").is_empty() && unchanged(new, "clusterIPs") {
            unset(new, "clusterIP");
            unset(new, "clusterIPs");
        }
        for key in ["ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"] {
            if unchanged(new, key) {
                unset(new, key);
            }
        }
    }
    let may_have_ports = |spec: &Value| matches!(str_field(spec, "type"), NODE_PORT | LOAD_BALANCER);
    if may_have_ports(old) && !may_have_ports(new) && node_ports(new).is_subset(&node_ports(old)) {
        for port in items_mut(new, "ports") {
            unset(port, "nodePort");
        }
    }
    if str_field(old, "type") == LOAD_BALANCER && str_field(new, "type") != LOAD_BALANCER {
        for key in ["allocateLoadBalancerNodePorts", "loadBalancerClass"] {
            if unchanged(new, key) {
                unset(new, key);
            }
        }
    }
    if has_health_check(old) && !has_health_check(new) && unchanged(new, "healthCheckNodePort") {
        unset(new, "healthCheckNodePort");
    }
    if !externally_accessible(new) && unchanged(new, "externalTrafficPolicy") {
        unset(new, "externalTrafficPolicy");
    }
}

fn unset(object: &mut Value, key: &str) {
    if let Some(fields) = object.as_object_mut() {
        Map::remove(fields, key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::built_in::core::service::kind;

    #[test]
    fn defaults_minimal_service() {
        let mut object = json!({"spec": {"selector": {"a": "b"}, "ports": [{"port": 80}]}});
        kind().default(&mut object);
        let expected = json!({"spec": {"selector": {"a": "b"}, "type": "ClusterIP", "sessionAffinity": "None",
            "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}], "internalTrafficPolicy": "Cluster"}});
        assert_eq!(object, expected);
        kind().default(&mut object);
        assert_eq!(object, expected, "idempotent");
    }

    #[test]
    fn defaults_follow_the_type() {
        let table = [
            (json!({"type": "NodePort"}), "externalTrafficPolicy", json!("Cluster")),
            (json!({"type": "LoadBalancer"}), "allocateLoadBalancerNodePorts", json!(true)),
            (json!({"type": "ExternalName"}), "internalTrafficPolicy", Value::Null),
            (json!({"type": "ExternalName"}), "ipFamilies", Value::Null),
            (
                json!({"sessionAffinity": "ClientIP"}),
                "sessionAffinityConfig",
                json!({"clientIP": {"timeoutSeconds": 10800}}),
            ),
        ];
        for (spec, field, expected) in table {
            let mut object = json!({"spec": spec});
            kind().default(&mut object);
            assert_eq!(object["spec"][field], expected, "{spec} {field}");
        }
    }

    #[test]
    fn health_check_port_follows_traffic_policy() {
        let old =
            json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30001}});
        let mut new = old.clone();
        new["spec"]["externalTrafficPolicy"] = "Cluster".into();
        carry_over(&mut new, &old);
        assert_eq!(new["spec"].get("healthCheckNodePort"), None);
        for allocates in [true, false] {
            let mut old = old.clone();
            old["spec"]["allocateLoadBalancerNodePorts"] = allocates.into();
            let mut new = old.clone();
            unset(&mut new["spec"], "healthCheckNodePort");
            carry_over(&mut new, &old);
            assert_eq!(new, old);
        }
    }

    #[test]
    fn node_ports_are_kept_by_name() {
        let port = |name: &str, port: u64, node_port: u64| json!({"name": name, "port": port, "nodePort": node_port});
        let spec = |ports: [Value; 2]| json!({"spec": {"type": "NodePort", "ports": ports}});
        let old = spec([port("a", 81, 30001), port("b", 82, 30002)]);
        for (input, expected) in [
            ([port("b", 81, 0), port("a", 83, 0)], [30002, 30001]),
            ([port("c", 81, 0), port("a", 82, 0)], [0, 30001]),
            ([port("c", 81, 30001), port("a", 82, 0)], [30001, 0]),
        ] {
            let mut new = spec(input);
            carry_over(&mut new, &old);
            let node_ports =
                items(&new["spec"], "ports").iter().map(|port| port["nodePort"].as_u64().unwrap_or_default());
            assert_eq!(node_ports.collect::<Vec<_>>(), expected, "{new}");
        }
    }

    #[test]
    fn type_change_drops_old_node_ports() {
        let [a, b] = [80, 81].map(|port| json!({"port": port, "nodePort": 30000 + port}));
        let old = json!({"spec": {"type": "NodePort", "ports": [a, b]}});
        let foreign = json!([{"port": 80, "nodePort": 30099}]);
        for (ports, expected) in [
            (json!([b, a]), json!([{"port": 81}, {"port": 80}])),
            (json!([b, {"port": 82}]), json!([{"port": 81}, {"port": 82}])),
            // A new node port is kept, so that validation reports it.
            (foreign.clone(), foreign),
        ] {
            let mut new = json!({"spec": {"type": "ClusterIP", "ports": ports}});
            carry_over(&mut new, &old);
            assert_eq!(new["spec"]["ports"], expected, "{ports}");
        }
    }

    #[test]
    fn updates_keep_allocated_values() {
        let old = json!({"spec": {"type": "NodePort", "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"],
            "externalTrafficPolicy": "Cluster", "ports": [{"port": 80, "protocol": "TCP", "nodePort": 30080}]}});
        let mut replaced = json!({"spec": {"type": "NodePort", "externalTrafficPolicy": "Cluster",
            "ports": [{"port": 80, "protocol": "TCP"}]}});
        carry_over(&mut replaced, &old);
        assert_eq!(replaced, old);
        let mut to_cluster_ip = old.clone();
        to_cluster_ip["spec"]["type"] = "ClusterIP".into();
        carry_over(&mut to_cluster_ip, &old);
        assert_eq!(
            to_cluster_ip,
            json!({"spec": {"type": "ClusterIP", "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"],
                "ports": [{"port": 80, "protocol": "TCP"}]}})
        );
        let old_dual = json!({"spec": {"type": "ClusterIP", "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9", "fd00::9"],
            "ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]}});
        let mut to_single_stack = old_dual.clone();
        to_single_stack["spec"]["ipFamilyPolicy"] = "SingleStack".into();
        carry_over(&mut to_single_stack, &old_dual);
        assert_eq!(to_single_stack["spec"]["clusterIPs"], json!(["10.96.0.9"]));
        assert_eq!(to_single_stack["spec"]["ipFamilies"], json!(["IPv4"]));
        let mut to_external_name = old.clone();
        to_external_name["spec"]["type"] = "ExternalName".into();
        carry_over(&mut to_external_name, &old);
        assert_eq!(to_external_name["spec"].get("clusterIP"), None);
    }
}
