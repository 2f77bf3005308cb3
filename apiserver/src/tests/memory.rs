//! The memory that requests take. The server runs on the test's thread, whose allocations are counted.

use std::io;

use ::fuzz::PeakMemory;
use kinds::openapi::{self, swagger};

use super::*;
use crate::{flowcontrol::client_limits::ClientClass, util::clock};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const COUNT: usize = 60;
const SECRET_BYTES: usize = 200 << 10;
/// A third of all Secrets.
const MAX_PEAK_BYTES: usize = COUNT * SECRET_BYTES / 3;

async fn cluster_with_secrets() -> Cluster {
    let cluster = Cluster::start().await;
    for index in 0..COUNT {
        let metadata = json!({"name": format!("s{index:02}"), "labels": {"owner": "helm"}});
        let secret = json!({"metadata": metadata, "data": {"release": "A".repeat(SECRET_BYTES)}});
        assert_eq!(cluster.call("POST", SECRETS, secret).await.code, 201);
    }
    cluster
}

fn get(uri: &str, accept: &str) -> Request<Body> {
    Request::get(uri).header("accept", accept).body(Body::empty()).unwrap()
}

/// Reads and drops chunks until one contains `text`.
async fn read_until(body: &mut Body, text: &str) {
    loop {
        let chunk = body.frame().await.expect(text).unwrap().into_data().unwrap();
        if String::from_utf8_lossy(&chunk).contains(text) {
            return;
        }
    }
}

#[tokio::test]
async fn lists_hold_few_secrets_at_a_time() {
    let cluster = cluster_with_secrets().await;
    // Other lists have filled the buffer.
    let _full: Vec<_> = std::iter::from_fn(|| cluster.server.app.caches.open_lists.reserve_buffer(1 << 20)).collect();
    for (query, accept) in [
        ("", ""),
        ("labelSelector=owner%3Dhelm", ""),
        ("limit=500", ""),
        ("pretty=true", ""),
        ("", "application/yaml"),
        ("", PROTOBUF),
        ("", "application/json;as=Table"),
        ("", "application/json;as=PartialObjectMetadataList"),
        ("watch=1", ""),
        ("watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true", PROTOBUF),
    ] {
        let memory = PeakMemory::start();
        let response = cluster.send(Identity::master("tester"), get(&format!("{SECRETS}?{query}"), accept)).await;
        read_until(&mut response.into_body(), "s59").await;
        assert!(memory.bytes() < MAX_PEAK_BYTES, "{query} {accept}: {}", memory.bytes());
    }
}

#[tokio::test]
async fn client_holds_few_secrets_at_a_time() {
    let cluster = cluster_with_secrets().await;
    let client = client::Client::in_process(cluster.server.service(Identity::master("tester")));
    let memory = PeakMemory::start();
    let list = client.list_metadata(kinds::catalog::core("secrets"), "default").await.unwrap();
    assert_eq!(list.items.len(), COUNT);
    assert!(memory.bytes() < MAX_PEAK_BYTES, "{}", memory.bytes());
}

#[tokio::test]
async fn streamed_protobuf_equals_json_with_any_buffer() {
    const EVENTS: &str = "/apis/events.k8s.io/v1/namespaces/kube-public/events";
    let cluster = cluster_with_secrets().await;
    for index in 0..10 {
        let metadata = json!({"name": format!("e{index}"), "annotations": {"a": "b".repeat(100 << 10)}});
        let event = json!({"metadata": metadata, "message": "m", "involvedObject": {"namespace": "kube-public"}});
        assert_eq!(cluster.call("POST", "/api/v1/namespaces/kube-public/events", event).await.code, 201);
    }
    let open_lists = &cluster.server.app.caches.open_lists;
    let mut taken: Vec<_> = std::iter::from_fn(|| open_lists.reserve_buffer(1 << 19)).collect();
    // First without a buffer, then with room for one chunk, then for all.
    for kept in [taken.len(), taken.len() - 1, 0] {
        taken.truncate(kept);
        for uri in [SECRETS, EVENTS] {
            let json = cluster.get(uri, "").await.bytes;
            let expected = api::protobuf::decode(&codec::protobuf::transcode(&json).unwrap()).unwrap();
            let found = api::protobuf::decode(&cluster.get(uri, PROTOBUF).await.bytes).unwrap();
            assert!(found["items"] == expected["items"] && found["items"][9].is_object(), "{uri} {kept}");
        }
    }
}

#[tokio::test]
async fn slow_reader_of_deleted_objects_gets_an_error() {
    let cluster = cluster_with_secrets().await;
    let app = &cluster.server.app;
    let open = async |uri: &str| {
        let mut body = cluster.send(Identity::master("tester"), get(uri, "")).await.into_body();
        read_until(&mut body, "s00").await;
        body
    };
    let list = open(SECRETS).await;
    let watch = open(&format!("{SECRETS}?watch=1")).await;
    let end_outdated = async || {
        assert_eq!(cluster.call("POST", CONFIG_MAPS, json!({"metadata": {"generateName": "c"}})).await.code, 201);
        let store = app.storage.store.raw();
        store.compact(store.snapshot().revision()).await.unwrap();
        app.caches.open_lists.end_outdated(&app.storage.store, clock::instant() + TIMEOUT, SECRET_BYTES)
    };
    assert_eq!(end_outdated().await, 0, "the store still has all objects");
    let deleted = cluster.call("DELETE", SECRETS, json!({})).await;
    assert_eq!(deleted.body["items"].as_array().unwrap().len(), COUNT);
    assert_eq!(end_outdated().await, 1, "both responses share one list");
    assert!(list.collect().await.is_err());
    let last: Value = serde_json::from_slice(&watch.collect().await.unwrap().to_bytes()).unwrap();
    assert_eq!((&last["type"], &last["object"]["code"]), (&json!("ERROR"), &json!(410)));
}

#[tokio::test]
async fn large_requests_wait_for_memory_and_small_ones_do_not() {
    let cluster = cluster_with_secrets().await;
    let (clients, admin) = (cluster.server.app.flow_control.clients(), Identity::master("admin"));
    let post = |name: &str, bytes: usize| {
        let map = json!({"metadata": {"name": name}, "data": {"x": "y".repeat(bytes)}});
        cluster.send_remote(&admin, Request::post(CONFIG_MAPS).body(map.to_string().into()).unwrap())
    };
    let streaming = clients.enter("admin", ClientClass::System).unwrap().slot();
    let decoding = streaming.reserve_decode(usize::MAX).await;
    streaming.reserve_stream(usize::MAX).await;

    let mut write = Box::pin(post("large", SECRET_BYTES));
    let mut list = Box::pin(cluster.send_remote(&admin, get(SECRETS, "")));
    let small_requests = async {
        for name in ["a", "b", "c"] {
            assert_eq!(post(name, 10).await.status(), 201);
            assert_eq!(cluster.send_remote(&admin, get(CONFIG_MAPS, "")).await.status(), 200);
        }
    };
    tokio::select! {
        biased;
        _ = &mut write => panic!("the write must wait"),
        _ = &mut list => panic!("the list must wait"),
        () = small_requests => {}
    }
    drop((decoding, streaming));
    let (write, list) = tokio::join!(write, list);
    assert_eq!(write.status(), 201);
    assert_eq!(read(list).await.body["items"].as_array().unwrap().len(), COUNT);
}

#[test]
fn openapi_holds_one_schema_at_a_time() {
    let field = json!({"type": "string", "description": "d".repeat(100)});
    let properties = Value::from_iter((0..300).map(|index| (format!("field{index}"), field.clone())));
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": properties}});
    let kinds = (0..100).flat_map(|index| {
        let names = json!({"plural": format!("k{index}s"), "kind": format!("K{index}")});
        let versions = json!([{"name": "v1", "served": true, "storage": true, "schema": schema}]);
        let crd = json!({
            "spec": {"group": "example.org", "scope": "Namespaced", "names": names, "versions": versions},
            "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]},
        });
        kinds::crd::ServedCrd::read(&Bytes::from(crd.to_string())).kinds
    });
    let catalog = kinds::catalog::built_in().with_crd_kinds(kinds);
    // Loads the tables that the process keeps.
    swagger::write(&catalog, swagger::Encoding::Json, &mut io::sink()).unwrap();
    let memory = PeakMemory::start();
    for encoding in [swagger::Encoding::Json, swagger::Encoding::Protobuf] {
        swagger::write(&catalog, encoding, &mut io::sink()).unwrap();
    }
    openapi::write(&catalog, "apis/example.org/v1", &mut io::sink()).unwrap();
    assert!(memory.bytes() < 3 << 20, "{}", memory.bytes());
}
