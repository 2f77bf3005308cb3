//! Custom resources, served by the same code as built-in kinds.

mod removal;
mod scope;

use super::*;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
pub const WIDGET_CRD: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.org";
pub const WIDGETS: &str = "/apis/example.org/v1/namespaces/default/widgets";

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
fn open_version() -> Value {
    json!({"schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
        "subresources": {"status": {}}})
}

fn strict_version() -> Value {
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
pub async fn create_crd(cluster: &Cluster, definition: Value) {
    let created = cluster.call("POST", CRDS, definition.clone()).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let status = json!({"status": {"acceptedNames": definition["spec"]["names"], "conditions": [
        {"type": "NamesAccepted", "status": "True"}, {"type": "Established", "status": "True"}]}});
    let object_uri = format!("{CRDS}/{}", definition["metadata"]["name"].as_str().unwrap());
    let established = cluster.patch(&format!("{object_uri}/status"), "merge-patch", status).await;
    assert_eq!(established.code, 200, "{}", established.body);
}

/// Runs the controllers, and waits until they have established the Widget CRD.
pub async fn start_controllers_with_crd(cluster: &Cluster) -> JoinSet<()> {
    let controllers = cluster.run_controllers();
    assert_eq!(cluster.call("POST", CRDS, definition("widgets", "Widget", &open_version())).await.code, 201);
    cluster.wait_for_field(CRDS, "widgets.example.org", "/status/conditions/1/status", json!("True")).await;
    controllers
}

fn dependent(name: &str, owner: &Value) -> Value {
    let (metadata, version) = (&owner["metadata"], &owner["apiVersion"]);
    let reference =
        json!({"apiVersion": version, "kind": owner["kind"], "name": metadata["name"], "uid": metadata["uid"]});
    json!({"metadata": {"name": name, "ownerReferences": [reference]}})
}

/// Creates an object and watches it.
async fn create_and_watch(cluster: &Cluster, collection: &str, object: Value) -> (Value, WatchLines) {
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
    create_crd(&cluster, definition("widgets", "Widget", &open_version())).await;

    let object = json!({"metadata": {"name": "a", "labels": {"x": "y"}}, "spec": {"size": 3, "deep": [{"er": null}]}, "status": {"no": 1}});
    let created = cluster.call("POST", WIDGETS, object).await;
    assert_eq!((created.code, created.body["metadata"]["generation"].as_i64()), (201, Some(1)), "{}", created.body);
    assert_eq!((&created.body["spec"]["size"], created.body.get("status")), (&json!(3), None));
    assert_eq!(
        cluster.call("POST", WIDGETS, json!({"metadata": {"name": "A"}})).await.code,
        422,
        "names are validated"
    );

    let mut watch = cluster.watch(&format!("{WIDGETS}?watch=1&resourceVersion=0")).await;
    assert_eq!(watch.event().await, ("ADDED".to_owned(), "a".to_owned()));
    let object_uri = format!("{WIDGETS}/a");
    assert_eq!(
        cluster.patch(&object_uri, "merge-patch", json!({"spec": {"size": 4}})).await.body["metadata"]["generation"],
        2
    );
    assert_eq!(cluster.patch(&object_uri, "strategic-merge-patch", json!({"spec": {}})).await.code, 415);
    let status = json!({"metadata": {"finalizers": ["example.org/x"], "labels": {"x": "z"}}, "status": {"ok": true}});
    let status = cluster.patch(&format!("{object_uri}/status"), "merge-patch", status).await;
    assert_eq!(
        (&status.body["metadata"]["labels"], status.body["metadata"].get("finalizers")),
        (&json!({"x": "y"}), None)
    );
    assert_eq!((&status.body["status"]["ok"], &status.body["spec"]["size"]), (&json!(true), &json!(4)));
    assert_eq!(status.body["metadata"]["generation"], 2, "a status update does not bump the generation");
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
    assert_eq!(after, before, "the other OpenAPI documents are unchanged");
    assert!(cluster.get("/openapi/v2", "").await.body["definitions"].get("org.example.v1.Widget").is_some());

    let cluster = cluster.restart(|_, _| {}).await;
    assert_eq!(cluster.get(&object_uri, "").await.body["spec"]["size"], 4, "the CRD is served right after a restart");
    assert_eq!(cluster.call("DELETE", &object_uri, json!({})).await.code, 200);
    let crd_uri = format!("{CRDS}/widgets.example.org");
    assert_eq!(cluster.call("DELETE", &crd_uri, json!({})).await.code, 200);
    assert_eq!(cluster.get(WIDGETS, "").await.code, 200, "a terminating CRD is still served");
    // Remove the finalizer through the status subresource, as the controller does, so that no admission policy on CRDs
    // can block it.
    let no_finalizers = json!({"metadata": {"finalizers": null}});
    let released = cluster.patch(&format!("{crd_uri}/status"), "merge-patch", no_finalizers).await;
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
    create_crd(&cluster, definition("widgets", "Widget", &strict_version())).await;
    let widget = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});

    let created = cluster.call("POST", WIDGETS, widget("a", json!({"color": "red", "odd": 1}))).await;
    assert_eq!((created.code, &created.body["spec"]), (201, &json!({"color": "red", "size": 1})), "{}", created.body);
    let rejected = cluster
        .call("POST", &format!("{WIDGETS}?fieldValidation=Strict"), widget("b", json!({"color": "red", "odd": 1})))
        .await;
    assert_eq!(rejected.code, 400);
    assert!(rejected.body["message"].as_str().unwrap().contains("unknown field \"spec.odd\""), "{}", rejected.body);

    // The cause that reports that CEL rules were not checked because the object is already invalid. It has no field.
    let rules_skipped = "FieldValueInvalid <nil>";
    for (spec, expected) in [
        (json!({"color": "green"}), &["FieldValueNotSupported spec.color", rules_skipped][..]),
        (json!({"size": 2}), &["FieldValueRequired spec.color", rules_skipped]),
        (json!({"color": "blue", "size": "2"}), &["FieldValueTypeInvalid spec.size", rules_skipped]),
        (json!({"color": "blue", "size": -1}), &["FieldValueInvalid spec.size", "FieldValueInvalid .spec.size"]),
        (json!({"color": "red", "size": 6}), &["FieldValueInvalid spec"]),
        (json!({"color": "red", "parts": [{"name": "a"}, {"name": "a"}]}), &["FieldValueDuplicate spec.parts[1]"]),
        (
            json!({"color": "red", "parts": [{"name": "a", "port": 1.5}]}),
            &["FieldValueTypeInvalid spec.parts[0].port", rules_skipped],
        ),
    ] {
        let rejected = cluster.call("POST", WIDGETS, widget("b", spec.clone())).await;
        assert_eq!(
            (rejected.code, causes(&rejected)),
            (422, expected.iter().map(|&cause| cause.into()).collect()),
            "{spec}"
        );
    }

    let object_uri = format!("{WIDGETS}/a");
    let recolored = cluster.patch(&object_uri, "merge-patch", json!({"spec": {"color": "blue"}})).await;
    assert_eq!(causes(&recolored), ["FieldValueInvalid spec"], "{}", recolored.body);
    let scaled = cluster.patch(&format!("{object_uri}/scale"), "merge-patch", json!({"spec": {"replicas": 3}})).await;
    assert_eq!(
        (&scaled.body["kind"], &scaled.body["spec"]["replicas"]),
        (&json!("Scale"), &json!(3)),
        "{}",
        scaled.body
    );
    let status = json!({"status": {"selector": "a=b", "conditions": [{"type": "Ready", "status": "True"}]}});
    assert_eq!(cluster.patch(&format!("{object_uri}/status"), "merge-patch", status).await.code, 200);
    assert_eq!(cluster.get(&format!("{object_uri}/scale"), "").await.body["status"]["selector"], "a=b");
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
    create_crd(&cluster, definition("widgets", "Widget", &strict_version())).await;
    let widget = json!({"metadata": {"name": "a"}, "spec": {"color": "red"}});
    assert_eq!(cluster.call("POST", WIDGETS, widget).await.code, 201);
    let beta = "/apis/example.org/v1beta1/namespaces/default/widgets";
    let fetched = cluster.get(&format!("{beta}/a"), "").await.body;
    assert_eq!((&fetched["apiVersion"], &fetched["spec"]["color"]), (&json!("example.org/v1beta1"), &json!("red")));
    let mut watch = cluster.watch(&format!("{beta}?watch=1&resourceVersion=0")).await;
    assert_eq!(watch.event().await, ("ADDED".to_owned(), "a".to_owned()));

    // A new field's default applies to existing objects.
    let mut extended = strict_version();
    let weight = json!({"type": "integer", "default": 7});
    extended["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["weight"] = weight;
    let spec = definition("widgets", "Widget", &extended)["spec"].take();
    let changed = cluster.patch(&format!("{CRDS}/widgets.example.org"), "merge-patch", json!({ "spec": spec })).await;
    assert_eq!(changed.code, 200, "{}", changed.body);
    let mut crd_revision = cluster.server.app.kinds.crd_revision.subscribe();
    let revision: u64 = changed.body["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    crd_revision.wait_for(|seen| *seen >= revision).await.unwrap();
    assert_eq!(cluster.get(&format!("{WIDGETS}/a"), "").await.body["spec"]["weight"], 7);
}

#[tokio::test]
async fn apply_tracks_ownership_by_list_map_keys() {
    let cluster = Cluster::start().await;
    create_crd(&cluster, definition("widgets", "Widget", &strict_version())).await;
    let apply = async |manager: &str, parts: Value| {
        let object = json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": "a"},
            "spec": {"color": "red", "parts": parts}});
        let uri = format!("{WIDGETS}/a?fieldManager={manager}");
        let identity = Identity::master("tester");
        cluster.call_as(identity, "PATCH", &uri, "application/apply-patch+yaml", object.to_string()).await
    };
    assert_eq!(apply("one", json!([{"name": "x", "port": 1}])).await.code, 201);
    let merged = apply("two", json!([{"name": "y", "port": "http"}])).await;
    assert_eq!((merged.code, merged.body["spec"]["parts"].as_array().map(Vec::len)), (200, Some(2)), "{}", merged.body);
    let conflict = apply("two", json!([{"name": "x", "port": 2}])).await;
    assert_eq!(causes(&conflict), ["FieldManagerConflict .spec.parts[name=\"x\"].port"], "{}", conflict.body);
}

#[tokio::test]
async fn custom_resources_are_deleted_with_owner_or_namespace() {
    let cluster = Cluster::start().await;
    let _controllers = start_controllers_with_crd(&cluster).await;

    let owner = cluster.call("POST", CONFIG_MAPS, json!({"metadata": {"name": "owner"}})).await.body;
    let owned = dependent("owned", &owner);
    assert_eq!(cluster.call("POST", WIDGETS, owned).await.code, 201);
    let mut watch = cluster.watch(&format!("{WIDGETS}?watch=1&resourceVersion=0")).await;
    assert_eq!(watch.event().await, ("ADDED".to_owned(), "owned".to_owned()));
    assert_eq!(cluster.call("DELETE", &format!("{CONFIG_MAPS}/owner"), json!({})).await.code, 200);
    assert_eq!(watch.event().await, ("DELETED".to_owned(), "owned".to_owned()));

    let namespaces = "/api/v1/namespaces";
    assert_eq!(cluster.call("POST", namespaces, json!({"metadata": {"name": "n"}})).await.code, 201);
    let collection = "/apis/example.org/v1/namespaces/n/widgets";
    assert_eq!(cluster.call("POST", collection, json!({"metadata": {"name": "inside"}})).await.code, 201);
    let mut watch = cluster.watch(&format!("{collection}?watch=1&resourceVersion=0")).await;
    assert_eq!(watch.event().await, ("ADDED".to_owned(), "inside".to_owned()));
    let mut namespace_watch =
        cluster.watch(&format!("{namespaces}?watch=1&resourceVersion=0&fieldSelector=metadata.name%3Dn")).await;
    assert_eq!(namespace_watch.event().await.0, "ADDED");
    assert_eq!(cluster.call("DELETE", &format!("{namespaces}/n"), json!({})).await.code, 200);
    assert_eq!(watch.event().await, ("DELETED".to_owned(), "inside".to_owned()));
    while namespace_watch.event().await.0 != "DELETED" {}
}

#[tokio::test]
async fn garbage_is_collected_after_a_version_is_retired() {
    let cluster = Cluster::start().await;
    let _controllers = start_controllers_with_crd(&cluster).await;
    let first = cluster.call("POST", WIDGETS, json!({"metadata": {"name": "first"}})).await.body;
    let (_, mut dependent_watch) = create_and_watch(&cluster, CONFIG_MAPS, dependent("of-first", &first)).await;
    // Wait for an orphaned Widget to be collected. That proves that the garbage collector is watching v1, which is
    // retired next.
    let missing_owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "lost", "uid": "lost"}});
    let (_, mut early_watch) = create_and_watch(&cluster, WIDGETS, dependent("early", &missing_owner)).await;
    assert_eq!(early_watch.event().await.0, "DELETED");

    let versions = ["v1", "v1beta1", "v2"]
        .map(|name| json!({"name": name, "served": name == "v2", "storage": name == "v2", "schema": open_version()["schema"]}));
    let retired = cluster.patch(WIDGET_CRD, "merge-patch", json!({"spec": {"versions": versions}})).await;
    assert_eq!(retired.code, 200, "{}", retired.body);
    let widgets = WIDGETS.replace("/v1/", "/v2/");
    let (_, mut late_watch) = create_and_watch(&cluster, &widgets, dependent("late", &missing_owner)).await;
    assert_eq!(late_watch.event().await.0, "DELETED");

    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/of-first"), "").await.code, 200);
    let deleted = cluster.call("DELETE", &format!("{widgets}/first"), json!({"propagationPolicy": "Foreground"})).await;
    assert_eq!(deleted.code, 200, "{}", deleted.body);
    assert_eq!(dependent_watch.event().await.0, "DELETED", "its reference names the retired version");
}

#[tokio::test]
async fn deleting_crd_deletes_objects_and_dependents() {
    let cluster = Cluster::start().await;
    let _controllers = start_controllers_with_crd(&cluster).await;
    let held = json!({"metadata": {"name": "held", "finalizers": ["example.org/hold"]}});
    let (owner, mut owner_watch) = create_and_watch(&cluster, WIDGETS, held).await;
    let (_, mut dependent_watch) = create_and_watch(&cluster, CONFIG_MAPS, dependent("owned", &owner)).await;

    assert_eq!(cluster.call("DELETE", WIDGET_CRD, json!({})).await.code, 200);
    let posted = cluster.call("POST", WIDGETS, json!({"metadata": {"name": "new"}})).await;
    let message =
        "widgets.example.org \"new\" is forbidden: create not allowed while custom resource definition is terminating";
    for rejected in [posted, apply_widget(&cluster, "new", json!({})).await] {
        assert_eq!((rejected.code, rejected.body["message"].as_str()), (403, Some(message)));
    }
    assert_eq!(owner_watch.event().await.0, "MODIFIED");
    assert_eq!(apply_widget(&cluster, "held", json!({})).await.code, 200, "existing objects can still be updated");
    assert_eq!(owner_watch.event().await.0, "MODIFIED");
    let release = json!({"metadata": {"finalizers": null}});
    assert_eq!(cluster.patch(&format!("{WIDGETS}/held"), "merge-patch", release).await.code, 200);
    assert_eq!(owner_watch.event().await.0, "DELETED");
    assert_eq!(owner_watch.next().await, None, "the watch ends with the kind");
    assert_eq!(dependent_watch.event().await.0, "DELETED");

    // The owner's kind is no longer served. The garbage collector now deletes a dependent only if it saw that owner
    // being deleted.
    let mut unseen = owner.clone();
    unseen["metadata"]["uid"] = "unseen".into();
    assert_eq!(cluster.call("POST", CONFIG_MAPS, dependent("kept", &unseen)).await.code, 201);
    let (_, mut late_watch) = create_and_watch(&cluster, CONFIG_MAPS, dependent("late", &owner)).await;
    assert_eq!(late_watch.event().await.0, "DELETED");
    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/kept"), "").await.code, 200);
}

#[tokio::test]
async fn equal_numbers_compare_equal_in_any_notation() {
    let cluster = Cluster::start().await;
    let spec = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true,
        "properties": {"ratio": {"type": "number", "default": 2.0, "enum": [2.0, 2.5]}}});
    let version = json!({"schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}});
    create_crd(&cluster, definition("widgets", "Widget", &version)).await;
    // `e` is 2^53 + 1, which an f64 cannot hold, and `f` is too large for an i64.
    let object = json!({"a": 1.0, "b": [{"c": -1e3}], "d": 0.1, "e": 9_007_199_254_740_993_i64, "f": 1e30});
    let created = cluster.call("POST", WIDGETS, json!({"metadata": {"name": "a"}, "spec": object})).await.body;
    let expected =
        json!({"a": 1, "b": [{"c": -1000}], "d": 0.1, "e": 9_007_199_254_740_993_i64, "f": 1e30, "ratio": 2});
    assert_eq!(created["spec"], expected);
    for same in [json!({"a": 1, "ratio": 2.0}), json!({"a": 1.0, "ratio": null})] {
        assert_eq!(cluster.patch(&format!("{WIDGETS}/a"), "merge-patch", json!({"spec": same})).await.body, created);
    }
    let applied = apply_widget(&cluster, "a", json!({"a": 1.0, "b": [{"c": -1000.0}]})).await;
    assert_eq!((applied.code, &applied.body["metadata"]["generation"]), (200, &json!(1)), "{}", applied.body);
}

#[tokio::test]
async fn tightened_schema_spares_only_unchanged_values() {
    let cluster = Cluster::start().await;
    create_crd(&cluster, definition("widgets", "Widget", &open_version())).await;
    assert_eq!(apply_widget(&cluster, "a", json!({"text": "abcd"})).await.code, 201);
    let tighten = async |keyword: &str, value: Value| {
        // A watch ends when the server has loaded the changed CRD.
        let mut watch = cluster.watch(&format!("{WIDGETS}?watch=1")).await;
        let path = format!("/spec/versions/0/schema/openAPIV3Schema/{keyword}");
        let patched =
            cluster.patch(WIDGET_CRD, "json-patch", json!([{"op": "add", "path": path, "value": value}])).await;
        assert_eq!(patched.code, 200, "{}", patched.body);
        while watch.next().await.is_some() {}
    };
    let text = json!({"type": "string", "maxLength": 3, "x-kubernetes-validations": [{"rule": "self != 'abcd'"}]});
    tighten("properties", json!({"spec": {"type": "object", "properties": {"text": text}}})).await;
    let patch = async |path: &str, body: Value| cluster.patch(&format!("{WIDGETS}/{path}"), "merge-patch", body).await;
    let changed = patch("a", json!({"spec": {"text": "much longer than before"}})).await;
    assert!(causes(&changed).contains(&"FieldValueTooLong spec.text".to_owned()), "{}", changed.body);
    let unchanged = patch("a", json!({"other": 1})).await;
    assert_eq!(unchanged.code, 200, "{}", unchanged.body);
    assert!(unchanged.headers["warning"].to_str().unwrap().contains("failed rule: self != 'abcd'"));
    tighten("required", json!(["missing"])).await;
    assert_eq!(patch("a", json!({"other": 2})).await.code, 422);
    assert_eq!(patch("a/status", json!({"status": {"size": 1}})).await.code, 200);
}

#[tokio::test]
async fn policies_are_type_checked_against_crds() {
    const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
    let cluster = Cluster::start().await;
    create_crd(&cluster, definition("widgets", "Widget", &strict_version())).await;
    assert_eq!(cluster.get(WIDGETS, "").await.code, 200);
    let _controllers = cluster.run_controllers();
    let rule =
        json!({"apiGroups": ["example.org"], "apiVersions": ["v1"], "resources": ["widgets"], "operations": ["*"]});
    let validations = ["object.metadata.labels.a == params.spec.color", "object.spec.size > '1'", "params.spec.a == 1"];
    let validations = validations.map(|expression| json!({"expression": expression}));
    let policy = json!({"metadata": {"name": "a"}, "spec": {"matchConstraints": {"resourceRules": [rule]},
        "paramKind": {"apiVersion": "example.org/v1", "kind": "Widget"}, "validations": validations}});
    assert_eq!(cluster.call("POST", POLICIES, policy).await.code, 201);
    cluster.wait_for_field(POLICIES, "a", "/status/observedGeneration", json!(1)).await;
    let policy = cluster.get(&format!("{POLICIES}/a"), "").await.body;
    let warnings = policy["status"]["typeChecking"]["expressionWarnings"].as_array().unwrap();
    let found: Vec<_> = warnings.iter().filter_map(|entry| entry["warning"].as_str()?.lines().next()).collect();
    let expected = ["18: found no matching overload for '_>_' applied to '(int, string)'", "12: undefined field 'a'"];
    assert_eq!(found, expected.map(|error| format!("example.org/v1, Kind=Widget: ERROR: <input>:1:{error}")));
}
