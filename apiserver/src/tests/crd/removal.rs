//! What a server forgets when a CRD or one of its versions is no longer served.

use api::metrics::MetricsPage;

use super::*;
use crate::{
    request::{info, query::Query},
    tests::flowcontrol::wait_until,
};

const BETA_WIDGETS: &str = "/apis/example.org/v1beta1/widgets";
const V1_LABELS: &str = r#"version="v1",resource="widgets""#;
const BETA_LABELS: &str = r#"version="v1beta1",resource="widgets""#;

#[tokio::test]
async fn unserved_version_loses_its_series_without_a_scrape() {
    let cluster = Cluster::start().await;
    create_crd(&cluster, definition("widgets", "Widget", &open_version())).await;
    for uri in [WIDGETS, BETA_WIDGETS] {
        assert_eq!(cluster.get(uri, "").await.code, 200);
    }
    let has_series = |labels: &str| {
        let mut page = MetricsPage::default();
        cluster.server.app.metrics.requests.write(&mut page);
        page.into_text().contains(labels)
    };
    assert!(has_series(BETA_LABELS));

    let retire = json!([{"op": "replace", "path": "/spec/versions/1/served", "value": false}]);
    assert_eq!(cluster.patch(WIDGET_CRD, "json-patch", retire).await.code, 200);
    wait_until("the series are dropped", || !has_series(BETA_LABELS)).await;
    assert!(has_series(V1_LABELS), "a served version keeps its counts");
}

#[tokio::test]
async fn late_requests_leave_no_series_of_a_deleted_crd() {
    let cluster = Cluster::start().await;
    let _controllers = start_controllers_with_crd(&cluster).await;
    let app = &cluster.server.app;
    let mut watch = cluster.watch(&format!("{WIDGETS}?watch=1")).await;
    let route = info::parse(&app.kinds.catalog(), &Method::GET, WIDGETS, &Query::parse(None)).unwrap();
    let in_flight = app.metrics.requests.series(&route).unwrap();
    assert!(scrape(&cluster).await.contains(V1_LABELS));

    assert_eq!(cluster.call("DELETE", WIDGET_CRD, json!({})).await.code, 200);
    assert_eq!(watch.next().await, None, "the watch ends with the kind");
    assert_eq!(cluster.get(WIDGETS, "").await.code, 404);
    let just_routed = app.metrics.requests.series(&route).unwrap();
    for series in [in_flight, just_routed] {
        series.count(200, Duration::ZERO, Duration::ZERO);
    }
    let metrics = scrape(&cluster).await;
    assert!(!metrics.contains("widgets"), "{metrics}");
}

/// A follower relists after it has installed a snapshot.
#[tokio::test]
async fn relist_notices_deletion_of_the_last_crd() {
    let cluster = Cluster::start().await;
    let _controllers = start_controllers_with_crd(&cluster).await;
    let follower_kinds = Arc::new(crd_watch::ServedKinds::default());
    let is_served_after_relist = || {
        crd_watch::start(cluster.server.app.storage.store.clone(), follower_kinds.clone()).unwrap();
        follower_kinds.catalog().by_plural("example.org", "v1", "widgets").is_some()
    };
    assert!(is_served_after_relist());

    let mut watch = cluster.watch(&format!("{WIDGETS}?watch=1")).await;
    assert_eq!(cluster.call("DELETE", WIDGET_CRD, json!({})).await.code, 200);
    assert_eq!(watch.next().await, None, "the watch ends with the kind");
    assert!(!is_served_after_relist());
}

async fn scrape(cluster: &Cluster) -> String {
    String::from_utf8(cluster.get("/metrics", "").await.bytes.into()).unwrap()
}
