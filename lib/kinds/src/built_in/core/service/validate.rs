//! Validates Services.

use std::collections::HashSet;

use api::{
    json::{int, items, non_empty_str, str_field},
    meta,
    net::ip_family::Family,
    validation::{
        field::{Errors, Path},
        names,
    },
    well_known::{SOURCE_RANGES_ANNOTATION, TOPOLOGY_HINTS_ANNOTATION, TOPOLOGY_MODE_ANNOTATION},
};
use serde_json::Value;

use super::{CLUSTER_IP, EXTERNAL_NAME, HEADLESS, LOAD_BALANCER, NODE_PORT, externally_accessible, has_cluster_ip};

pub fn service(errors: &mut Errors, object: &Value) {
    let path = Path::root("spec");
    let spec = object.get("spec").unwrap_or(&Value::Null);
    match str_field(spec, "type") {
        EXTERNAL_NAME => validate_external_name(errors, &path, spec),
        kind @ (NODE_PORT | LOAD_BALANCER) if str_field(spec, "clusterIP") == HEADLESS => {
            let detail = format!("may not be set to 'None' for {kind} services");
            errors.invalid_str(&path.child("clusterIPs").index(0), HEADLESS, &detail);
        }
        _ => {}
    }
    validate_ports(errors, &path, spec);
    validate_policies(errors, &path, spec);
    validate_source_ranges_annotation(errors, object);
    if let Some(mode) = meta::annotation(object, TOPOLOGY_MODE_ANNOTATION)
        && meta::annotation(object, TOPOLOGY_HINTS_ANNOTATION).is_some_and(|hints| hints != mode)
    {
        let detail = format!("must have the same value as {TOPOLOGY_HINTS_ANNOTATION}");
        errors.invalid_str(&Path::root("metadata.annotations").key(TOPOLOGY_MODE_ANNOTATION), mode, &detail);
    }
}

fn validate_external_name(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let is_set = |key: &str| spec.get(key).is_some_and(|value| value.as_array().is_none_or(|list| !list.is_empty()));
    for key in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        // `clusterIP` is reported as `clusterIPs`.
        if is_set(key) || key == "clusterIPs" && is_set("clusterIP") {
            errors.forbidden(&path.child(key), "may not be set for ExternalName services");
        }
    }
    let field_path = path.child("externalName");
    match non_empty_str(spec, "externalName") {
        None | Some(".") => errors.required(&field_path, ""),
        Some(name) => {
            let name = name.strip_suffix('.').unwrap_or(name);
            errors.invalid_each(&field_path, name, names::dns1123_subdomain(name));
        }
    }
}

/// Validates the requested cluster IPs and families, independently of the cluster's configuration.
pub fn validate_cluster_ips(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let policy = spec.get("ipFamilyPolicy").and_then(Value::as_str);
    errors.one_of(&path.child("ipFamilyPolicy"), policy, &["SingleStack", "PreferDualStack", "RequireDualStack"]);
    let (list, families) = (path.child("ipFamilies"), items(spec, "ipFamilies"));
    let mut seen = HashSet::new();
    for (index, family) in families.iter().enumerate() {
        errors.one_of(&list.index(index), family.as_str(), &["IPv4", "IPv6"]);
        if !seen.insert(family.as_str()) {
            errors.duplicate(&list.index(index), family);
        }
    }
    let (list, raw_ips) = (path.child("clusterIPs"), items(spec, "clusterIPs"));
    let cluster_ips: Vec<&str> = raw_ips.iter().filter_map(Value::as_str).collect();
    let reject = |errors: &mut Errors, detail| errors.invalid(&list, &raw_ips.to_vec().into(), detail);
    if cluster_ips.first().is_some_and(|first| Some(*first) != non_empty_str(spec, "clusterIP")) {
        reject(errors, "must begin with `clusterIP`");
    }
    let is_headless = cluster_ips.first() == Some(&HEADLESS);
    if is_headless && cluster_ips.len() > 1 {
        reject(errors, "`None` must be the only one");
    }
    for (index, address) in cluster_ips.iter().enumerate().skip(is_headless.into()) {
        errors.invalid_each(&list.index(index), address, names::ip(address));
    }
    if cluster_ips.len() > 2 {
        reject(errors, "may hold two addresses at most");
    }
    // Compare families only if every IP is valid.
    let family = |ip: &&str| ip.parse().ok().filter(|_| names::ip(ip).is_empty()).map(Family::of);
    let Some(ip_families) = cluster_ips.iter().map(family).collect::<Option<Vec<Family>>>() else { return };
    if ip_families.len() > 1 && ip_families.iter().all(|family| *family == ip_families[0]) {
        reject(errors, "may hold one address of each family");
    }
    // Skip unknown families, which were reported above. They stay in the iterator as `None` so that the indexes line
    // up.
    let declared_families = families.iter().map(|name| Family::parse(name.as_str()?));
    for (index, (family, ip)) in declared_families.zip(&ip_families).enumerate() {
        if let Some(family) = family.filter(|family| family != ip) {
            let detail = format!("is an {} address, but `ipFamilies[{index}]` is {}", ip.name(), family.name());
            errors.invalid_str(&list.index(index), cluster_ips[index], &detail);
        }
    }
}

fn validate_ports(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let list = path.child("ports");
    let ports = items(spec, "ports");
    let headless = str_field(spec, "clusterIP") == HEADLESS;
    if ports.is_empty() && !headless && str_field(spec, "type") != EXTERNAL_NAME {
        errors.required(&list, "");
    }
    let (mut numbers, mut node_ports) = (HashSet::new(), HashSet::new());
    for (index, port) in ports.iter().enumerate() {
        let field_path = list.index(index);
        if ports.len() > 1 && str_field(port, "name").is_empty() {
            errors.required(&field_path.child("name"), "");
        }
        let (number, protocol) = (int(port, "port").unwrap_or_default(), str_field(port, "protocol"));
        if !numbers.insert((number, protocol)) {
            errors.duplicate(&field_path, &serde_json::json!({"port": number, "protocol": protocol}));
        }
        if let Some(node_port) = int(port, "nodePort").filter(|number| *number != 0)
            && !node_ports.insert((node_port, protocol))
        {
            errors.duplicate(&field_path.child("nodePort"), &node_port.into());
        }
        validate_target_port(errors, &field_path.child("targetPort"), port);
        if str_field(spec, "type") == CLUSTER_IP && int(port, "nodePort").unwrap_or_default() != 0 {
            errors.forbidden(&field_path.child("nodePort"), "may not be used when `type` is 'ClusterIP'");
        }
    }
}

fn validate_target_port(errors: &mut Errors, field_path: &Path<'_>, port: &Value) {
    match port.get("targetPort") {
        Some(Value::String(name)) => errors.invalid_each(field_path, name, names::port_name(name)),
        other => {
            let number = other.and_then(Value::as_i64).unwrap_or_default();
            for message in names::port_number(number) {
                errors.invalid(field_path, &number.into(), &message);
            }
        }
    }
}

fn validate_policies(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let field_path = path.child("externalTrafficPolicy");
    let policy = non_empty_str(spec, "externalTrafficPolicy");
    match policy {
        Some(policy) if !externally_accessible(spec) => {
            errors.invalid_str(&field_path, policy, "may only be set for externally-accessible services");
        }
        _ => errors.one_of(&field_path, policy, &["Cluster", "Local"]),
    }
    let is_load_balancer = str_field(spec, "type") == LOAD_BALANCER;
    let (field_path, port) = (path.child("healthCheckNodePort"), int(spec, "healthCheckNodePort").unwrap_or_default());
    if port != 0 && !has_health_check(spec) {
        let detail = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.invalid(&field_path, &port.into(), detail);
    } else if port != 0 {
        names::port_number(port).iter().for_each(|message| errors.invalid(&field_path, &port.into(), message));
    }
    validate_source_ranges(errors, &path.child("LoadBalancerSourceRanges"), spec);
    if let Some(class) = spec.get("loadBalancerClass").and_then(Value::as_str).filter(|_| is_load_balancer) {
        errors.invalid_each(&path.child("loadBalancerClass"), class, names::qualified_name(class));
    }
    for key in ["loadBalancerClass", "allocateLoadBalancerNodePorts"] {
        if !is_load_balancer && spec.get(key).is_some() {
            errors.forbidden(&path.child(key), "may only be used when `type` is 'LoadBalancer'");
        }
    }
}

/// Returns whether the service needs a health check node port.
pub fn has_health_check(spec: &Value) -> bool {
    str_field(spec, "type") == LOAD_BALANCER && str_field(spec, "externalTrafficPolicy") == "Local"
}

/// Validates `loadBalancerSourceRanges`, which Kubernetes reports as `LoadBalancerSourceRanges`.
fn validate_source_ranges(errors: &mut Errors, list: &Path<'_>, spec: &Value) {
    let ranges = items(spec, "loadBalancerSourceRanges");
    if !ranges.is_empty() && str_field(spec, "type") != LOAD_BALANCER {
        errors.forbidden(list, "may only be used when `type` is 'LoadBalancer'");
    }
    for (index, range) in ranges.iter().filter_map(Value::as_str).enumerate() {
        let network = range.trim();
        errors.invalid_each(&list.index(index), network, names::cidr(network));
    }
}

fn validate_source_ranges_annotation(errors: &mut Errors, service: &Value) {
    let Some(ranges) = meta::annotation(service, SOURCE_RANGES_ANNOTATION) else { return };
    if !items(&service["spec"], "loadBalancerSourceRanges").is_empty() {
        return;
    }
    let annotations = Path::root("metadata.annotations");
    let field_path = annotations.key(SOURCE_RANGES_ANNOTATION);
    if str_field(&service["spec"], "type") != LOAD_BALANCER {
        errors.forbidden(&field_path, "may only be set on a Service of type LoadBalancer");
    }
    if !ranges.trim().is_empty() {
        for network in ranges.split(',').map(str::trim) {
            errors.invalid_each(&field_path, network, names::cidr(network));
        }
    }
}

/// Validates an update. Allocated IPs and ports are immutable, since clients depend on them.
pub fn update(errors: &mut Errors, new: &Value, old: &Value) {
    let path = Path::root("spec");
    let (new, old) = (new.get("spec").unwrap_or(&Value::Null), old.get("spec").unwrap_or(&Value::Null));
    if [new, old].iter().all(|spec| str_field(spec, "type") == LOAD_BALANCER) {
        let field_path = path.child("loadBalancerClass");
        errors.immutable(&field_path, new.get("loadBalancerClass"), old.get("loadBalancerClass"));
    }
    let port = |spec: &Value| int(spec, "healthCheckNodePort").unwrap_or_default();
    if has_health_check(new) && has_health_check(old) && port(new) != port(old) {
        errors.forbidden(&path.child("healthCheckNodePort"), "field is immutable");
    }
    if !has_cluster_ip(new) || !has_cluster_ip(old) {
        return;
    }
    let (before, after) = (items(old, "clusterIPs"), items(new, "clusterIPs"));
    let is_address = |ip: &Value| ip.as_str().is_some_and(|ip| ip == HEADLESS || names::ip(ip).is_empty());
    let changed = before.iter().zip(after).position(|(before, after)| before != after && is_address(after));
    if let Some(index) = changed {
        let value = new.get("clusterIPs").unwrap_or(&Value::Null);
        errors.invalid(&path.child("clusterIPs").index(index), value, "may not change once set");
    }
    let headless = |spec: &Value| str_field(spec, "clusterIP") == HEADLESS;
    let (before, after) = (items(old, "ipFamilies"), items(new, "ipFamilies"));
    let is_family = |name: &Value| name.as_str().and_then(Family::parse).is_some();
    let changed = before.iter().zip(after).any(|(before, after)| before != after && is_family(after));
    if !headless(old) && !headless(new) && changed {
        errors.invalid(&path.child("ipFamilies").index(0), &after.to_vec().into(), "may not change once set");
    }
}

/// Returns Kubernetes' warnings for ignored and deprecated fields.
pub fn warnings(object: &Value) -> Vec<String> {
    let spec = object.get("spec").unwrap_or(&Value::Null);
    let external_name = str_field(spec, "type") == EXTERNAL_NAME;
    let headless = str_field(spec, "clusterIP") == HEADLESS && matches!(str_field(spec, "type"), "" | "ClusterIP");
    let external_ips = !items(spec, "externalIPs").is_empty();
    let mut out = Vec::new();
    let mut warn_if = |applies: bool, message: &str| out.extend(applies.then(|| message.to_owned()));
    warn_if(
        object["metadata"]["annotations"].get(TOPOLOGY_HINTS_ANNOTATION).is_some(),
        "annotation service.kubernetes.io/topology-aware-hints is deprecated, please use service.kubernetes.io/topology-mode instead",
    );
    warn_if(
        headless && non_empty_str(spec, "loadBalancerIP").is_some(),
        "spec.loadBalancerIP is ignored for headless services",
    );
    warn_if(headless && external_ips, "spec.externalIPs is ignored for headless services");
    let has_affinity = non_empty_str(spec, "sessionAffinity").is_some_and(|affinity| affinity != "None");
    warn_if(headless && has_affinity, "spec.SessionAffinity is ignored for headless services");
    warn_if(
        external_ips && !headless && !external_name,
        "spec.externalIPs is deprecated and may no longer be implemented in some clusters",
    );
    warn_if(external_ips && external_name, "spec.externalIPs is ignored when spec.type is \"ExternalName\"");
    let has_external_name = non_empty_str(spec, "externalName").is_some();
    warn_if(has_external_name && !external_name, "spec.externalName is ignored when spec.type is not \"ExternalName\"");
    warn_if(
        str_field(spec, "trafficDistribution") == "PreferClose",
        "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"",
    );
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::built_in::core::service::kind;

    fn errors_of(spec: Value) -> String {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
        kind().default(&mut object);
        kind().validate(&object).iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn validates_services() {
        let table = [
            (json!({"ports": [{"port": 80, "targetPort": "http"}]}), ""),
            (json!({"clusterIP": "None"}), ""),
            (json!({"type": "ExternalName", "externalName": "a.b."}), ""),
            (json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30090}]}), ""),
            (json!({"ports": [{"port": 53, "name": "a"}, {"port": 53, "name": "b", "protocol": "UDP"}]}), ""),
            (json!({}), "spec.ports: Required value"),
            (
                json!({"type": "Magic", "ports": [{"port": 80}]}),
                "spec.type: Unsupported value: \"Magic\": supported values: \"ClusterIP\", \"ExternalName\", \
                 \"LoadBalancer\", \"NodePort\"",
            ),
            (
                json!({"ports": [{"port": 80, "nodePort": 30090}]}),
                "spec.ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'",
            ),
            (json!({"ports": [{"port": 80}, {"port": 81, "name": "b"}]}), "spec.ports[0].name: Required value"),
            (
                json!({"ports": [{"port": 80, "name": "a"}, {"port": 80, "name": "b"}]}),
                "spec.ports[1]: Duplicate value: {\"port\":80,\"protocol\":\"TCP\"}",
            ),
            (json!({"type": "ExternalName"}), "spec.externalName: Required value"),
            (
                json!({"type": "ExternalName", "externalName": "a", "clusterIP": "10.96.0.1"}),
                "spec.clusterIPs: Forbidden: may not be set for ExternalName services",
            ),
            (
                json!({"type": "NodePort", "clusterIP": "None", "ports": [{"port": 80}]}),
                "spec.clusterIPs[0]: Invalid value: \"None\": may not be set to 'None' for NodePort services",
            ),
            (
                json!({"ports": [{"port": 80}], "externalTrafficPolicy": "Local"}),
                "spec.externalTrafficPolicy: Invalid value: \"Local\": may only be set for externally-accessible services",
            ),
        ];
        for (spec, expected) in table {
            assert_eq!(errors_of(spec.clone()), expected, "{spec}");
        }
    }

    #[test]
    fn addresses_are_of_different_families() {
        let table = [
            (json!(["10.96.0.1", "fd00::1"]), json!(["IPv4", "IPv6"]), ""),
            (json!(["10.96.0.1"]), json!(["IPv4", "IPv6"]), ""),
            (json!(["10.96.0.1", "10.96.0.2"]), json!(null), "spec.clusterIPs"),
            (json!(["10.96.0.1", "10.96.0.2"]), json!(["IPv4", "IPv6"]), "spec.clusterIPs spec.clusterIPs[1]"),
            (json!(["10.96.0.1", "fd00::1", "fd00::2"]), json!(null), "spec.clusterIPs"),
            (json!(["10.96.0.1", "fd00::1"]), json!(["IPv6", "IPv4"]), "spec.clusterIPs[0] spec.clusterIPs[1]"),
            (json!(["10.96.0.1"]), json!(["IPv4", "IPv4"]), "spec.ipFamilies[1]"),
            (json!(["10.96.0.1"]), json!(["IPv4", "IPv6", "IPv4"]), "spec.ipFamilies[2]"),
            (json!(["10.96.0.1", "x"]), json!(["IPv6"]), "spec.clusterIPs[1]"),
            (json!(["x"]), json!(["IPv5"]), "spec.ipFamilies[0] spec.clusterIPs[0]"),
            (json!(["None", "fd00::1"]), json!(["IPv6"]), "spec.clusterIPs"),
        ];
        for (ips, families, expected) in table {
            let spec = json!({"clusterIP": ips[0], "clusterIPs": ips, "ipFamilies": families});
            let mut errors = Errors::new();
            validate_cluster_ips(&mut errors, &Path::root("spec"), &spec);
            let fields: Vec<&str> = errors.causes.iter().map(|cause| &*cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{ips} {families}");
        }
    }

    #[test]
    fn cluster_ips_are_immutable() {
        let service = |kind: &str, ip: &str| json!({"spec": {"type": kind, "clusterIP": ip, "clusterIPs": [ip]}});
        let table = [
            (service("ClusterIP", "10.96.0.1"), 0),
            (service("ClusterIP", "10.96.0.2"), 1),
            (service("ExternalName", ""), 0),
            (json!({"spec": {"clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1", "fd00::1"]}}), 0),
            (json!({"spec": {"clusterIP": "fd00::1", "clusterIPs": ["fd00::1", "10.96.0.1"]}}), 1),
        ];
        for (new, count) in table {
            let mut errors = Errors::new();
            update(&mut errors, &new, &service("ClusterIP", "10.96.0.1"));
            assert_eq!(errors.causes.len(), count, "{new}");
        }
    }

    #[test]
    fn warns_about_ignored_fields() {
        for (spec, expected) in [
            (
                json!({"clusterIP": "None", "sessionAffinity": "ClientIP"}),
                vec!["spec.SessionAffinity is ignored for headless services"],
            ),
            (
                json!({"externalName": "a.b"}),
                vec!["spec.externalName is ignored when spec.type is not \"ExternalName\""],
            ),
            (
                json!({"externalIPs": ["192.0.2.1"]}),
                vec!["spec.externalIPs is deprecated and may no longer be implemented in some clusters"],
            ),
            (json!({"type": "ExternalName", "externalName": "a.b"}), vec![]),
        ] {
            assert_eq!(warnings(&json!({"metadata": {}, "spec": spec})), expected, "{spec}");
        }
    }
}
