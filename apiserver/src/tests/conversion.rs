//! CRD conversion webhooks.

use std::sync::atomic::Ordering;

use super::{apply::managers, webhooks::webhook, *};

pub const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// v1 has `host` and `port`; v2 joins them as `address`.
fn convert(object: &Value, api_version: &Value) -> Value {
    let mut object = object.clone();
    let spec = match object["spec"]["address"].as_str().and_then(|address| address.split_once(':')) {
        Some((host, port)) if api_version == "example.org/v1" => json!({"host": host, "port": port}),
        None if api_version == "example.org/v2" => {
            let part = |key: &str| object["spec"][key].as_str().unwrap_or_default().to_owned();
            json!({"address": format!("{}:{}", part("host"), part("port"))})
        }
        _ => object["spec"].clone(),
    };
    (object["spec"], object["apiVersion"]) = (spec, api_version.clone());
    object["metadata"]["labels"]["version"] =
        api_version.as_str().and_then(|api_version| api_version.rsplit('/').next()).into();
    object["metadata"]["annotations"]["version"] = api_version.clone();
    object
}

fn conversion_response(review: &Value, convert: fn(&Value, &Value) -> Value) -> Value {
    let (request, api_version) = (&review["request"], &review["request"]["desiredAPIVersion"]);
    let objects = request["objects"].as_array().unwrap().iter().map(|object| convert(object, api_version));
    let converted: Vec<Value> = objects.collect();
    json!({"response": {"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": converted}})
}

pub fn definition(client_config: &Value) -> Value {
    let version = |name: &str, storage: bool, fields: &[&str]| {
        let fields: serde_json::Map<_, _> =
            fields.iter().map(|name| ((*name).to_owned(), json!({"type": "string"}))).collect();
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}});
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema}})
    };
    json!({"metadata": {"name": "places.example.org"}, "spec": {
        "group": "example.org", "scope": "Namespaced", "names": {"plural": "places", "kind": "Place"},
        "versions": [version("v1", true, &["host", "port"]), version("v2", false, &["address"])],
        "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": client_config, "conversionReviewVersions": ["v1"]}}}})
}

fn specs<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list["items"].as_array().unwrap().iter().filter_map(|item| item["spec"][field].as_str()).collect()
}

pub fn places(version: &str) -> String {
    format!("/apis/example.org/{version}/namespaces/default/places")
}

/// Creates and establishes the CRD. Returns its URI.
async fn establish(cluster: &Cluster, definition: Value) -> String {
    let created = cluster.call("POST", CRDS, definition).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let status = json!({"status": {"acceptedNames": {"plural": "places", "kind": "Place"},
        "conditions": [{"type": "Established", "status": "True"}]}});
    let crd_uri = format!("{CRDS}/places.example.org");
    assert_eq!(cluster.patch(&format!("{crd_uri}/status"), "merge-patch", status).await.code, 200);
    crd_uri
}

#[tokio::test]
async fn large_list_is_converted_in_batches() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let (client_config, _) = webhook(&mut tasks, |review| {
        let objects = review["request"]["objects"].as_array().unwrap();
        let is_refused = objects.len() > 3 || objects.iter().any(|object| object["spec"]["port"] == "broken");
        if is_refused { json!({}) } else { conversion_response(review, convert) }
    })
    .await;
    establish(&cluster, definition(&client_config)).await;
    let create = async |name: String, port: &str| {
        let spec = json!({"host": "h".repeat(100 << 10), "port": port});
        let object = json!({"metadata": {"name": name, "labels": {"port": port}}, "spec": spec});
        assert_eq!(cluster.call("POST", &places("v1"), object).await.code, 201);
    };
    for index in 0..10 {
        create(format!("p{index}"), if index < 4 { "1" } else { "2" }).await;
    }
    let selected = format!("{}?labelSelector=version%3Dv2,port%3D2", places("v2"));
    assert_eq!(specs(&cluster.get(&selected, "").await.body, "address").len(), 6);
    assert_eq!(cluster.watch(&format!("{selected}&watch=1")).await.event().await.1, "p4");

    create("z".to_owned(), "broken").await;
    let response = cluster.send(Identity::master("tester"), Request::get(&selected).body(Body::empty()).unwrap()).await;
    assert!(response.into_body().collect().await.is_err(), "the list must not look complete");
    assert_eq!(cluster.call("DELETE", &selected, json!({})).await.code, 500);
    assert_eq!(cluster.call("DELETE", &format!("{}/z", places("v1")), json!({})).await.code, 200);

    assert_eq!(specs(&cluster.call("DELETE", &selected, json!({})).await.body, "address").len(), 6);
    assert_eq!(specs(&cluster.get(&places("v1"), "").await.body, "port"), ["1"; 4]);
}

#[tokio::test]
async fn clients_see_their_own_version() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let (client_config, connections) = webhook(&mut tasks, |review| conversion_response(review, convert)).await;
    let crd_uri = establish(&cluster, definition(&client_config)).await;

    let object = json!({"metadata": {"name": "a"}, "spec": {"host": "h", "port": "1"}});
    assert_eq!(cluster.call("POST", &places("v1"), object).await.code, 201);
    assert_eq!(connections.load(Ordering::Relaxed), 0, "the storage version needs no conversion");
    let created =
        cluster.call("POST", &places("v2"), json!({"metadata": {"name": "b"}, "spec": {"address": "i:2"}})).await;
    assert_eq!((created.code, &created.body["spec"]), (201, &json!({"address": "i:2"})), "{}", created.body);
    assert_eq!(created.body["metadata"]["annotations"], json!({"version": "example.org/v2"}));
    assert_eq!(cluster.get(&format!("{}/b", places("v2")), "").await.body, created.body);
    for (label, expected) in [("v1", &[][..]), ("v2", &["h:1", "i:2"][..])] {
        let selected = cluster.get(&format!("{}?labelSelector=version%3D{label}", places("v2")), "").await.body;
        assert_eq!(specs(&selected, "address"), expected, "selectors match the converted labels");
    }
    assert_eq!(cluster.get(&format!("{}/b", places("v1")), "").await.body["spec"], json!({"host": "i", "port": "2"}));

    let v2_list = cluster.get(&places("v2"), "").await.body;
    let addresses: Vec<&Value> =
        v2_list["items"].as_array().unwrap().iter().map(|item| &item["spec"]["address"]).collect();
    assert_eq!(addresses, ["h:1", "i:2"]);
    let mut watch =
        cluster.watch(&format!("{}?watch=1&resourceVersion=0&labelSelector=version%3Dv2", places("v2"))).await;
    assert_eq!(watch.next().await.unwrap()["object"]["spec"]["address"], "h:1");
    watch.next().await;
    let changed =
        cluster.patch(&format!("{}/a", places("v2")), "merge-patch", json!({"spec": {"address": "j:3"}})).await;
    assert_eq!((changed.code, &changed.body["spec"]["address"]), (200, &json!("j:3")), "{}", changed.body);
    assert_eq!(watch.next().await.unwrap()["object"]["spec"]["address"], "j:3");
    assert_eq!(cluster.get(&format!("{}/a", places("v1")), "").await.body["spec"], json!({"host": "j", "port": "3"}));
    assert!(connections.load(Ordering::Relaxed) < 4, "connections are reused");

    // Switch the storage version to v2; existing objects stay readable in both.
    let mut switched = cluster.get(&crd_uri, "").await.body;
    for (version, is_stored) in switched["spec"]["versions"].as_array_mut().unwrap().iter_mut().zip([false, true]) {
        version["storage"] = is_stored.into();
    }
    let switched = cluster.call("PUT", &crd_uri, switched).await;
    assert_eq!(switched.code, 200, "{}", switched.body);
    assert_eq!(
        cluster.call("POST", &places("v2"), json!({"metadata": {"name": "c"}, "spec": {"address": "k:4"}})).await.code,
        201
    );
    let v1_list = cluster.get(&places("v1"), "").await.body;
    assert_eq!(specs(&v1_list, "host"), ["j", "i", "k"]);

    // An unreachable webhook does not block deletes.
    tasks.shutdown().await;
    let unreachable = json!({"clientConfig": {"url": "https://127.0.0.1:1/"}});
    let moved = cluster.patch(&crd_uri, "merge-patch", json!({"spec": {"conversion": {"webhook": unreachable}}})).await;
    assert_eq!(moved.code, 200, "{}", moved.body);
    let mut catalog = cluster.server.app.kinds.catalog.subscribe();
    let has_moved = |catalog: &Arc<Catalog>| {
        let converter = catalog.by_kind("example.org/v2", "Place").and_then(|kind| kind.converter.clone());
        converter.is_some_and(|converter| converter.client_config["url"] == "https://127.0.0.1:1/")
    };
    tokio::time::timeout(TIMEOUT, catalog.wait_for(has_moved)).await.unwrap().unwrap();
    let failed = cluster.get(&places("v2"), "").await;
    let message = failed.body["message"].as_str().unwrap();
    assert!(
        failed.code == 500 && message.starts_with("conversion webhook for example.org/v2, Kind=Place failed: Post"),
        "{message}"
    );
    let metadata = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
    assert_eq!(cluster.get(&places("v2"), metadata).await.body["items"].as_array().map(Vec::len), Some(3));
    assert_eq!(cluster.call("DELETE", &format!("{}/a", places("v2")), json!({})).await.code, 200);
}

/// Renames v1's `host` to v2's `address`, or back. Fails for the value `down`.
fn rename(object: &Value, api_version: &Value) -> Value {
    let mut object = object.clone();
    let (from, to) = if api_version == "example.org/v2" { ("host", "address") } else { ("address", "host") };
    if let Some(value) = object.get_mut("spec").and_then(|spec| spec.as_object_mut()?.remove(from)) {
        if value == "down" {
            return Value::Null;
        }
        object["spec"][to] = value;
    }
    object["apiVersion"] = api_version.clone();
    object
}

#[tokio::test]
async fn managers_own_fields_in_their_own_version() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let (client_config, _) = webhook(&mut tasks, |review| conversion_response(review, rename)).await;
    let mut definition = definition(&client_config);
    for version in definition["spec"]["versions"].as_array_mut().unwrap() {
        let spec = &mut version["schema"]["openAPIV3Schema"]["properties"]["spec"];
        spec["properties"]["port"] = json!({"type": "string", "default": "80"});
    }
    establish(&cluster, definition).await;
    let host = json!({"host": "h", "port": "1"});
    let (port, address) = (json!({"port": "1"}), |address: &str| json!({"address": address}));
    // Each object starts with manager `a` applying `host` in v1. Columns: the object's name, further applies as
    // (manager, version, spec), the last status code, the resulting spec, and its managers. A manager goes into the
    // query string as it is, so `b&force=true` is a forced apply by `b`.
    let table = [
        ("shared", vec![("b", "v2", address("h")), ("a", "v1", port.clone())], 200, host.clone(), "a b"),
        ("left", vec![("b", "v2", port.clone()), ("a", "v1", port.clone())], 200, port.clone(), "a b"),
        ("refused", vec![("b", "v2", address("i"))], 409, host.clone(), "a"),
        (
            "forced",
            vec![("b&force=true", "v2", json!({"address": "i", "port": "2"}))],
            200,
            json!({"host": "i", "port": "2"}),
            "b",
        ),
        ("moved", vec![("a", "v2", json!({"address": "h", "port": "1"}))], 200, host.clone(), "a"),
        ("dropped", vec![("a", "v2", port.clone())], 200, port, "a"),
        ("defaulted", vec![("a", "v2", address("h"))], 200, json!({"host": "h", "port": "80"}), "a"),
    ];
    let owners = |object: &Value| {
        let mut names: Vec<String> = managers(object).iter().map(|manager| manager[..1].to_owned()).collect();
        names.sort();
        names.join(" ")
    };
    for (name, applies, code, expected_spec, expected_managers) in table {
        let mut codes = Vec::new();
        for (manager, version, spec) in [("a", "v1", host.clone())].into_iter().chain(applies) {
            let config = json!({"apiVersion": format!("example.org/{version}"), "kind": "Place",
                "metadata": {"name": name}, "spec": spec});
            codes.push(cluster.apply(&format!("{}/{name}?fieldManager={manager}", places(version)), config).await.code);
        }
        let object = cluster.get(&format!("{}/{name}", places("v1")), "").await.body;
        assert_eq!(
            (codes.last(), &object["spec"], &*owners(&object)),
            (Some(&code), &expected_spec, expected_managers),
            "{name}"
        );
    }

    for (name, host, expected_managers) in [("shared", "i", "a c"), ("moved", "down", "a c")] {
        let uri = format!("{}/{name}?fieldManager=c", places("v1"));
        let patched = cluster.patch(&uri, "merge-patch", json!({"spec": {"host": host}})).await;
        assert_eq!(
            (patched.code, &*owners(&patched.body)),
            (200, expected_managers),
            "an update takes ownership, and needs no webhook"
        );
    }
}
