//! Protobuf responses, as typed Go clients request them.

use super::*;

const ACCEPT: &str = "application/vnd.kubernetes.protobuf,application/json";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn decoded(response: &TestResponse) -> Value {
    assert_eq!(response.headers["content-type"], "application/vnd.kubernetes.protobuf", "{:?}", response.body);
    api::protobuf::decode(&response.bytes).unwrap()
}

#[tokio::test]
async fn protobuf_objects_equal_json_objects() {
    let cluster = Cluster::start().await;
    for name in ["a", "b"] {
        let spec = json!({"containers": [{"name": "c", "image": "i", "resources": {"limits": {"cpu": "0.5"}}}], "nodeName": "n"});
        let pod = json!({"metadata": {"name": name, "labels": {"x": name}}, "spec": spec});
        assert_eq!(cluster.call("POST", PODS, pod).await.code, 201);
    }
    let pod_uri = format!("{PODS}/a");
    let as_json = cluster.get(&pod_uri, "").await.body;
    assert_eq!(decoded(&cluster.get(&pod_uri, ACCEPT).await), as_json);
    let protobuf_list = decoded(&cluster.get(PODS, ACCEPT).await);
    // The server's background tasks may write between the two lists.
    let version = protobuf_list["metadata"]["resourceVersion"].as_str().unwrap();
    let mut list = cluster.get(&format!("{PODS}?resourceVersionMatch=Exact&resourceVersion={version}"), "").await.body;
    // Protobuf list items have no `apiVersion` or `kind`.
    for item in list["items"].as_array_mut().unwrap() {
        item.as_object_mut().unwrap().retain(|name, _| name != "apiVersion" && name != "kind");
    }
    assert_eq!((&protobuf_list["kind"], &protobuf_list["metadata"]), (&json!("PodList"), &list["metadata"]));
    assert_eq!(protobuf_list["items"], list["items"]);
    let limited = decoded(&cluster.get(&format!("{PODS}?limit=1"), ACCEPT).await);
    assert_eq!(limited["metadata"]["remainingItemCount"], 1);
    assert!(limited["metadata"]["continue"].is_string());
    let accept_metadata = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
    let partial = decoded(&cluster.get(PODS, accept_metadata).await);
    assert_eq!(
        (&partial["kind"], &partial["items"][1]["metadata"]["name"]),
        (&json!("PartialObjectMetadataList"), &json!("b"))
    );
    let table =
        cluster.get(PODS, "application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1,application/json").await;
    assert_eq!(table.body["kind"], "PodList", "a Table has no protobuf form");
    let missing = cluster.get(&format!("{PODS}/c"), ACCEPT).await;
    assert_eq!((missing.code, &missing.body["reason"]), (404, &json!("NotFound")));
}

#[tokio::test]
async fn protobuf_watch_events_are_length_prefixed() {
    let cluster = Cluster::start().await;
    assert_eq!(
        cluster.call("POST", CONFIG_MAPS, json!({"metadata": {"name": "a"}, "data": {"x": "y"}})).await.code,
        201
    );
    let uri = format!(
        "{CONFIG_MAPS}?watch=1&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan"
    );
    let request = Request::get(&uri).header("accept", ACCEPT).body(Body::empty()).unwrap();
    let response = cluster.send(Identity::master("tester"), request).await;
    assert_eq!(response.headers()["content-type"], "application/vnd.kubernetes.protobuf;stream=watch");
    let (mut stream, mut buffer) = (response.into_body().into_data_stream(), Vec::new());
    for (event_type, name) in [("ADDED", "a"), ("BOOKMARK", "")] {
        let event = loop {
            if let Some((length, rest)) = buffer.split_at_checked(4) {
                let length = u32::from_be_bytes(length.try_into().unwrap()) as usize;
                if rest.len() >= length {
                    let event = rest[..length].to_vec();
                    buffer.drain(..length + 4);
                    break event;
                }
            }
            buffer.extend(tokio::time::timeout(TIMEOUT, stream.next()).await.unwrap().unwrap().unwrap());
        };
        // The type follows its one-byte field tag and one-byte length.
        assert_eq!(&event[2..2 + event_type.len()], event_type.as_bytes());
        let offset = event.windows(4).position(|window| window == api::protobuf::MAGIC).unwrap();
        let object = api::protobuf::decode(&event[offset..]).unwrap();
        assert_eq!(
            (&object["kind"], object["metadata"]["name"].as_str().unwrap_or_default()),
            (&json!("ConfigMap"), name)
        );
    }
}

#[tokio::test]
async fn v1beta1_eviction_is_accepted_in_both_formats() {
    let cluster = Cluster::start().await;
    let eviction = json!({"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": "a"}}).to_string();
    let (mut encoded, start) = codec::protobuf::begin("policy/v1beta1", "Eviction");
    let message = api::schema::by_kind("policy/v1", "Eviction").unwrap();
    codec::protobuf::fields(message, eviction.as_bytes(), &mut encoded).unwrap();
    api::protobuf::encode::end(&mut encoded, start);
    for (content_type, body) in
        [("application/json", eviction.into_bytes()), ("application/vnd.kubernetes.protobuf", encoded)]
    {
        assert_eq!(cluster.call("POST", PODS, pod("a")).await.code, 201);
        let request = Request::post(format!("{PODS}/a/eviction")).header("content-type", content_type);
        let response = cluster.send(Identity::master("tester"), request.body(body.into()).unwrap()).await;
        assert_eq!(response.status(), 201, "{content_type}");
    }
}
