//! Patches: JSON patch (RFC 6902), JSON merge patch (RFC 7396) and strategic merge patch.

use serde_json::Value;

use crate::schema::{Message, depth};

mod rfc6902;
mod strategic;

/// Serde parses at most 128 levels, and a patched object must remain readable once stored.
const MAX_DEPTH: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchKind {
    Json,
    Merge,
    Strategic,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The patch is invalid for any object: a bad request.
    #[error("patch is malformed at {path}: {detail}")]
    Malformed { path: String, detail: String },
    /// The patch does not fit the object: unprocessable.
    #[error("patch cannot be applied at {path}: {detail}")]
    NotApplicable { path: String, detail: String },
    /// A `test` operation of a JSON patch failed: unprocessable.
    #[error("patch cannot be applied at {path}: value did not match")]
    TestFailed { path: String },
    /// The patch exceeds a limit.
    #[error("patch is too large: {detail} exceed the limit of {limit}")]
    TooLarge { detail: &'static str, limit: usize },
}

/// Applies a patch. `message` is the object's type, which strategic merge patches need.
pub fn apply(kind: PatchKind, message: &Message, current: Value, patch: &Value) -> Result<Value, Error> {
    let patched = match kind {
        PatchKind::Json => rfc6902::apply(current, patch)?,
        PatchKind::Merge => merge(current, patch)?,
        PatchKind::Strategic => strategic::apply(message, current, patch)?,
    };
    if depth(&patched, MAX_DEPTH + 1) > MAX_DEPTH {
        return Err(Error::TooLarge { detail: "levels", limit: MAX_DEPTH });
    }
    Ok(patched)
}

fn merge(mut current: Value, patch: &Value) -> Result<Value, Error> {
    if !patch.is_object() {
        return Err(Error::Malformed {
            path: "(root)".to_owned(),
            detail: "a merge patch must be an object".to_owned(),
        });
    }
    let mut patch = patch.clone();
    prune_nulls_in_lists(&mut patch);
    json_patch::merge(&mut current, &patch);
    Ok(current)
}

/// Removes null fields inside a merge patch's lists, which are otherwise taken verbatim.
fn prune_nulls_in_lists(patch: &mut Value) {
    match patch {
        Value::Object(fields) => fields.values_mut().for_each(prune_nulls_in_lists),
        Value::Array(_) => prune_nulls(patch),
        _ => {}
    }
}

/// Removes null fields at any depth.
pub fn prune_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(prune_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(prune_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::{rfc6902::MAX_OPERATIONS, *};
    use crate::schema::{self, CrdSchema};

    fn apply(kind: PatchKind, message: &Message, current: &Value, patch: &Value) -> Result<Value, Error> {
        super::apply(kind, message, current.clone(), patch)
    }

    fn pod_type() -> &'static Message {
        schema::message("io.k8s.api.core.v1.Pod").expect("a built-in type")
    }

    /// `testdata/patch/strategic.json` holds Kubernetes' result or error for each patch.
    #[test]
    fn strategic_patches_match_kubernetes() {
        let cases: Vec<Value> = serde_json::from_str(include_str!("../testdata/patch/strategic.json")).unwrap();
        assert!(cases.len() >= 60, "{}", cases.len());
        for case in cases {
            let package = match case["type"].as_str().unwrap() {
                "Deployment" => "apps",
                "PodDisruptionBudget" => "policy",
                _ => "core",
            };
            let schema = format!("io.k8s.api.{package}.v1.{}", case["type"].as_str().unwrap());
            let result = apply(
                PatchKind::Strategic,
                schema::message(&schema).expect("a built-in type"),
                &case["current"],
                &case["patch"],
            );
            match (result, case.get("result")) {
                (Ok(got), Some(want)) => assert_eq!(got, *want, "{}", case["name"]),
                (Err(error), None) => assert!(matches!(error, Error::Malformed { .. }), "{}: {error}", case["name"]),
                (got, want) => panic!("{}: got {got:?}, want {want:?}", case["name"]),
            }
        }
    }

    #[test]
    fn strategic_errors_name_their_path() {
        let pod =
            json!({"metadata": {}, "spec": {"containers": [{"name": "a", "env": [{"name": "X", "value": "1"}]}]}});
        let cases = [
            (json!([]), "patch is malformed at (root): a strategic merge patch must be an object"),
            (
                json!({"spec": {"containers": [{"name": "a", "env": [{"value": "2"}]}]}}),
                "patch is malformed at spec.containers[name=a].env: element 0 lacks its merge key \"name\"",
            ),
            (json!({"spec": {"$patch": 7}}), "patch is malformed at spec: unknown directive $patch: 7"),
            (
                json!({"spec": {"$setElementOrder/containers": "a"}}),
                "patch is malformed at spec.containers: $setElementOrder must be a list",
            ),
            (
                json!({"metadata": {"$deleteFromPrimitiveList/finalizers": 1}}),
                "patch is malformed at metadata.finalizers: $deleteFromPrimitiveList must be a list",
            ),
        ];
        for (patch, message) in cases {
            assert_eq!(apply(PatchKind::Strategic, pod_type(), &pod, &patch).unwrap_err().to_string(), message);
        }
    }

    /// Cases in which Kubernetes leaves directives behind, returns an error, or panics.
    #[test]
    fn strategic_patches_more_lenient_than_kubernetes() {
        let cases = [
            (
                json!({"spec": {}}),
                json!({"spec": {"securityContext": {"$retainKeys": ["runAsUser"], "runAsUser": 1, "runAsGroup": null},
                    "$setElementOrder/containers": [{"name": "a"}], "containers": [{"name": "a", "image": null}]}}),
                json!({"spec": {"securityContext": {"runAsUser": 1}, "containers": [{"name": "a"}]}}),
            ),
            (
                json!({"spec": {"volumes": [{"name": "v"}]}}),
                json!({"spec": {"$setElementOrder/volumes": [], "volumes": null}}),
                json!({"spec": {}}),
            ),
            (
                json!({"spec": {"foo": {"a": [1]}}}),
                json!({"spec": {"foo": {"b": [2]}}}),
                json!({"spec": {"foo": {"a": [1], "b": [2]}}}),
            ),
            (
                json!({"spec": {"tolerations": [{"key": "a"}]}}),
                json!({"spec": {"$setElementOrder/tolerations": [{"key": "b"}], "tolerations": [{"key": "b"}]}}),
                json!({"spec": {"tolerations": [{"key": "b"}]}}),
            ),
        ];
        for (current, patch, want) in cases {
            assert_eq!(apply(PatchKind::Strategic, pod_type(), &current, &patch), Ok(want), "{patch}");
        }
    }

    #[test]
    fn strategic_without_a_known_type_merges() {
        let custom_type =
            Message::for_crd("example.com/v1", "com.example.v1.Thing", CrdSchema::new(Bytes::new(), "v1"));
        let patched = apply(PatchKind::Strategic, &custom_type, &json!({"a": [1], "b": 2}), &json!({"a": [2]}));
        assert_eq!(patched, Ok(json!({"a": [2], "b": 2})));
    }

    #[test]
    fn explicit_merge_directive_is_the_default() {
        let patch =
            json!({"spec": {"$patch": "merge", "containers": [{"name": "a", "$patch": "merge", "image": "2"}]}});
        let current = json!({"spec": {"containers": [{"name": "a", "tty": true}], "hostname": "h"}});
        let want = json!({"spec": {"containers": [{"name": "a", "tty": true, "image": "2"}], "hostname": "h"}});
        assert_eq!(apply(PatchKind::Strategic, pod_type(), &current, &patch), Ok(want));
    }

    #[test]
    fn merge_patch() {
        let current = json!({"a": {"b": 1, "c": [1, 2]}, "d": "x"});
        let cases = [
            (json!({}), current.clone()),
            (json!({"a": {"b": null, "c": [3]}}), json!({"a": {"c": [3]}, "d": "x"})),
            (json!({"e": {"f": null, "g": 1}}), json!({"a": {"b": 1, "c": [1, 2]}, "d": "x", "e": {"g": 1}})),
            (json!({"d": [null, {"f": null, "g": 1}]}), json!({"a": {"b": 1, "c": [1, 2]}, "d": [null, {"g": 1}]})),
        ];
        for (patch, want) in cases {
            assert_eq!(apply(PatchKind::Merge, pod_type(), &current, &patch), Ok(want), "{patch}");
        }
        assert!(matches!(apply(PatchKind::Merge, pod_type(), &current, &json!([1])), Err(Error::Malformed { .. })));
    }

    #[test]
    fn json_patch_errors_name_the_operation() {
        let current = json!({"a": [1, 2], "m": {"x/y": "1"}});
        let cases = [
            (json!({}), "patch is malformed at (root): a JSON patch must be an array of operations"),
            (
                json!([{"op": "test", "path": "/a/0", "value": 2}]),
                "patch cannot be applied at [0] /a/0: value did not match",
            ),
            (json!([{"op": "remove", "path": "/zz"}]), "patch cannot be applied at [0] /zz: path is invalid"),
            (
                json!([{"op": "replace", "path": "/a/9", "value": 1}]),
                "patch cannot be applied at [0] /a/9: path is invalid",
            ),
        ];
        for (patch, message) in cases {
            assert_eq!(apply(PatchKind::Json, pod_type(), &current, &patch).unwrap_err().to_string(), message);
        }
        let malformed =
            apply(PatchKind::Json, pod_type(), &current, &json!([{"op": "explode", "path": "/a"}])).unwrap_err();
        assert!(malformed.to_string().starts_with("patch is malformed at [0]: "), "{malformed}");
    }

    #[test]
    fn patches_cannot_exhaust_the_server() {
        let too_many_operations =
            Value::Array(vec![json!({"op": "test", "path": "/a", "value": 1}); MAX_OPERATIONS + 1]);
        let limit = Error::TooLarge { detail: "operations", limit: MAX_OPERATIONS };
        assert_eq!(apply(PatchKind::Json, pod_type(), &json!({"a": 1}), &too_many_operations), Err(limit));
        // In the first three patches every `copy` doubles the document. The fourth shifts a long list 1,000 times.
        let wide: Vec<Value> = (0..60).flat_map(|_| [json!({"op": "copy", "from": "/a", "path": "/a/-"})]).collect();
        let deep: Vec<Value> =
            (0..60).flat_map(|i| [json!({"op": "copy", "from": "", "path": format!("/k{i}")})]).collect();
        let nested: Vec<Value> = (0..60).map(|_| json!({"op": "copy", "from": "/a", "path": "/a/0"})).collect();
        let list = json!({"op": "add", "path": "/a", "value": vec![0; 200_000]});
        let first = json!({"op": "add", "path": "/a/0", "value": 0});
        let shifted = [vec![list], vec![first; 1000]].concat();
        for (patch, name) in [(wide, "wide"), (deep, "deep"), (nested, "nested"), (shifted, "shifted")] {
            let error = apply(PatchKind::Json, pod_type(), &json!({"a": ["x".repeat(1000)]}), &Value::Array(patch))
                .unwrap_err();
            assert!(matches!(error, Error::TooLarge { .. }), "{name}: {error}");
        }
        let mut tree = json!(1);
        for _ in 0..120 {
            tree = json!({ "a": tree });
        }
        for kind in [PatchKind::Merge, PatchKind::Strategic] {
            let limit = Error::TooLarge { detail: "levels", limit: MAX_DEPTH };
            assert_eq!(apply(kind, pod_type(), &json!({}), &json!({ "metadata": tree.clone() })), Err(limit));
        }
    }

    /// A merge that compares each pair of items does not end before the test runner's timeout.
    #[test]
    fn merges_lists_of_50000_items() {
        let list = |value: &str| -> Vec<Value> {
            (0..50_000).map(|i| json!({"name": i.to_string(), "value": value})).rev().collect()
        };
        let pod = |value: &str| json!({"spec": {"containers": [{"name": "a", "env": list(value)}]}});
        assert_eq!(apply(PatchKind::Strategic, pod_type(), &pod("1"), &pod("2")), Ok(pod("2")));
    }
}
