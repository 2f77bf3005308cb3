//! ResourceQuota usage evaluation: what objects consume, and which quota scopes match them.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    json::{int, items, non_empty_str, str_field},
    meta::{
        self,
        quantity::{Notation, Quantity},
        time,
    },
    pod,
    scheduling::{
        extended_resources::{DEVICE_CLASS_PREFIX, claim_name},
        pod_requests::Amounts as _,
    },
    well_known::STORAGE_CLASS_ANNOTATION,
};
use serde_json::Value;

use crate::{
    built_in::core::{
        pod::{container_totals, qos_class},
        resource_names::{self, is_extended},
    },
    kind::Kind,
};

/// Quantities by quota resource name.
pub type Amounts = BTreeMap<String, Quantity>;

const COUNT_PREFIX: &str = "count/";
/// Core resources that also have a legacy count name.
const LEGACY_COUNT_RESOURCES: [&str; 4] = ["configmaps", "replicationcontrollers", "resourcequotas", "secrets"];
/// The infix of per-class names such as `gold.storageclass.storage.k8s.io/requests.storage`.
const STORAGE_CLASS_INFIX: &str = ".storageclass.storage.k8s.io/";
/// Follows the name of a DeviceClass.
const DEVICE_CLASS_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";
pub const DEVICE_CLASSES: (&str, &str) = ("resource.k8s.io", "deviceclasses");
pub const RESOURCE_CLAIMS: (&str, &str) = ("resource.k8s.io", "resourceclaims");
/// The most devices that one claim can be allocated. A request for all devices is charged this many.
const MAX_ALLOCATED_DEVICES: i64 = 32;
const COMPUTE_RESOURCES: [&str; 2] = ["cpu", "memory"];

fn count_quantity(count: usize) -> Quantity {
    Quantity::from_units(i64::try_from(count).unwrap_or(i64::MAX), Notation::Decimal)
}

/// Returns the group and resource whose objects consume a quota resource.
pub fn consumer_of(resource: &str) -> (&str, &str) {
    if let Some(counted) = resource.strip_prefix(COUNT_PREFIX) {
        let (plural, group) = counted.split_once('.').unwrap_or((counted, ""));
        return (group, plural);
    }
    let plural = match resource {
        "services" | "services.loadbalancers" | "services.nodeports" => "services",
        "persistentvolumeclaims" | "requests.storage" => "persistentvolumeclaims",
        _ if resource.contains(STORAGE_CLASS_INFIX) => "persistentvolumeclaims",
        _ if resource.ends_with(DEVICE_CLASS_SUFFIX) => return RESOURCE_CLAIMS,
        _ if LEGACY_COUNT_RESOURCES.contains(&resource) => resource,
        _ => "pods",
    };
    ("", plural)
}

/// Returns whether the usage of a kind's objects depends on their content. Others are only counted.
pub fn depends_on_content(kind: &Kind) -> bool {
    matches!(
        (&*kind.group, &*kind.plural),
        ("", "persistentvolumeclaims" | "pods" | "services") | RESOURCE_CLAIMS | DEVICE_CLASSES
    )
}

/// Returns an object's quota usage. `now` is in seconds since the epoch.
pub fn usage(kind: &Kind, object: &Value, now: i64) -> Amounts {
    let mut used = Amounts::from([(format!("{COUNT_PREFIX}{}", kind.resource()), count_quantity(1))]);
    if (&*kind.group, &*kind.plural) == RESOURCE_CLAIMS {
        add_device_usage(&mut used, &object["spec"]);
    }
    if !kind.group.is_empty() {
        return used;
    }
    let spec = &object["spec"];
    match &*kind.plural {
        "pods" if !is_terminal(object, now) => add_pod_usage(&mut used, object),
        "services" => add_service_usage(&mut used, spec),
        "persistentvolumeclaims" => add_claim_usage(&mut used, object),
        plural if LEGACY_COUNT_RESOURCES.contains(&plural) => drop(used.insert(plural.to_owned(), count_quantity(1))),
        _ => {}
    }
    used
}

fn is_terminal(pod: &Value, now: i64) -> bool {
    pod::is_terminal_phase(pod::phase(pod)) || grace_period_end(pod).is_some_and(|end| now >= end)
}

/// Returns when a terminating pod stops counting, so that one stuck on a lost node does not block its replacement.
pub fn grace_period_end(pod: &Value) -> Option<i64> {
    let deleted = meta::deletion_timestamp(pod).and_then(time::parse)?;
    Some(deleted.saturating_add(meta::deletion_grace_period(pod)?).saturating_add(1))
}

fn add_pod_usage(used: &mut Amounts, pod: &Value) {
    used.insert("pods".to_owned(), count_quantity(1));
    for (name, amount) in effective_resources(pod, "requests") {
        // Extended resources are counted only with the `requests.` prefix.
        if !is_extended(&name) {
            used.insert(name.clone(), amount);
        }
        used.insert(format!("requests.{name}"), amount);
    }
    for (name, amount) in effective_resources(pod, "limits") {
        if matches!(&*name, "cpu" | "memory" | "ephemeral-storage") {
            used.insert(format!("limits.{name}"), amount);
        }
    }
}

/// Parses a resource list.
pub fn amounts(value: &Value, key: &str) -> Amounts {
    resource_names::amounts(value, key).map(|(name, amount)| (name.to_owned(), amount)).collect()
}

/// Returns a pod's total for `section`, which is `requests` or `limits`. Pod-level resources override the containers'.
pub fn pod_totals(spec: &Value, section: &str) -> Amounts {
    let mut totals = container_totals(spec, section);
    totals.extend(amounts(&spec["resources"], section));
    totals
}

/// Returns the larger of a pod's spec and what its node still holds after a resize, plus overhead.
pub fn effective_resources(pod: &Value, section: &str) -> Amounts {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    let mut totals = pod_totals(spec, section);
    totals.raise_to(&amounts(&status["resources"], section));
    if section == "requests" {
        totals.raise_to(&amounts(status, "allocatedResources"));
    }
    let mut overhead = amounts(spec, "overhead");
    // Overhead raises only the limits that are set: an unlimited resource stays unlimited.
    overhead.retain(|name, _| section == "requests" || totals.contains_key(name));
    totals.add(&overhead);
    totals
}

fn add_service_usage(used: &mut Amounts, spec: &Value) {
    let ports = items(spec, "ports");
    let node_ports = match str_field(spec, "type") {
        "NodePort" => ports.len(),
        "LoadBalancer" if spec["allocateLoadBalancerNodePorts"] == false => {
            ports.iter().filter(|port| int(port, "nodePort").is_some_and(|port| port != 0)).count()
        }
        "LoadBalancer" => ports.len(),
        _ => 0,
    };
    let load_balancers = usize::from(str_field(spec, "type") == "LoadBalancer");
    for (name, count) in
        [("services", 1), ("services.loadbalancers", load_balancers), ("services.nodeports", node_ports)]
    {
        used.insert(name.to_owned(), count_quantity(count));
    }
}

/// Charges each request its worst case: for each DeviceClass, the alternative with the most devices.
fn add_device_usage(used: &mut Amounts, spec: &Value) {
    for request in items(&spec["devices"], "requests") {
        let mut worst_case = Amounts::new();
        for option in items(request, "firstAvailable").iter().chain(request.get("exactly")) {
            let count = match str_field(option, "allocationMode") {
                "All" => MAX_ALLOCATED_DEVICES,
                _ => int(option, "count").unwrap_or(1),
            };
            let resource = format!("{}{DEVICE_CLASS_SUFFIX}", str_field(option, "deviceClassName"));
            worst_case.raise_to(&Amounts::from([(resource, Quantity::from_units(count, Notation::Decimal))]));
        }
        used.add(&worst_case);
    }
}

/// Returns what a ResourceClaim uses of the extended resources of its classes, beyond [`usage`]. If it was created for
/// one of `pods`, what that pod is charged is left out.
pub fn extended_resource_usage(claim: &Value, classes: &[Value], pods: &[Value], now: i64) -> Amounts {
    let mut devices = Amounts::new();
    add_device_usage(&mut devices, &claim["spec"]);
    let mut used = Amounts::new();
    for (resource, count) in devices {
        let name = resource.strip_suffix(DEVICE_CLASS_SUFFIX).unwrap_or_default();
        used.insert(format!("requests.{DEVICE_CLASS_PREFIX}{name}"), count);
        let class = classes.iter().find(|class| meta::name(class) == name);
        if let Some(resource) = class.and_then(|class| non_empty_str(&class["spec"], "extendedResourceName")) {
            used.add(&Amounts::from([(format!("requests.{resource}"), count)]));
        }
    }
    let owner = pods.iter().find(|pod| claim_name(meta::name(pod), meta::uid(pod)) == meta::name(claim));
    // A pod that is bound without the claim has the devices of a device plugin.
    let may_use_claim = |pod: &Value| {
        str_field(&pod["spec"], "nodeName").is_empty() || pod["status"]["extendedResourceClaimStatus"].is_object()
    };
    if let Some(pod) = owner.filter(|pod| may_use_claim(pod) && !is_terminal(pod, now)) {
        for (resource, charged) in effective_resources(pod, "requests") {
            used.entry(format!("requests.{resource}")).and_modify(|amount| *amount = *amount - charged);
        }
    }
    used.retain(|_, amount| *amount > Quantity::ZERO);
    used
}

fn add_claim_usage(used: &mut Amounts, claim: &Value) {
    let class =
        non_empty_str(&claim["spec"], "storageClassName").or_else(|| meta::annotation(claim, STORAGE_CLASS_ANNOTATION));
    // Lowering the request after a failed expansion does not release what the driver may have allocated.
    let mut requests = amounts(&claim["spec"]["resources"], "requests");
    requests.raise_to(&amounts(&claim["status"], "allocatedResources"));
    let storage = requests.get("storage").copied().unwrap_or_default();
    for (name, amount) in [("persistentvolumeclaims", count_quantity(1)), ("requests.storage", storage)] {
        used.insert(name.to_owned(), amount);
        if let Some(class) = class {
            used.insert(format!("{class}{STORAGE_CLASS_INFIX}{name}"), amount);
        }
    }
}

/// Returns whether a quota's scopes match an object. A quota without scopes matches all.
pub fn matches_scopes(spec: &Value, kind: &Kind, object: &Value) -> bool {
    let scopes = items(spec, "scopes").iter().filter_map(Value::as_str).map(|scope| (scope, "Exists", [].as_slice()));
    let selected = items(&spec["scopeSelector"], "matchExpressions").iter();
    let selected =
        selected.map(|item| (str_field(item, "scopeName"), str_field(item, "operator"), items(item, "values")));
    scopes.chain(selected).all(|(scope, operator, values)| {
        let matches_name = |name: &str| match operator {
            "In" => values.iter().any(|value| value == name),
            "NotIn" => !values.iter().any(|value| value == name),
            "DoesNotExist" => name.is_empty(),
            _ => !name.is_empty(),
        };
        // From here on, `spec` is the object's, not the quota's.
        let spec = &object["spec"];
        match (&*kind.plural, scope) {
            _ if !kind.group.is_empty() => false,
            ("pods", "Terminating") => spec.get("activeDeadlineSeconds").is_some(),
            ("pods", "NotTerminating") => spec.get("activeDeadlineSeconds").is_none(),
            ("pods", "BestEffort") => qos_class(spec) == "BestEffort",
            ("pods", "NotBestEffort") => qos_class(spec) != "BestEffort",
            ("pods", "PriorityClass") => matches_name(str_field(spec, "priorityClassName")),
            ("pods", "CrossNamespacePodAffinity") => has_cross_namespace_affinity(spec),
            ("persistentvolumeclaims", "VolumeAttributesClass") => {
                let classes = attributes_classes(object);
                if classes.is_empty() { matches_name("") } else { classes.into_iter().any(matches_name) }
            }
            _ => false,
        }
    })
}

/// Returns the VolumeAttributesClasses that a claim requests, has, or is being changed to.
fn attributes_classes(claim: &Value) -> Vec<&str> {
    let classes = [
        non_empty_str(&claim["spec"], "volumeAttributesClassName"),
        non_empty_str(&claim["status"], "currentVolumeAttributesClassName"),
        non_empty_str(&claim["status"]["modifyVolumeStatus"], "targetVolumeAttributesClassName"),
    ];
    classes.into_iter().flatten().collect()
}

/// Returns whether a pod has affinity terms for other namespaces.
fn has_cross_namespace_affinity(spec: &Value) -> bool {
    let is_cross_namespace =
        |term: &Value| !items(term, "namespaces").is_empty() || term.get("namespaceSelector").is_some();
    ["podAffinity", "podAntiAffinity"].iter().any(|affinity| {
        let affinity = &spec["affinity"][affinity];
        items(affinity, "requiredDuringSchedulingIgnoredDuringExecution").iter().any(is_cross_namespace)
            || items(affinity, "preferredDuringSchedulingIgnoredDuringExecution")
                .iter()
                .any(|term| is_cross_namespace(&term["podAffinityTerm"]))
    })
}

/// Lists the containers that omit a compute resource which a quota limits: `cpu for: a,b; limits.memory for: a`.
/// `limited` holds the quota's resource names.
pub fn missing_compute_resources<'n>(limited: impl Iterator<Item = &'n str>, pod: &Value) -> Option<String> {
    let spec = &pod["spec"];
    let missing = |resource: &str| {
        let (section, name) = resource.split_once('.').unwrap_or(("requests", resource));
        let specifies = |value: &Value| value["resources"][section].get(name).is_some();
        if !COMPUTE_RESOURCES.contains(&name) || specifies(spec) {
            return None;
        }
        let containers = items(spec, "containers").iter().chain(items(spec, "initContainers"));
        let lacking: BTreeSet<&str> =
            containers.filter(|container| !specifies(container)).map(|item| str_field(item, "name")).collect();
        let lacking: Vec<&str> = lacking.into_iter().collect();
        (!lacking.is_empty()).then(|| format!("{resource} for: {}", lacking.join(",")))
    };
    let messages: BTreeSet<String> = limited.filter_map(missing).collect();
    (!messages.is_empty()).then(|| messages.into_iter().collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::{built_in, core};

    const NOW: i64 = 1_700_000_000;

    fn format_amounts(amounts: &Amounts) -> String {
        amounts.iter().map(|(name, amount)| format!("{name}={amount}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn computes_usage() {
        let container = |cpu: &str| json!({"name": "c", "resources": {"requests": {"cpu": cpu, "x.io/gpu": "1"}, "limits": {"cpu": "2"}}});
        let pod =
            json!({"spec": {"containers": [container("500m"), container("1")], "initContainers": [container("2")]}});
        let mut ended = pod.clone();
        ended["status"] = json!({"phase": "Failed"});
        // Still terminating after its grace period, as on a lost node.
        let mut lost = pod.clone();
        lost["metadata"] = json!({"deletionTimestamp": time::rfc3339(NOW - 10), "deletionGracePeriodSeconds": 9});
        // A downsize that the node has not applied yet.
        let mut shrinking = json!({"spec": {"overhead": {"cpu": "1"}, "containers": [container("500m")]}});
        shrinking["status"] = json!({"allocatedResources": {"cpu": "700m"},
            "resources": {"requests": {"cpu": "3"}, "limits": {"cpu": "4"}}});
        let pod_usage = "count/pods=1 cpu=2 limits.cpu=4 pods=1 requests.cpu=2 requests.x.io/gpu=2";
        let service = |kind: &str| json!({"spec": {"type": kind, "ports": [{"port": 1}, {"port": 2}]}});
        let claim = json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}}});
        for (plural, object, expected) in [
            ("pods", pod, pod_usage),
            ("pods", ended, "count/pods=1"),
            ("pods", lost, "count/pods=1"),
            ("pods", shrinking, "count/pods=1 cpu=4 limits.cpu=5 pods=1 requests.cpu=4 requests.x.io/gpu=1"),
            (
                "services",
                service("LoadBalancer"),
                "count/services=1 services=1 services.loadbalancers=1 services.nodeports=2",
            ),
            (
                "services",
                service("ClusterIP"),
                "count/services=1 services=1 services.loadbalancers=0 services.nodeports=0",
            ),
            (
                "persistentvolumeclaims",
                claim,
                "count/persistentvolumeclaims=1 gold.storageclass.storage.k8s.io/persistentvolumeclaims=1 \
                 gold.storageclass.storage.k8s.io/requests.storage=1Gi persistentvolumeclaims=1 requests.storage=1Gi",
            ),
            ("secrets", json!({}), "count/secrets=1 secrets=1"),
            ("events", json!({}), "count/events=1"),
        ] {
            let used = usage(core(plural), &object, NOW);
            assert_eq!(format_amounts(&used), expected, "{object}");
            assert!(used.keys().all(|resource| consumer_of(resource) == ("", plural)), "{plural}");
        }
        let replica_sets = built_in().by_plural("apps", "v1", "replicasets").expect("built in");
        let used = usage(replica_sets, &json!({}), NOW);
        assert_eq!(format_amounts(&used), "count/replicasets.apps=1");
        assert_eq!(consumer_of("count/replicasets.apps"), ("apps", "replicasets"));
    }

    #[test]
    fn matches_quota_scopes() {
        let plain = json!({"spec": {"containers": [{"name": "c"}]}});
        let urgent = json!({"spec": {"priorityClassName": "high", "activeDeadlineSeconds": 1,
            "containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]}});
        let scope = |scope: &str| json!({"scopes": [scope]});
        let class_selector = |operator: &str, values: Value| {
            json!({"scopeSelector": {"matchExpressions": [
            {"scopeName": "PriorityClass", "operator": operator, "values": values}]}})
        };
        for (spec, expected) in [
            (json!({}), [true, true]),
            (scope("BestEffort"), [true, false]),
            (scope("NotBestEffort"), [false, true]),
            (scope("Terminating"), [false, true]),
            (scope("NotTerminating"), [true, false]),
            (scope("PriorityClass"), [false, true]),
            (class_selector("In", json!(["high"])), [false, true]),
            (class_selector("NotIn", json!(["high"])), [true, false]),
            (class_selector("DoesNotExist", json!([])), [true, false]),
        ] {
            let found = [&plain, &urgent].map(|pod| matches_scopes(&spec, core("pods"), pod));
            assert_eq!(found, expected, "{spec}");
        }
        assert!(!matches_scopes(&scope("BestEffort"), core("services"), &json!({})));
        let cross_namespace = json!({"spec": {"affinity": {"podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
            {"podAffinityTerm": {"namespaceSelector": {}}}]}}}});
        assert!(matches_scopes(&scope("CrossNamespacePodAffinity"), core("pods"), &cross_namespace));
    }

    #[test]
    fn containers_must_specify_limited_resources() {
        let pod =
            json!({"spec": {"containers": [{"name": "b"}, {"name": "a", "resources": {"requests": {"cpu": "1"}}}]}});
        let message = missing_compute_resources(["pods", "cpu", "limits.memory", "requests.storage"].into_iter(), &pod);
        assert_eq!(message.as_deref(), Some("cpu for: b; limits.memory for: a,b"));
        assert_eq!(missing_compute_resources(["pods"].into_iter(), &pod), None);
        let pod_level = json!({"spec": {"containers": [{"name": "a"}], "resources": {"requests": {"cpu": "1"}}}});
        assert_eq!(missing_compute_resources(["requests.cpu"].into_iter(), &pod_level), None);
    }

    #[test]
    fn end_of_grace_period_saturates() {
        let pod =
            json!({"metadata": {"deletionTimestamp": time::rfc3339(NOW), "deletionGracePeriodSeconds": i64::MAX}});
        assert_eq!(grace_period_end(&pod), Some(i64::MAX));
    }

    #[test]
    fn extended_resources_are_charged_to_the_claim_or_its_pod() {
        let classes = [json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "v.com/gpu"}})];
        let containers = json!([{"resources": {"requests": {"v.com/gpu": "2"}}}]);
        let pods = [json!({"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": containers}})];
        let spec = json!({"devices": {"requests": [{"exactly": {"deviceClassName": "gpu", "count": 3}}]}});
        for (name, expected) in [("own", 3), ("p-extended-resources-u", 1)] {
            let used = extended_resource_usage(&json!({"metadata": {"name": name}, "spec": spec}), &classes, &pods, 0);
            assert_eq!(used["requests.v.com/gpu"], count_quantity(expected));
            assert_eq!(used["requests.deviceclass.resource.kubernetes.io/gpu"], count_quantity(3));
        }
    }
}
