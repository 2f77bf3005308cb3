//! Builds a cluster from short descriptions of objects.
//!
//! `KIND: FIELDS` merges the fields into the kind's entry in `cases/defaults.yaml`. Next to it, `owner` names the kind
//! of its controller, and `container` and `state` are merged into a pod's container and its status. Objects are named
//! `shop/web`, and a string such as `5s ago` becomes a time. `selector: false` empties a Service's selector.

use api::meta::time::rfc3339;
use doctor::{Cluster, Coverage, Resource};
use serde_json::{Value, json};

pub const NOW: i64 = 1_800_000_000;

pub fn cluster(objects: &[Value], forbidden: &[String]) -> Cluster {
    let defaults: Value = serde_saphyr::from_str(include_str!("cases/defaults.yaml")).expect("the defaults");
    let list = |resource: Resource<'_>| {
        let of_kind = objects.iter().filter(|object| object.get(resource.kind).is_some());
        let mut items: Vec<Value> = of_kind.map(|object| expand(object, resource, &defaults)).collect();
        // A kind that is loaded in two versions has its objects in the alpha one only if they name it.
        if resource.kind == "TCPRoute" {
            items.retain(|item| {
                item["apiVersion"].as_str().unwrap_or("gateway.networking.k8s.io/v1") == resource.api_version
            });
        }
        if let Some((field, value)) = resource.field_selector.split_once('=') {
            items.retain(|item| item.pointer(&format!("/{}", field.replace('.', "/"))).is_some_and(|it| it == value));
        }
        json!({"items": items}).to_string().into_bytes()
    };
    let mut cluster = Cluster::default();
    cluster.now = NOW;
    for (resource, table) in cluster.tables() {
        // A case without nodes is not about them.
        let is_omitted = resource.kind == "Node" && objects.iter().all(|object| object.get("Node").is_none());
        if !is_omitted && !forbidden.iter().any(|kind| kind == resource.kind) {
            table.load(resource, &list(resource), Coverage::Everything).expect(resource.kind);
        }
    }
    let custom_resources = [
        Resource::new("example.com/v1", "Widget"),
        Resource::new("gateway.networking.k8s.io/v1alpha2", "TCPRoute"),
        Resource::new("helm.cattle.io/v1", "HelmChart"),
        Resource::new("helm.cattle.io/v1", "HelmChartConfig"),
        Resource::new("metallb.io/v1beta1", "IPAddressPool"),
        Resource::new("traefik.io/v1alpha1", "IngressRoute"),
    ];
    for custom in custom_resources.into_iter().filter(|custom| !forbidden.iter().any(|kind| kind == custom.kind)) {
        cluster.other_objects().load(custom, &list(custom), Coverage::Nothing).expect("custom resources");
    }
    cluster
}

fn expand(description: &Value, Resource { api_version, kind, .. }: Resource<'_>, defaults: &Value) -> Value {
    let is_namespaced = kinds::catalog::built_in().by_kind(api_version, kind).is_none_or(|kind| kind.namespaced());
    let namespace = if is_namespaced { "shop" } else { "" };
    let mut object = json!({"metadata": {"name": "web", "namespace": namespace, "creationTimestamp": "100s ago"}});
    merge(&mut object, &defaults[kind]);
    if kind == "Pod" {
        merge(&mut object["spec"]["containers"][0], &description["container"]);
        if let Some(state) = description.get("state") {
            object["status"]["conditions"] = json!([]);
            object["status"]["containerStatuses"][0] = json!({"name": "app"});
            merge(&mut object["status"]["containerStatuses"][0], state);
        }
    }
    merge(&mut object, &description[kind]);
    if description["selector"] == false {
        object["spec"]["selector"] = json!({});
    }
    if let Some(owner) = description["owner"].as_str() {
        let api_version = if owner.ends_with("Job") { "batch/v1" } else { "apps/v1" };
        object["metadata"]["ownerReferences"] =
            json!([{"apiVersion": api_version, "kind": owner, "name": "web", "controller": true}]);
    }
    resolve_times(&mut object);
    object
}

fn merge(object: &mut Value, patch: &Value) {
    match patch {
        Value::Null => {}
        Value::Object(fields) if object.is_object() => fields.iter().for_each(|(key, it)| merge(&mut object[key], it)),
        other => *object = other.clone(),
    }
}

fn resolve_times(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(resolve_times),
        Value::Object(fields) => fields.values_mut().for_each(resolve_times),
        _ => {
            if let Some(age) = value.as_str().and_then(|text| text.strip_suffix("s ago")?.parse::<i64>().ok()) {
                *value = rfc3339(NOW - age).into();
            }
        }
    }
}
