//! Watch events and termination.

use super::*;

#[tokio::test]
async fn watch_delivers_each_change_once() {
    let cluster = Cluster::start().await;
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    let list = cluster.get(CONFIG_MAPS, "").await.body;
    let since = list["metadata"]["resourceVersion"].as_str().unwrap();
    let mut unfiltered = cluster.watch(&format!("{CONFIG_MAPS}?watch=true&resourceVersion={since}")).await;
    let mut from_start = cluster.watch(&format!("{CONFIG_MAPS}?watch=true")).await;
    let mut filtered =
        cluster.watch(&format!("{CONFIG_MAPS}?watch=1&labelSelector=app%3D1&resourceVersion={since}")).await;
    cluster.call("POST", CONFIG_MAPS, config_map("b", "1")).await;
    cluster.call("PUT", &format!("{CONFIG_MAPS}/b"), config_map("b", "2")).await;
    cluster.call("DELETE", &format!("{CONFIG_MAPS}/b"), json!({})).await;
    let event = |event_type: &str, name: &str| (event_type.to_owned(), name.to_owned());
    assert_eq!(from_start.event().await, event("ADDED", "a"));
    for watch in [&mut unfiltered, &mut from_start] {
        for event_type in ["ADDED", "MODIFIED", "DELETED"] {
            assert_eq!(watch.event().await, event(event_type, "b"));
        }
    }
    assert_eq!(filtered.event().await, event("ADDED", "b"));
    assert_eq!(filtered.event().await, event("DELETED", "b"), "the object no longer matches the selector");
}

#[tokio::test]
async fn watch_list_ends_initial_events_with_bookmark() {
    let cluster = Cluster::start().await;
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    let query = "watch=true&allowWatchBookmarks=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&fieldSelector=metadata.name%3Da&timeoutSeconds=1";
    let mut watch = cluster.watch(&format!("{CONFIG_MAPS}?{query}")).await;
    assert_eq!(watch.event().await.0, "ADDED");
    let bookmark = watch.next().await.unwrap();
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert_eq!(bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    assert_eq!(watch.next().await.unwrap()["type"], "BOOKMARK", "a final bookmark precedes the timeout");
    assert_eq!(watch.next().await, None, "the watch ends at its timeout");
}

#[tokio::test]
async fn watch_from_compacted_revision_gets_410() {
    let cluster = Cluster::start().await;
    let since = cluster.server.app.storage.store.snapshot().revision();
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    cluster.call("POST", CONFIG_MAPS, config_map("b", "1")).await;
    let store = cluster.server.app.storage.store.raw();
    store.compact(store.snapshot().revision()).await.unwrap();
    let error = cluster.watch(&format!("{CONFIG_MAPS}?watch=true&resourceVersion={since}")).await.next().await.unwrap();
    assert_eq!((error["type"].as_str(), error["object"]["code"].as_i64()), (Some("ERROR"), Some(410)));
}

#[tokio::test]
async fn shutdown_ends_watches() {
    let mut cluster = Cluster::start().await;
    let mut watch = cluster.watch(&format!("{CONFIG_MAPS}?watch=true")).await;
    cluster.server.shutdown().await;
    assert_eq!(watch.next().await, None);
}
