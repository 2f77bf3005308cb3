//! Custom resources, served by the same code as built-in kinds.

use super::*;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.org";
const WIDGETS: &str = "/apis/example.org/v1/namespaces/default/widgets";

/// A CRD with two versions that share `version`'s fields.
fn definition(plural: &str, kind: &str, version: &Value) -> Value {
    let version = |name: &str, storage: bool| {
        let mut version = version.clone();
        json_patch::merge(&mut version, &json!({"name": name, "served": true, "storage": storage}));
        version
    };
    json!({"metadata": {"name": format!("{plural}.example.org")}, "spec": {
        "group": "example.org", "scope": "Namespaced", "names": {"plural": plural, "kind": kind, "shortNames": ["wd"]},
        "versions": [version("v1", true), version("v1beta1", false)]}})
}

/// A version with an open schema.
fn open() -> Value {
    json!({"schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
        "subresources": {"status": {}}})
}

fn strict() -> Value {
    json!({
        "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size",
            "labelSelectorPath": ".status.selector"}},
        "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"},
            {"name": "Ready", "type": "string", "jsonPath": ".status.conditions[?(@.type==\"Ready\")].status"}],
        "selectableFields": [{"jsonPath": ".spec.color"}],
        "schema": {"openAPIV3Schema": {"type": "object", "required": ["spec"], "properties": {
            "spec": {"type": "object", "required": ["color"],
                "x-kubernetes-validations": [{"rule": "self.size <= 5 || self.color != 'red'", "message": "red ones are small"},
                    {"rule": "self.color == oldSelf.color", "message": "it keeps its color"}],
                "properties": {
                    "size": {"type": "integer", "default": 1, "minimum": 0},
                    "color": {"type": "string", "enum": ["red", "blue"]},
                    "parts": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                        "items": {"type": "object", "required": ["name"], "properties": {
                            "name": {"type": "string"}, "port": {"x-kubernetes-int-or-string": true}}}}}},
            "status": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}}})
}

/// Creates a CRD and marks it established.
pub async fn define(cluster: &Cluster, definition: Value) {
    let created = cluster.call("POST", DEFINITIONS, definition.clone()).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let status = json!({"status": {"acceptedNames": definition["spec"]["names"], "conditions": [
        {"type": "NamesAccepted", "status": "True"}, {"type": "Established", "status": "True"}]}});
    let one = format!("{DEFINITIONS}/{}", definition["metadata"]["name"].as_str().unwrap());
    let settled = cluster.patch(&format!("{one}/status"), "merge-patch", status).await;
    assert_eq!(settled.code, 200, "{}", settled.body);
}

/// Runs the controllers, and waits until they have established the Widget CRD.
async fn controlled(cluster: &Cluster) -> JoinSet<()> {
    let controllers = cluster.run_controllers();
    assert_eq!(cluster.call("POST", DEFINITIONS, definition("widgets", "Widget", &open())).await.code, 201);
    cluster.wait_for_field(DEFINITIONS, "widgets.example.org", "/status/conditions/1/status", json!("True")).await;
    controllers
}

fn dependent(name: &str, owner: &Value) -> Value {
    let (metadata, version) = (&owner["metadata"], &owner["apiVersion"]);
    let reference =
        json!({"apiVersion": version, "kind": owner["kind"], "name": metadata["name"], "uid": metadata["uid"]});
    json!({"metadata": {"name": name, "ownerReferences": [reference]}})
}

/// Creates an object and watches it.
async fn watched(cluster: &Cluster, collection: &str, object: Value) -> (Value, Lines) {
    let created = cluster.call("POST", collection, object).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let (name, version) = (api::meta::name(&created.body), api::meta::resource_version(&created.body));
    let uri = format!("{collection}?watch=1&resourceVersion={version}&fieldSelector=metadata.name%3D{name}");
    (created.body, cluster.watch(&uri).await)
}

async fn apply_widget(cluster: &Cluster, name: &str, spec: Value) -> TestResponse {
    let widget = json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec});
    let uri = format!("{WIDGETS}/{name}?fieldManager=applier");
    cluster.call_as(Identity::master("tester"), "PATCH", &uri, "application/apply-patch+yaml", widget.to_string()).await
}

fn causes(response: &TestResponse) -> Vec<String> {
    let causes = response.body["details"]["causes"].as_array().cloned().unwrap_or_default();
    let text = |cause: &Value, key: &str| cause[key].as_str().unwrap_or_default().to_owned();
    causes.iter().map(|cause| format!("{} {}", text(cause, "reason"), text(cause, "field"))).collect()
}

#[tokio::test]
async fn custom_resources_are_served_like_built_in_kinds() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.get(WIDGETS, "").await.code, 404);
    assert_eq!(cluster.get("/openapi/v3/apis/example.org/v1", "").await.code, 404);
    let before = cluster.get("/openapi/v3", "").await.body;
    define(&cluster, definition("widgets", "Widget", &open())).await;

    let object = json!({"metadata": {"name": "a", "labels": {"x": "y"}}, "spec": {"size": 3, "deep": [{"er": null}]}, "status": {"no": 1}});
    let created = cluster.call("POST", WIDGETS, object).await;
    assert_eq!((created.code, created.body["metadata"]["generation"].as_i64()), (201, Some(1)), "{}", created.body);
    assert_eq!((&created.body["spec"]["size"], created.body.get("status")), (&json!(3), None));
    assert_eq!(cluster.call("POST", WIDGETS, json!({"metadata": {"name": "A"}})).await.code, 422, "names have rules");

    let mut watch = cluster.watch(&format!("{WIDGETS}?watch=1&resourceVersion=0")).await;
    assert_eq!(watch.event().await, ("ADDED".to_owned(), "a".to_owned()));
    let one = format!("{WIDGETS}/a");
    assert_eq!(
        cluster.patch(&one, "merge-patch", json!({"spec": {"size": 4}})).await.body["metadata"]["generation"],
        2
    );
    assert_eq!(cluster.patch(&one, "strategic-merge-patch", json!({"spec": {}})).await.code, 415);
    let status = json!({"metadata": {"finalizers": ["example.org/x"], "labels": {"x": "z"}}, "status": {"ok": true}});
    let status = cluster.patch(&format!("{one}/status"), "merge-patch", status).await;
    assert_eq!(
        (&status.body["metadata"]["labels"], status.body["metadata"].get("finalizers")),
        (&json!({"x": "y"}), None)
    );
    assert_eq!((&status.body["status"]["ok"], &status.body["spec"]["size"]), (&json!(true), &json!(4)));
    assert_eq!(status.body["metadata"]["generation"], 2, "a status is not counted");
    assert_eq!(cluster.get(&format!("{WIDGETS}?labelSelector=x%3Dz"), "").await.body["items"], json!([]));
    let table = cluster.get(WIDGETS, "application/json;as=Table;g=meta.k8s.io;v=v1").await.body;
    assert_eq!(table["rows"][0]["cells"][0], "a");

    let served = cluster.get("/apis/example.org/v1", "").await.body;
    assert_eq!(
        (&served["resources"][0]["shortNames"], &served["resources"][1]["name"]),
        (&json!(["wd"]), &json!("widgets/status"))
    );
    let mut after = cluster.get("/openapi/v3", "").await.body;
    let paths = after["paths"].as_object_mut().unwrap();
    assert!(paths.remove("apis/example.org/v1").is_some() && paths.remove("apis/example.org/v1beta1").is_some());
    assert_eq!(after, before, "clients know all but the new ones");
    assert!(cluster.get("/openapi/v2", "").await.body["definitions"].get("org.example.v1.Widget").is_some());

    let cluster = cluster.restart(|_, _| {}).await;
    assert_eq!(cluster.get(&one, "").await.body["spec"]["size"], 4, "it is served from the first moment on");
    assert_eq!(cluster.call("DELETE", &one, json!({})).await.code, 200);
    let definition = format!("{DEFINITIONS}/widgets.example.org");
    assert_eq!(cluster.call("DELETE", &definition, json!({})).await.code, 200);
    assert_eq!(cluster.get(WIDGETS, "").await.code, 200, "a terminating CRD is still served");
    // Through the status subresource, like the controller, so that no policy on CRDs can block it.
    let free = json!({"metadata": {"finalizers": null}});
    let released = cluster.patch(&format!("{definition}/status"), "merge-patch", free).await;
    assert_eq!(released.code, 200, "{}", released.body);
    let mut catalog = cluster.server.app.kinds.catalog.subscribe();
    let is_gone = |catalog: &Arc<Catalog>| catalog.by_kind("example.org/v1", "Widget").is_none();
    tokio::time::timeout(TIMEOUT, catalog.wait_for(is_gone)).await.unwrap().unwrap();
    assert_eq!(cluster.get("/apis/example.org/v1", "").await.code, 404);
    assert_eq!(cluster.get(WIDGETS, "").await.code, 404);
}

#[tokio::test]
async fn custom_resources_follow_their_schema() {
    let cluster = Cluster::start().await;
    define(&cluster, definition("widgets", "Widget", &strict())).await;
    let widget = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});

    let created = cluster.call("POST", WIDGETS, widget("a", json!({"color": "red", "odd": 1}))).await;
    assert_eq!((created.code, &created.body["spec"]), (201, &json!({"color": "red", "size": 1})), "{}", created.body);
    let rejected = cluster
        .call("POST", &format!("{WIDGETS}?fieldValidation=Strict"), widget("b", json!({"color": "red", "odd": 1})))
        .await;
    assert_eq!(rejected.code, 400);
    assert!(rejected.body["message"].as_str().unwrap().contains("unknown field \"spec.odd\""), "{}", rejected.body);

    let blocked = "FieldValueInvalid <nil>";
    for (spec, expected) in [
        (json!({"color": "green"}), &["FieldValueNotSupported spec.color", blocked][..]),
        (json!({"size": 2}), &["FieldValueRequired spec.color", blocked]),
        (json!({"color": "blue", "size": "2"}), &["FieldValueTypeInvalid spec.size", blocked]),
        (json!({"color": "blue", "size": -1}), &["FieldValueInvalid spec.size", "FieldValueInvalid .spec.size"]),
        (json!({"color": "red", "size": 6}), &["FieldValueInvalid spec"]),
        (json!({"color": "red", "parts": [{"name": "a"}, {"name": "a"}]}), &["FieldValueDuplicate spec.parts[1]"]),
        (
            json!({"color": "red", "parts": [{"name": "a", "port": 1.5}]}),
            &["FieldValueTypeInvalid spec.parts[0].port", blocked],
        ),
    ] {
        let rejected = cluster.call("POST", WIDGETS, widget("b", spec.clone())).await;
        assert_eq!(
            (rejected.code, causes(&rejected)),
            (422, expected.iter().map(|&cause| cause.into()).collect()),
            "{spec}"
        );
    }

    let one = format!("{WIDGETS}/a");
    let recolored = cluster.patch(&one, "merge-patch", json!({"spec": {"color": "blue"}})).await;
    assert_eq!(causes(&recolored), ["FieldValueInvalid spec"], "{}", recolored.body);
    let scaled = cluster.patch(&format!("{one}/scale"), "merge-patch", json!({"spec": {"replicas": 3}})).await;
    assert_eq!(
        (&scaled.body["kind"], &scaled.body["spec"]["replicas"]),
        (&json!("Scale"), &json!(3)),
        "{}",
        scaled.body
    );
    let status = json!({"status": {"selector": "a=b", "conditions": [{"type": "Ready", "status": "True"}]}});
    assert_eq!(cluster.patch(&format!("{one}/status"), "merge-patch", status).await.code, 200);
    assert_eq!(cluster.get(&format!("{one}/scale"), "").await.body["status"]["selector"], "a=b");
    let table = cluster.get(WIDGETS, "application/json;as=Table;g=meta.k8s.io;v=v1").await.body;
    assert_eq!(table["rows"][0]["cells"], json!(["a", 3, "True"]));
    for (color, count) in [("red", 1), ("blue", 0)] {
        let found = cluster.get(&format!("{WIDGETS}?fieldSelector=spec.color%3D{color}"), "").await.body;
        assert_eq!(found["items"].as_array().map(Vec::len), Some(count), "{color}");
    }
}

#[tokio::test]
async fn every_version_serves_stored_objects() {
    let cluster = Cluster::start().await;
    define(&cluster, definition("widgets", "Widget", &strict())).await;
    let widget = json!({"metadata": {"name": "a"}, "spec": {"color": "red"}});
    assert_eq!(cluster.call("POST", WIDGETS, widget).await.code, 201);
    let beta = "/apis/example.org/v1beta1/namespaces/default/widgets";
    let shown = cluster.get(&format!("{beta}/a"), "").await.body;
    assert_eq!((&shown["apiVersion"], &shown["spec"]["color"]), (&json!("example.org/v1beta1"), &json!("red")));
    let mut watch = cluster.watch(&format!("{beta}?watch=1&resourceVersion=0")).await;
    assert_eq!(watch.event().await, ("ADDED".to_owned(), "a".to_owned()));

    // A new field's default applies to existing objects.
    let mut extended = strict();
    let weight = json!({"type": "integer", "default": 7});
    extended["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["weight"] = weight;
    let spec = definition("widgets", "Widget", &extended)["spec"].take();
    let changed =
        cluster.patch(&format!("{DEFINITIONS}/widgets.example.org"), "merge-patch", json!({ "spec": spec })).await;
    assert_eq!(changed.code, 200, "{}", changed.body);
    let mut defined = cluster.server.app.kinds.crd_revision.subscribe();
    let revision: u64 = changed.body["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    defined.wait_for(|seen| *seen >= revision).await.unwrap();
    assert_eq!(cluster.get(&format!("{WIDGETS}/a"), "").await.body["spec"]["weight"], 7);
}

#[tokio::test]
async fn apply_tracks_ownership_by_list_map_keys() {
    let cluster = Cluster::start().await;
    define(&cluster, definition("widgets", "Widget", &strict())).await;
    let apply = async |manager: &str, parts: Value| {
        let object = json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": "a"},
            "spec": {"color": "red", "parts": parts}});
        let uri = format!("{WIDGETS}/a?fieldManager={manager}");
        let identity = Identity::master("tester");
        cluster.call_as(identity, "PATCH", &uri, "application/apply-patch+yaml", object.to_string()).await
    };
    assert_eq!(apply("one", json!([{"name": "x", "port": 1}])).await.code, 201);
    let both = apply("two", json!([{"name": "y", "port": "http"}])).await;
    assert_eq!((both.code, both.body["spec"]["parts"].as_array().map(Vec::len)), (200, Some(2)), "{}", both.body);
    let conflict = apply("two", json!([{"name": "x", "port": 2}])).await;
    assert_eq!(causes(&conflict), ["FieldManagerConflict .spec.parts[name=\"x\"].port"], "{}", conflict.body);
}

#[tokio::test]
async fn custom_resources_are_deleted_with_owner_or_namespace() {
    let cluster = Cluster::start().await;
    let _controllers = controlled(&cluster).await;

    let owner = cluster.call("POST", MAPS, json!({"metadata": {"name": "owner"}})).await.body;
    let owned = dependent("owned", &owner);
    assert_eq!(cluster.call("POST", WIDGETS, owned).await.code, 201);
    let mut watch = cluster.watch(&format!("{WIDGETS}?watch=1&resourceVersion=0")).await;
    assert_eq!(watch.event().await, ("ADDED".to_owned(), "owned".to_owned()));
    assert_eq!(cluster.call("DELETE", &format!("{MAPS}/owner"), json!({})).await.code, 200);
    assert_eq!(watch.event().await, ("DELETED".to_owned(), "owned".to_owned()));

    let spaces = "/api/v1/namespaces";
    assert_eq!(cluster.call("POST", spaces, json!({"metadata": {"name": "n"}})).await.code, 201);
    let inside = "/apis/example.org/v1/namespaces/n/widgets";
    assert_eq!(cluster.call("POST", inside, json!({"metadata": {"name": "inside"}})).await.code, 201);
    let mut watch = cluster.watch(&format!("{inside}?watch=1&resourceVersion=0")).await;
    assert_eq!(watch.event().await, ("ADDED".to_owned(), "inside".to_owned()));
    let mut space = cluster.watch(&format!("{spaces}?watch=1&resourceVersion=0&fieldSelector=metadata.name%3Dn")).await;
    assert_eq!(space.event().await.0, "ADDED");
    assert_eq!(cluster.call("DELETE", &format!("{spaces}/n"), json!({})).await.code, 200);
    assert_eq!(watch.event().await, ("DELETED".to_owned(), "inside".to_owned()));
    while space.event().await.0 != "DELETED" {}
}

#[tokio::test]
async fn garbage_is_collected_after_a_version_is_retired() {
    let cluster = Cluster::start().await;
    let _controllers = controlled(&cluster).await;
    let first = cluster.call("POST", WIDGETS, json!({"metadata": {"name": "first"}})).await.body;
    let (_, mut of_first) = watched(&cluster, MAPS, dependent("of-first", &first)).await;
    // Once this is collected, the garbage collector is watching the version about to be retired.
    let lost = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "lost", "uid": "lost"}});
    let (_, mut early) = watched(&cluster, WIDGETS, dependent("early", &lost)).await;
    assert_eq!(early.event().await.0, "DELETED");

    let versions = ["v1", "v1beta1", "v2"]
        .map(|name| json!({"name": name, "served": name == "v2", "storage": name == "v2", "schema": open()["schema"]}));
    let retired = cluster.patch(DEFINITION, "merge-patch", json!({"spec": {"versions": versions}})).await;
    assert_eq!(retired.code, 200, "{}", retired.body);
    let widgets = WIDGETS.replace("/v1/", "/v2/");
    let (_, mut late) = watched(&cluster, &widgets, dependent("late", &lost)).await;
    assert_eq!(late.event().await.0, "DELETED");

    assert_eq!(cluster.get(&format!("{MAPS}/of-first"), "").await.code, 200);
    let deleted = cluster.call("DELETE", &format!("{widgets}/first"), json!({"propagationPolicy": "Foreground"})).await;
    assert_eq!(deleted.code, 200, "{}", deleted.body);
    assert_eq!(of_first.event().await.0, "DELETED", "its reference names the retired version");
}

#[tokio::test]
async fn deleting_crd_deletes_objects_and_dependents() {
    let cluster = Cluster::start().await;
    let _controllers = controlled(&cluster).await;
    let held = json!({"metadata": {"name": "held", "finalizers": ["example.org/hold"]}});
    let (owner, mut held) = watched(&cluster, WIDGETS, held).await;
    let (_, mut owned) = watched(&cluster, MAPS, dependent("owned", &owner)).await;

    assert_eq!(cluster.call("DELETE", DEFINITION, json!({})).await.code, 200);
    let posted = cluster.call("POST", WIDGETS, json!({"metadata": {"name": "new"}})).await;
    let message =
        "widgets.example.org \"new\" is forbidden: create not allowed while custom resource definition is terminating";
    for rejected in [posted, apply_widget(&cluster, "new", json!({})).await] {
        assert_eq!((rejected.code, rejected.body["message"].as_str()), (403, Some(message)));
    }
    assert_eq!(held.event().await.0, "MODIFIED");
    assert_eq!(apply_widget(&cluster, "held", json!({})).await.code, 200, "what is there can be changed");
    assert_eq!(held.event().await.0, "MODIFIED");
    let release = json!({"metadata": {"finalizers": null}});
    assert_eq!(cluster.patch(&format!("{WIDGETS}/held"), "merge-patch", release).await.code, 200);
    assert_eq!(held.event().await.0, "DELETED");
    assert_eq!(held.next().await, None, "the watch ends with the kind");
    assert_eq!(owned.event().await.0, "DELETED");

    // The kind is no longer served; only owners seen to be deleted count as gone.
    let mut unseen = owner.clone();
    unseen["metadata"]["uid"] = "unseen".into();
    assert_eq!(cluster.call("POST", MAPS, dependent("kept", &unseen)).await.code, 201);
    let (_, mut late) = watched(&cluster, MAPS, dependent("late", &owner)).await;
    assert_eq!(late.event().await.0, "DELETED");
    assert_eq!(cluster.get(&format!("{MAPS}/kept"), "").await.code, 200);
}

#[tokio::test]
async fn equal_numbers_compare_equal_in_any_notation() {
    let cluster = Cluster::start().await;
    let spec = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true,
        "properties": {"ratio": {"type": "number", "default": 2.0, "enum": [2.0, 2.5]}}});
    let version = json!({"schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}});
    define(&cluster, definition("widgets", "Widget", &version)).await;
    let object = json!({"a": 1.0, "b": [{"c": -1e3}], "d": 0.1, "e": 9_007_199_254_740_993_i64, "f": 1e30});
    let created = cluster.call("POST", WIDGETS, json!({"metadata": {"name": "a"}, "spec": object})).await.body;
    let wanted = json!({"a": 1, "b": [{"c": -1000}], "d": 0.1, "e": 9_007_199_254_740_993_i64, "f": 1e30, "ratio": 2});
    assert_eq!(created["spec"], wanted);
    for same in [json!({"a": 1, "ratio": 2.0}), json!({"a": 1.0, "ratio": null})] {
        assert_eq!(cluster.patch(&format!("{WIDGETS}/a"), "merge-patch", json!({"spec": same})).await.body, created);
    }
    let applied = apply_widget(&cluster, "a", json!({"a": 1.0, "b": [{"c": -1000.0}]})).await;
    assert_eq!((applied.code, &applied.body["metadata"]["generation"]), (200, &json!(1)), "{}", applied.body);
}
