//! Leader fencing: only the controllers of the latest leadership term may write.

use tower::ServiceExt;

use super::*;
use crate::storage::leader_fence;

async fn create(service: &Service, name: &str) -> u16 {
    let request = Request::post(CONFIG_MAPS).header("content-type", "application/json");
    let request = request.body(Body::from(config_map(name, "1").to_string())).unwrap();
    service.clone().oneshot(request).await.unwrap().status().as_u16()
}

#[tokio::test]
async fn new_term_fences_previous_one() {
    let cluster = Cluster::start().await;
    let controller_client = cluster.server.service(Identity::master("controllers"));
    let mut first = controller_client.begin_term().await;
    assert_eq!(create(&controller_client.fenced_to(&first), "a").await, 201);
    let mut second = controller_client.begin_term().await;
    tokio::time::timeout(TIMEOUT, first.ended()).await.expect("the first term ends");
    assert_eq!(create(&controller_client.fenced_to(&first), "b").await, 503);
    assert_eq!(create(&controller_client.fenced_to(&second), "b").await, 201);
    assert_eq!(second.ended().now_or_never(), None);
}

/// A former leader may admit a write before it learns of the new term.
#[tokio::test]
async fn store_rejects_in_flight_write_of_old_term() {
    let cluster = Cluster::start().await;
    let (store, controller_client) =
        (&cluster.server.app.storage.store, cluster.server.service(Identity::master("controllers")));
    let former = controller_client.fenced_to(&controller_client.begin_term().await);
    let compare = Vec::from_iter(leader_fence::fence(store, &former.identity).unwrap());
    controller_client.begin_term().await;
    assert!(!store.txn(store::Txn { compare, ..store::Txn::default() }).await.unwrap().succeeded);
}
