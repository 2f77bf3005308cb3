//! Node: a machine that runs pods.

use std::{cmp::Ordering, collections::HashSet};

use api::{
    json::{items, set_default, str_field, sync_singular_field},
    meta,
    net::{
        cidr::Cidr,
        ip_family::{Family, HasIpFamily},
    },
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use super::resource_names::{amounts, check_amount};
use crate::{
    built_in::printer,
    kind::{Claim, Kind, Scope, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

mod annotations;

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["no"]),
        scope: Scope::Cluster,
        subresources: vec![Subresource::proxy("NodeProxyOptions"), Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Status", "The status of the node."),
            Column::string("Roles", "The roles of the node."),
            Column::age(),
            Column::string("Version", "The kubelet version.").string_at("/status/nodeInfo/kubeletVersion"),
            Column::string("Internal-IP", "The internal IP of the node.").wide(),
            Column::string("External-IP", "The external IP of the node.").wide(),
            Column::string("OS-Image", "The OS image.").wide(),
            Column::string("Kernel-Version", "The kernel version.").wide(),
            Column::string("Container-Runtime", "The container runtime and its version.").wide(),
        ],
        selectable_fields: cow_strs(&["spec.unschedulable"]),
        generation_fields: &[],
        strategy: &Nodes,
        create_keeps_status: true,
        claim: Some(Claim::NodeName),
        ..Kind::built_in("", "Node", "nodes")
    }
}

struct Nodes;

impl Strategy for Nodes {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec") {
            sync_singular_field(spec, "podCIDR", "podCIDRs");
        }
        if let Some(status) = object.get_mut("status")
            && let Some(capacity) = status.get("capacity").cloned()
        {
            set_default(status, "allocatable", capacity);
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let pod_cidrs = items(&object["spec"], "podCIDRs");
        let families: HashSet<Family> =
            pod_cidrs.iter().filter_map(|text| Some(text.as_str()?.parse::<Cidr>().ok()?.family())).collect();
        if pod_cidrs.len() > 1 && families.len() != pod_cidrs.len() {
            errors.invalid(&Path::root("spec.podCIDRs"), &pod_cidrs.into(), "must be one of each family");
        }
        let status = &object["status"];
        let path = Path::root("status");
        for key in ["capacity", "allocatable"] {
            let list_path = path.child(key);
            amounts(status, key).for_each(|(name, amount)| check_amount(errors, &list_path.child(name), name, amount));
        }
        validate_declared_features(errors, status);
        annotations::validate(errors, object);
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        let capacity = &object["status"]["nodeInfo"]["swap"]["capacity"];
        if capacity.as_i64().is_some_and(|bytes| bytes <= 0) {
            errors.invalid(&Path::root("status.nodeInfo.swap.capacity"), capacity, "must be greater than zero");
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        // A stored duplicate must not block the kubelet's status updates.
        if duplicate_addresses(old).next().is_none() {
            for (index, address) in duplicate_addresses(new) {
                errors.duplicate(&Path::root("status.addresses").index(index), address);
            }
        }
        let path = Path::root("spec");
        for (key, can_set_later) in [("podCIDRs", true), ("providerID", true), ("externalID", false)] {
            let (previous, updated) = (old["spec"].get(key), new["spec"].get(key));
            match key {
                _ if previous == updated || previous.is_none() && can_set_later => {}
                "providerID" => errors.immutable(&path.child(key), updated, previous),
                // Routes and pod IPs derive from the CIDRs, so they are set once.
                _ => errors.forbidden(&path.child(key), "may not change"),
            }
        }
    }

    fn cell_fields(&self) -> Option<&'static [&'static str]> {
        Some(&[
            "metadata.labels",
            "spec.unschedulable",
            "status.addresses",
            "status.conditions.status",
            "status.conditions.type",
            "status.nodeInfo",
        ])
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let status = object.get("status").unwrap_or(&Value::Null);
        let info = status.get("nodeInfo").unwrap_or(&Value::Null);
        let or_unknown = |key| printer::or_text(str_field(info, key), "<unknown>");
        let kernel = match str_field(info, "architecture") {
            "" => or_unknown("kernelVersion").to_owned(),
            architecture => format!("{} ({architecture})", or_unknown("kernelVersion")),
        };
        vec![
            format_status(object).into(),
            roles(object).into(),
            address(status, "InternalIP").into(),
            address(status, "ExternalIP").into(),
            or_unknown("osImage").into(),
            kernel.into(),
            or_unknown("containerRuntimeVersion").into(),
        ]
    }
}

fn duplicate_addresses(node: &Value) -> impl Iterator<Item = (usize, &Value)> {
    let mut seen = HashSet::new();
    items(&node["status"], "addresses").iter().enumerate().filter(move |(_, address)| !seen.insert(*address))
}

fn is_unschedulable(object: &Value) -> bool {
    object.pointer("/spec/unschedulable") == Some(&Value::Bool(true))
}

/// `Ready,SchedulingDisabled`
fn format_status(object: &Value) -> String {
    let status = object.get("status").unwrap_or(&Value::Null);
    let ready = items(status, "conditions").iter().find(|condition| str_field(condition, "type") == "Ready");
    let mut status_text = match ready.map(|condition| str_field(condition, "status")) {
        Some("True") => "Ready".to_owned(),
        Some(_) => "NotReady".to_owned(),
        None => "Unknown".to_owned(),
    };
    if is_unschedulable(object) {
        status_text += ",SchedulingDisabled";
    }
    status_text
}

/// Reads roles from `node-role.kubernetes.io/*` keys and the `kubernetes.io/role` value.
fn roles(object: &Value) -> String {
    let labels = meta::labels(object).into_iter().flatten();
    let mut roles: Vec<&str> = labels
        .filter_map(|(key, value)| match key.strip_prefix("node-role.kubernetes.io/") {
            Some(role) => Some(role),
            None if key == "kubernetes.io/role" => value.as_str(),
            None => None,
        })
        .filter(|role| !role.is_empty())
        .collect();
    roles.sort_unstable();
    roles.dedup();
    printer::or_none(roles.join(","))
}

fn address(status: &Value, kind: &str) -> String {
    let found = items(status, "addresses").iter().find(|address| str_field(address, "type") == kind);
    printer::or_text(found.map(|address| str_field(address, "address")).unwrap_or_default(), printer::NONE)
}

/// Validates `declaredFeatures`: sorted names such as `MyFeature` or `MyFeature/subFeature`.
fn validate_declared_features(errors: &mut Errors, status: &Value) {
    let path = Path::root("status");
    let (list_path, mut previous) = (path.child("declaredFeatures"), "");
    for (index, name) in items(status, "declaredFeatures").iter().filter_map(Value::as_str).enumerate() {
        let item_path = list_path.index(index);
        let is_segment = |key: &str| {
            key.starts_with(|first: char| first.is_ascii_alphabetic()) && key.bytes().all(|b| b.is_ascii_alphanumeric())
        };
        if !name.starts_with(|first: char| first.is_ascii_uppercase()) || !name.split('/').all(is_segment) {
            errors.invalid_str(
                &item_path,
                name,
                "must start with an uppercase letter and consist of alphanumeric segments separated by '/'",
            );
        }
        if name.len() > names::SUBDOMAIN_LIMIT {
            errors.invalid_str(&item_path, name, &format!("must be no more than {} bytes", names::SUBDOMAIN_LIMIT));
        }
        match name.cmp(previous) {
            Ordering::Equal if index > 0 => errors.duplicate(&item_path, &name.into()),
            Ordering::Less => errors.invalid_str(&item_path, name, "list must be sorted alphabetically"),
            _ => {}
        }
        previous = name;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn validates_taints() {
        let taint = json!({"key": "a", "effect": "NoSchedule"});
        let table = [
            (json!([taint]), ""),
            (json!([taint, taint]), "spec.taints[1]"),
            (json!([{"key": "a"}]), "spec.taints[0].effect"),
            (json!([{"key": "a b", "effect": "Never"}]), "spec.taints[0].key spec.taints[0].effect"),
        ];
        for (taints, expected) in table {
            let object = json!({"metadata": {"name": "a"}, "spec": {"taints": taints}});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected);
        }
    }

    #[test]
    fn validates_capacity() {
        for (status, expected) in [
            (json!({"capacity": {"cpu": "1500m", "a.io/b": 2}}), ""),
            (json!({"capacity": {"cpu": -1}}), "status.capacity.cpu status.allocatable.cpu"),
            (json!({"allocatable": {"a.io/b": "1500m"}}), "status.allocatable.a.io/b"),
        ] {
            let mut object = json!({"metadata": {"name": "a"}, "status": status});
            kind().default(&mut object);
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{status}");
        }
    }

    #[test]
    fn validates_declared_features() {
        let item_path = |index: usize| format!("status.declaredFeatures[{index}]");
        for (features, expected) in [
            (json!(["A", "A/b", "Bc1"]), String::new()),
            (json!(["a", "b-c"]), [item_path(0), item_path(1)].join(" ")),
            (json!(["B", "A", "A"]), [item_path(1), item_path(2)].join(" ")),
        ] {
            let object = json!({"metadata": {"name": "a"}, "status": {"declaredFeatures": features}});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{features}");
        }
    }

    #[test]
    fn pod_cidrs_are_set_once_per_family() {
        let (first_cidr, second_cidr) = (json!({"podCIDR": "10.0.0.0/24"}), json!({"podCIDR": "10.0.1.0/24"}));
        let table = [
            (json!({}), first_cidr.clone(), ""),
            (json!({}), json!({"podCIDRs": ["10.0.0.0/24", "fd00::/64"]}), ""),
            (json!({}), json!({"podCIDRs": ["10.0.0.0/24", "10.0.1.0/24"]}), "spec.podCIDRs"),
            (json!({}), json!({"podCIDR": "a"}), "spec.podCIDRs[0]"),
            (json!({}), json!({"podCIDR": "10.0.0.1/24"}), "spec.podCIDRs[0]"),
            (first_cidr.clone(), second_cidr, "spec.podCIDRs"),
            (first_cidr, json!({}), "spec.podCIDRs"),
            (json!({}), json!({"providerID": "a"}), ""),
            (json!({"providerID": "a"}), json!({"providerID": "b"}), "spec.providerID"),
            (json!({}), json!({"externalID": "a"}), "spec.externalID"),
        ];
        for (old, new, expected) in table {
            let [old, new] = [old, new].map(|spec| {
                let mut object = json!({"metadata": {"name": "a"}, "spec": spec});
                kind().default(&mut object);
                object
            });
            let causes = kind().validate(&new).into_iter().chain(kind().validate_update(&new, &old, UpdateScope::Main));
            assert_eq!(causes.map(|cause| cause.field).collect::<Vec<_>>().join(" "), expected, "{old} {new}");
        }
    }

    #[test]
    fn table_shows_readiness_and_roles() {
        let ready = |status: &str| json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
        let mut cordoned = ready("True");
        cordoned["spec"] = json!({"unschedulable": true});
        for (object, status_text) in [
            (ready("True"), "Ready"),
            (ready("Unknown"), "NotReady"),
            (cordoned, "Ready,SchedulingDisabled"),
            (json!({}), "Unknown"),
        ] {
            assert_eq!(format_status(&object), status_text);
        }
        let object = json!({"metadata": {"labels": {"node-role.kubernetes.io/worker": "",
            "node-role.kubernetes.io/control-plane": "", "kubernetes.io/role": "edge"}}});
        assert_eq!(roles(&object), "control-plane,edge,worker");
        assert_eq!(roles(&json!({})), "<none>");
        assert_eq!(kind().field(&json!({}), "spec.unschedulable").as_deref(), Some("false"));
    }
}
