//! Compares `managedFields` with what Kubernetes records for the same requests.

use serde_json::json;

use super::*;
use crate::{catalog::built_in, kind::Kind};

const EARLY: &str = "2026-01-01T00:00:00Z";
const LATE: &str = "2026-01-02T00:00:00Z";

fn deployments() -> &'static Kind {
    built_in().by_plural("apps", "v1", "deployments").unwrap()
}

fn manager(name: &str, operation: Operation) -> Manager {
    Manager { name: name.into(), operation, api_version: "apps/v1".into(), subresource: String::new() }
}

/// Returns a Deployment created by the field manager `m1`.
fn created() -> Value {
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {
        "containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}], "env": [{"name": "A", "value": "1"}]}],
        "volumes": [{"name": "v", "emptyDir": {}}]}});
    let mut object = json!({"apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "d", "labels": {"a": "b"}, "annotations": {"x": "y"}, "finalizers": ["a.io/b"]},
        "spec": {"replicas": 0, "selector": {"matchLabels": {"a": "b"}}, "template": template}});
    deployments().decode(&mut object).unwrap();
    deployments().default(&mut object);
    update(&deployments().schema, &Value::Null, &mut object, &manager("m1", Operation::Update), EARLY);
    object
}

fn owned_fields<'o>(object: &'o Value, field_manager: &str) -> &'o Value {
    let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    entries.into_iter().find(|entry| entry["manager"] == field_manager).map_or(&Value::Null, |entry| &entry["fieldsV1"])
}

/// Applies `config` to a Deployment as the field manager `ap`.
fn applied(live: &Value, config: Value, force: Force) -> Result<Value, Vec<Conflict>> {
    apply(&deployments().schema, live, &config, &manager("ap", Operation::Apply), force, LATE)
}

#[test]
fn formats_paths_with_list_keys() {
    let format_path = |path: &str| managed_path(&deployments().schema, &created(), path);
    assert_eq!(
        format_path("spec.template.spec.containers[0].ports[0].x"),
        ".spec.template.spec.containers[name=\"c\"].ports[containerPort=80,protocol=\"TCP\"].x"
    );
    assert_eq!(format_path("spec.no"), ".spec.no");
}

#[test]
fn detects_missing_and_duplicate_keys() {
    let container = |ports: Value| json!({"spec": {"containers": [{"name": "c", "ports": ports}]}});
    let port = json!({"containerPort": 80});
    for (plural, config, expected) in [
        (
            "serviceaccounts",
            json!({"secrets": [{"name": "a"}, {}]}),
            ".secrets[1]: associative list has an element that omits key field name",
        ),
        ("serviceaccounts", json!({"imagePullSecrets": [{}]}), ""),
        (
            "serviceaccounts",
            json!({"secrets": [{"name": "a"}, {"name": "a"}]}),
            ".secrets[name=\"a\"]: duplicate entries for key",
        ),
        ("pods", json!({"spec": {"imagePullSecrets": [{}]}}), ""),
        ("pods", container(json!([port])), ""),
        (
            "pods",
            container(json!([port, port])),
            ".spec.containers[name=\"c\"].ports[containerPort=80,protocol=\"TCP\"]: duplicate entries for key",
        ),
    ] {
        assert_eq!(
            list_key_error(&crate::catalog::core(plural).schema, &config).unwrap_or_default(),
            expected,
            "{config}"
        );
    }
}

#[test]
fn creator_owns_fields_and_defaults() {
    let container = json!({".": {}, "f:env": {".": {}, "k:{\"name\":\"A\"}": {".": {}, "f:name": {}, "f:value": {}}},
        "f:image": {}, "f:imagePullPolicy": {}, "f:name": {},
        "f:ports": {".": {}, "k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {".": {}, "f:containerPort": {}, "f:protocol": {}}},
        "f:resources": {}, "f:terminationMessagePath": {}, "f:terminationMessagePolicy": {}});
    let pod = json!({"f:containers": {"k:{\"name\":\"c\"}": container}, "f:dnsPolicy": {}, "f:restartPolicy": {},
        "f:schedulerName": {}, "f:securityContext": {}, "f:terminationGracePeriodSeconds": {},
        "f:volumes": {".": {}, "k:{\"name\":\"v\"}": {".": {}, "f:emptyDir": {}, "f:name": {}}}});
    let expected = json!({
        "f:metadata": {"f:annotations": {".": {}, "f:x": {}}, "f:finalizers": {".": {}, "v:\"a.io/b\"": {}},
            "f:labels": {".": {}, "f:a": {}}},
        "f:spec": {"f:progressDeadlineSeconds": {}, "f:replicas": {}, "f:revisionHistoryLimit": {}, "f:selector": {},
            "f:strategy": {"f:rollingUpdate": {".": {}, "f:maxSurge": {}, "f:maxUnavailable": {}}, "f:type": {}},
            "f:template": {"f:metadata": {"f:labels": {".": {}, "f:a": {}}}, "f:spec": pod}}});
    assert_eq!(owned_fields(&created(), "m1"), &expected);
}

/// Object references are atomic, except a volume's `claimRef`, whose name and UID come from different clients.
#[test]
fn claim_ref_can_have_several_owners() {
    let volumes = built_in().by_plural("", "v1", "persistentvolumes").unwrap();
    let mut volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"},
        "spec": {"claimRef": {"name": "c", "namespace": "n"}}});
    update(&volumes.schema, &Value::Null, &mut volume, &manager("m1", Operation::Update), EARLY);
    let claim = &owned_fields(&volume, "m1")["f:spec"]["f:claimRef"];
    assert_eq!(*claim, json!({".": {}, "f:name": {}, "f:namespace": {}}));
}

#[test]
fn apply_conflicts_forces_and_prunes() {
    let live = created();
    let replicas =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": {"replicas": 1}});
    let conflicts = applied(&live, replicas.clone(), Force::No).unwrap_err();
    let summaries: Vec<String> = conflicts.iter().map(|c| format!("{} {:?}", c.manager, c.fields.paths())).collect();
    assert_eq!(summaries, ["\"m1\" using apps/v1 [\".spec.replicas\"]"]);

    let containers = json!([{"name": "c", "env": [{"name": "B", "value": "2"}]},
        {"name": "c2", "image": "j", "ports": [{"containerPort": 81}]}]);
    let larger_config = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d", "labels": {"q": "r"}},
        "spec": {"replicas": 1, "template": {"spec": {"containers": containers}}}});
    let second = applied(&live, larger_config, Force::Yes).unwrap();
    let expected = json!({"f:metadata": {"f:labels": {"f:q": {}}}, "f:spec": {"f:replicas": {}, "f:template": {"f:spec": {
        "f:containers": {
            "k:{\"name\":\"c\"}": {".": {}, "f:env": {"k:{\"name\":\"B\"}": {".": {}, "f:name": {}, "f:value": {}}}, "f:name": {}},
            "k:{\"name\":\"c2\"}": {".": {}, "f:image": {}, "f:name": {},
                "f:ports": {"k:{\"containerPort\":81,\"protocol\":\"TCP\"}": {".": {}, "f:containerPort": {}}}}}}}}});
    assert_eq!(owned_fields(&second, "ap"), &expected);
    assert!(owned_fields(&second, "m1")["f:spec"].get("f:replicas").is_none(), "ownership has moved");
    assert_eq!(second["metadata"]["labels"], json!({"a": "b", "q": "r"}));
    let names = |object: &Value| {
        let containers = object["spec"]["template"]["spec"]["containers"].as_array().unwrap();
        let names = |list: &Value| list.as_array().into_iter().flatten().map(|i| i["name"].clone()).collect::<Value>();
        containers.iter().map(|c| json!([c["name"], names(&c["env"])])).collect::<Value>()
    };
    assert_eq!(names(&second), json!([["c", ["A", "B"]], ["c2", []]]));

    let third = applied(&second, replicas.clone(), Force::No).unwrap();
    assert_eq!(third["metadata"]["labels"], json!({"a": "b"}));
    assert_eq!(
        names(&third),
        json!([["c", ["A"]]]),
        "fields no longer applied are removed unless another manager owns them"
    );
    assert_eq!(owned_fields(&third, "ap"), &json!({"f:spec": {"f:replicas": {}}}));
    assert_eq!(applied(&third, replicas, Force::No).unwrap(), third, "repeating an apply is a no-op");
}

/// `scaleTargetRef` is atomic in `autoscaling/v1` and granular in `v2`.
#[test]
fn atomic_field_conflicts_with_granular_owner() {
    let [v1, v2] = ["v1", "v2"].map(|version| {
        built_in().by_plural("autoscaling", version, "horizontalpodautoscalers").expect("a kind with two versions")
    });
    let hpa = |name: &str| json!({"metadata": {"name": "h"}, "spec": {"scaleTargetRef": {"kind": "Deployment", "name": name}}});
    let mut live = hpa("d");
    update(&v2.schema, &Value::Null, &mut live, &manager("m1", Operation::Update), EARLY);
    let applied =
        |name: &str, force| apply(&v1.schema, &live, &hpa(name), &manager("ap", Operation::Apply), force, LATE);
    assert!(applied("d", Force::No).is_ok(), "equal values do not conflict");
    let conflicts = applied("e", Force::No).unwrap_err();
    assert_eq!(conflicts[0].fields.paths(), [".spec.scaleTargetRef.kind", ".spec.scaleTargetRef.name"]);
    assert_eq!(owned_fields(&applied("e", Force::Yes).unwrap(), "m1"), &Value::Null);
}

#[test]
fn removing_last_label_keeps_name() {
    let config =
        |metadata: Value| json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {}});
    let labelled = applied(&Value::Null, config(json!({"name": "d", "labels": {"a": "b"}})), Force::No).unwrap();
    let unlabelled = applied(&labelled, config(json!({"name": "d"})), Force::No).unwrap();
    assert_eq!((&unlabelled["metadata"]["name"], unlabelled["metadata"].get("labels")), (&json!("d"), None));
}

#[test]
fn untracked_fields_belong_to_before_first_apply() {
    let config_maps = built_in().by_plural("", "v1", "configmaps").unwrap();
    let live = json!({"metadata": {"name": "m"}, "data": {"a": "3"}});
    let config =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"a": "4", "f": "g"}});
    let field_manager = Manager { api_version: "v1".into(), ..manager("applier", Operation::Apply) };
    let conflicts = apply(&config_maps.schema, &live, &config, &field_manager, Force::No, LATE).unwrap_err();
    assert_eq!(conflicts[0].manager.to_string(), "\"before-first-apply\" using v1");
    let forced = apply(&config_maps.schema, &live, &config, &field_manager, Force::Yes, LATE).unwrap();
    assert_eq!(owned_fields(&forced, "before-first-apply"), &json!({"f:data": {}}));
    assert_eq!(owned_fields(&forced, "applier"), &json!({"f:data": {"f:a": {}, "f:f": {}}}));
}

#[test]
fn update_takes_changed_fields() {
    let old = created();
    let mut new = old.clone();
    new["spec"]["replicas"] = 7.into();
    new["metadata"]["labels"] = json!({"z": "1"});
    update(&deployments().schema, &old, &mut new, &manager("m2", Operation::Update), LATE);
    assert_eq!(
        owned_fields(&new, "m2"),
        &json!({"f:metadata": {"f:labels": {"f:z": {}}}, "f:spec": {"f:replicas": {}}})
    );
    assert_eq!(owned_fields(&new, "m1")["f:metadata"]["f:labels"], json!({}));
    let mut unchanged = new.clone();
    update(&deployments().schema, &new, &mut unchanged, &manager("m3", Operation::Update), LATE);
    assert_eq!(unchanged, new);
    new["metadata"]["managedFields"] = json!([{}]);
    update(&deployments().schema, &old, &mut new, &manager("m2", Operation::Update), LATE);
    assert!(new["metadata"].get("managedFields").is_none(), "an empty entry resets managedFields");
    let mut later = new.clone();
    later["spec"]["replicas"] = 8.into();
    update(&deployments().schema, &new, &mut later, &manager("m2", Operation::Update), LATE);
    assert!(later["metadata"].get("managedFields").is_none());
}

#[test]
fn merge_preserves_item_order() {
    let list = |names: &str| {
        let items: Vec<Value> = names.chars().map(|name| json!({"name": name.to_string()})).collect();
        json!({"spec": {"template": {"spec": {"containers": items}}}})
    };
    // Each letter is the name of one container.
    for (live, config, merged) in [
        ("abc", "b", "abc"),
        ("abc", "xb", "axbc"),
        ("abc", "cb", "acb"),
        ("ab", "ba", "ba"),
        ("abcd", "dxa", "bcdxa"),
        ("abcd", "ybdz", "aybcdz"),
        ("abc", "xyz", "abcxyz"),
        ("", "ab", "ab"),
    ] {
        let found = merge(MergeType::Struct(&deployments().schema), &list(live), &list(config));
        assert_eq!(found, list(merged), "{live} {config}");
    }
}
