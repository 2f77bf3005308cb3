//! Fan-out to identical watches over HTTP/2. A watch is parked while it has caught up and its group's reader writes
//! events for it: see `crate::watch_fanout`.

use hyper::client::conn::http2::SendRequest;

use super::{
    flowcontrol::wait_until,
    http2::{connect, send_h2},
    *,
};
use crate::util::clock;

async fn watch(client: &mut SendRequest<Body>, query: &str) -> WatchLines {
    let response = send_h2(client, "GET", &format!("{CONFIG_MAPS}?watch=1&{query}"), Body::empty()).await;
    WatchLines { stream: response.into_body().into_data_stream(), buffer: Vec::new() }
}

fn added(name: &str) -> (String, String) {
    ("ADDED".to_owned(), name.to_owned())
}

#[tokio::test]
async fn fan_out_continues_when_reader_leaves() {
    let cluster = Cluster::start().await;
    let (groups, mut client) = (&cluster.server.app.caches.watch_groups, connect(&cluster, 1 << 20).await);
    let mut different = watch(&mut client, "labelSelector=app%3D2").await;
    let mut identical = Vec::new();
    // The count of parked watches includes `different`.
    for count in 2..5 {
        identical.push(watch(&mut client, "labelSelector=app%3D1").await);
        wait_until("the watch is parked", || groups.parked_count() == count).await;
    }
    for name in ["a", "b", "c"] {
        cluster.call("POST", CONFIG_MAPS, config_map(name, "1")).await;
        for watch in &mut identical {
            assert_eq!(watch.event().await, added(name));
        }
        // Close the oldest watch, which is the one that reads the store for the group. Another must take over.
        identical.remove(0);
        wait_until("the removed watch leaves its group", || groups.parked_count() == identical.len() + 1).await;
    }
    cluster.call("POST", CONFIG_MAPS, config_map("d", "2")).await;
    assert_eq!(different.event().await, added("d"));
}

#[tokio::test]
async fn bookmark_follows_fanned_out_events() {
    let cluster = Cluster::start().await;
    let mut client = connect(&cluster, 1 << 20).await;
    let _first = watch(&mut client, "labelSelector=app").await;
    let mut short = watch(&mut client, "labelSelector=app&allowWatchBookmarks=true&timeoutSeconds=2").await;
    let created = cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await.body;
    assert_eq!(short.event().await, added("a"));
    let revision = |object: &Value| object["metadata"]["resourceVersion"].as_str().unwrap().parse::<u64>().unwrap();
    let bookmark = short.next().await.unwrap();
    assert!(bookmark["type"] == "BOOKMARK" && revision(&bookmark["object"]) >= revision(&created), "{bookmark}");
    assert_eq!(short.next().await, None);
}

#[tokio::test]
async fn stalled_watch_blocks_no_other_and_is_disconnected() {
    let cluster = Cluster::start().await;
    let (app, mut stalled) = (&cluster.server.app, connect(&cluster, 0).await);
    let _unread = watch(&mut stalled, "labelSelector=app").await;
    wait_until("the stalled watch is the group's reader", || app.caches.watch_groups.parked_count() == 1).await;
    let mut other = watch(&mut connect(&cluster, 1 << 20).await, "labelSelector=app").await;
    for name in ["a", "b", "c", "d", "e"] {
        let mut map = config_map(name, "1");
        map["data"]["x"] = "x".repeat(20_000).into();
        cluster.call("POST", CONFIG_MAPS, map).await;
        assert_eq!(other.event().await, added(name));
    }
    wait_until("the stall is detected", || {
        app.flow_control.slow_readers().disconnect_stalled(clock::instant() + Duration::from_secs(60)) == 1
    })
    .await;
    wait_until("its connection ends", || stalled.is_closed()).await;
}

#[tokio::test]
async fn single_unread_event_leads_to_disconnect() {
    let cluster = Cluster::start().await;
    let (app, mut stalled) = (&cluster.server.app, connect(&cluster, 0).await);
    let _unread = watch(&mut stalled, "labelSelector=app").await;
    let mut other = watch(&mut connect(&cluster, 1 << 20).await, "labelSelector=app").await;
    wait_until("both watches are parked", || app.caches.watch_groups.parked_count() == 2).await;
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    assert_eq!((other.event().await, app.caches.watch_groups.parked_count()), (added("a"), 2));
    let now = clock::instant();
    assert_eq!(
        [0, 59, 60]
            .map(|seconds| app.flow_control.slow_readers().disconnect_stalled(now + Duration::from_secs(seconds))),
        [0, 0, 1]
    );
}

#[tokio::test]
async fn crafted_selector_cannot_join_another_group() {
    let cluster = Cluster::start().await;
    let (groups, mut client) = (&cluster.server.app.caches.watch_groups, connect(&cluster, 1 << 20).await);
    let mut hostile = Vec::new();
    // These JSON watches end their selector with text that could be mistaken for the format in a group's key.
    for suffix in ["%0Aprotobuf", "%20protobuf", "%22%20protobuf"] {
        hostile.push(watch(&mut client, &format!("labelSelector=app&fieldSelector=metadata.name!%3Db{suffix}")).await);
    }
    wait_until("each watch is parked in its own group", || groups.parked_count() == hostile.len()).await;
    let protobuf_watch =
        Request::get(format!("https://h{CONFIG_MAPS}?watch=1&labelSelector=app&fieldSelector=metadata.name!%3Db"));
    let protobuf_watch =
        protobuf_watch.header("accept", "application/vnd.kubernetes.protobuf").body(Body::empty()).unwrap();
    let mut protobuf_watch = client.send_request(protobuf_watch).await.unwrap().into_body();
    wait_until("the watch is parked", || groups.parked_count() == hostile.len() + 1).await;
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    let event = protobuf_watch.frame().await.unwrap().unwrap().into_data().unwrap();
    // A protobuf event: four length bytes, then field 1 (`type`).
    assert!(event[4..].starts_with(b"\x0a\x05ADDED"), "{event:?}");
}

#[tokio::test]
async fn committed_events_are_sent_before_shutdown() {
    let mut cluster = Cluster::start().await;
    let mut client = connect(&cluster, 1 << 20).await;
    let mut identical = Vec::new();
    for _ in 0..20 {
        identical.push(watch(&mut client, "labelSelector=app").await);
    }
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    cluster.server.shutdown().await;
    for watch in &mut identical {
        assert_eq!((watch.event().await, watch.next().await), (added("a"), None));
    }
}

/// Watches come and go, some read slowly, and some objects are too large for direct delivery.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_watch_gets_each_change_once_in_order() {
    const CHANGES: usize = 300;
    let cluster = Cluster::start().await;
    let since = cluster.server.app.storage.store.snapshot().revision().to_string();
    let mut readers = JoinSet::new();
    for (window, events_per_watch) in [(1 << 20, CHANGES), (1 << 20, 7), (1 << 20, 31), (500, CHANGES), (500, 13)] {
        let client = connect(&cluster, window).await;
        for _ in 0..3 {
            let (mut client, mut since) = (client.clone(), since.clone());
            readers.spawn(async move {
                let mut seen = Vec::new();
                while seen.len() < CHANGES {
                    let mut watch = watch(&mut client, &format!("labelSelector=app%3D1&resourceVersion={since}")).await;
                    for _ in 0..events_per_watch.min(CHANGES - seen.len()) {
                        let event = watch.next().await.expect("the watch stays open");
                        since = event["object"]["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
                        seen.push(since.parse::<u64>().unwrap());
                    }
                }
                seen
            });
        }
    }
    let write = async |index: usize| {
        cluster.call("POST", CONFIG_MAPS, config_map(&format!("other-{index}"), "2")).await;
        let mut map = config_map(&format!("map-{index}"), "1");
        map["data"]["x"] = "x".repeat(if index % 100 == 50 { 70_000 } else { index }).into();
        let created = cluster.call("POST", CONFIG_MAPS, map).await.body;
        created["metadata"]["resourceVersion"].as_str().unwrap().parse::<u64>().unwrap()
    };
    let mut written: Vec<u64> = futures_util::stream::iter(0..CHANGES).map(write).buffer_unordered(4).collect().await;
    written.sort_unstable();
    for seen in readers.join_all().await {
        assert_eq!(seen, written);
    }
}
