//! Lists every object of a cluster, and compares the lists from before and after an upgrade or a restore.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::Cluster;

/// The objects of each resource, by the path that lists them.
pub type Objects = BTreeMap<String, Vec<Value>>;

/// The namespace of the objects that the test creates as a user, and the start of the names of its cluster-scoped ones.
const USER_PREFIX: &str = "shop";

/// Resources that are computed on request or that expire.
const NOT_DURABLE: [&str; 2] = ["componentstatuses", "events"];

/// Lists every durable resource that discovery names.
pub fn list_all(cluster: &Cluster) -> Result<Objects> {
    let mut roots = vec!["/api/v1".to_owned()];
    for group in array(&get(cluster, "/apis")?["groups"]).iter().filter(|group| group["name"] != "metrics.k8s.io") {
        let version = group["preferredVersion"]["groupVersion"].as_str().context("an API group without a version")?;
        roots.push(format!("/apis/{version}"));
    }
    let mut paths = Vec::new();
    for root in roots {
        for resource in array(&get(cluster, &root)?["resources"]) {
            let name = resource["name"].as_str().context("a resource without a name")?;
            if array(&resource["verbs"]).iter().any(|verb| verb == "list") && !NOT_DURABLE.contains(&name) {
                paths.push(format!("{root}/{name}"));
            }
        }
    }
    let mut objects = list(cluster, &paths)?;
    objects.retain(|_, items| !items.is_empty());
    Ok(objects)
}

pub fn list<'a>(cluster: &Cluster, paths: impl IntoIterator<Item = &'a String>) -> Result<Objects> {
    paths.into_iter().map(|path| Ok((path.clone(), array(&get(cluster, path)?["items"]).to_vec()))).collect()
}

/// Describes each object of `before` that `after` has lost or changed. Every object must still exist with its UID. In
/// addition:
///
/// - An object with the same resource version must have every field that it had.
/// - A user's object that was written since must keep everything except its status and managed fields.
/// - An object that the cluster maintains (a Lease, a default role) and has written since may differ in any way.
pub fn differences(before: &Objects, after: &Objects) -> Vec<String> {
    let mut differences = Vec::new();
    for (path, old) in before.iter().flat_map(|(path, items)| items.iter().map(move |item| (path, item))) {
        let field = |name: &str| old["metadata"][name].as_str().unwrap_or_default();
        let location = format!("{path} {}/{}", field("namespace"), field("name"));
        let Some(new) = after.get(path).into_iter().flatten().find(|new| new["metadata"]["uid"] == field("uid")) else {
            differences.push(format!("{location} is missing"));
            continue;
        };
        let mut expected = old.clone();
        // Earlier releases repeat the type in the items of a list.
        expected["apiVersion"].take();
        expected["kind"].take();
        if new["metadata"]["resourceVersion"] != field("resourceVersion") {
            if field("namespace") != USER_PREFIX && !field("name").starts_with(USER_PREFIX) {
                continue;
            }
            expected["status"].take();
            expected["metadata"]["resourceVersion"].take();
            expected["metadata"]["managedFields"].take();
        }
        compare(&format!("{location} "), &expected, new, &mut differences);
    }
    differences
}

/// Fails unless `current` has every field of `recorded`, with the same value.
pub fn ensure_kept(subject: &str, recorded: &Value, current: &Value) -> Result<()> {
    let mut differences = Vec::new();
    compare(&format!("{subject} "), recorded, current, &mut differences);
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

/// Reports the fields of `expected` that differ in `actual`. Extra fields are allowed, because a later release may add
/// some, such as new defaults.
fn compare(location: &str, expected: &Value, actual: &Value, differences: &mut Vec<String>) {
    match (expected, actual) {
        (Value::Null, _) => {}
        (Value::Object(fields), Value::Object(_)) => {
            fields
                .iter()
                .for_each(|(name, value)| compare(&format!("{location}.{name}"), value, &actual[name], differences));
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                compare(&format!("{location}[{index}]"), old, new, differences);
            }
        }
        _ if expected != actual => differences.push(format!("{location} was {expected} and is {actual}")),
        _ => {}
    }
}

/// Returns the JSON response of a path.
pub fn get(cluster: &Cluster, path: &str) -> Result<Value> {
    serde_json::from_str(&cluster.kubectl(&["get", "--raw", path])?).with_context(|| format!("decode {path}"))
}

fn array(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn config_map(namespace: &str, version: &str, data: Value) -> Objects {
        let metadata = json!({"namespace": namespace, "name": "a", "uid": "u", "resourceVersion": version});
        Objects::from([("/configmaps".to_owned(), vec![json!({"metadata": metadata, "data": data})])])
    }

    #[test]
    fn reports_lost_objects_and_changed_fields() {
        let before = config_map("shop", "1", json!({"k": "v"}));
        assert_eq!(differences(&before, &Objects::new()), ["/configmaps shop/a is missing"]);
        for version in ["1", "2"] {
            assert!(differences(&before, &config_map("shop", version, json!({"k": "v", "new": "w"}))).is_empty());
            let changed = differences(&before, &config_map("shop", version, json!({})));
            assert_eq!(changed, [r#"/configmaps shop/a .data.k was "v" and is null"#]);
        }
    }

    #[test]
    fn system_objects_may_change_only_by_a_write() {
        let before = config_map("kube-system", "1", json!({"k": "v"}));
        assert!(differences(&before, &config_map("kube-system", "2", json!({}))).is_empty());
        assert_eq!(differences(&before, &config_map("kube-system", "1", json!({}))).len(), 1);
    }
}
