//! Announcing the signing key to nodes.

use api::{cluster_api::paths, well_known::SIGNING_KEY_ANNOTATION};

use super::*;
use crate::authn::pod_tokens::pending_nodes;

const NAMESPACES: &str = "/api/v1/namespaces";
const POINTER: &str = "/metadata/annotations/minik8s.io~1signing-key";

#[tokio::test]
async fn node_is_pending_until_it_confirms_the_announced_key() {
    let cluster = Cluster::start().await;
    let pending = || pending_nodes(&cluster.server.app).unwrap();
    let annotation = |value: &Value| json!({"metadata": {"annotations": {SIGNING_KEY_ANNOTATION: value}}});
    assert_eq!(cluster.call("POST", "/api/v1/nodes", json!({"metadata": {"name": "n"}})).await.code, 201);
    assert!(pending().is_empty(), "the first key is not announced");
    for _ in 0..2 {
        let key_id = cluster.call("POST", paths::ROTATE_SIGNING, Value::Null).await.body["keys"][0]["id"].take();
        cluster.wait_for_field(NAMESPACES, "kube-system", POINTER, key_id.clone()).await;
        assert_eq!(pending(), ["n"]);
        assert_eq!(cluster.patch("/api/v1/nodes/n", "merge-patch", annotation(&key_id)).await.code, 200);
        assert!(pending().is_empty());

        let removed =
            cluster.patch(&format!("{NAMESPACES}/kube-system"), "merge-patch", annotation(&Value::Null)).await;
        assert_eq!(removed.code, 200);
        cluster.wait_for_field(NAMESPACES, "kube-system", POINTER, key_id).await;
    }
}
