//! Auto-deploying manifests.

use std::fs;

use tokio::time::{sleep, timeout};

use super::*;

const FIRST: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: a, namespace: shop}
"#;
const SECOND: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: b}, data: {a: one}}";

#[tokio::test]
async fn manifests_are_applied_at_startup() {
    let cluster = Cluster::start_with(|config| {
        let dir = crate::cluster::manifests::dir(&config.data_dir);
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("a.yaml"), FIRST).unwrap();
        fs::write(dir.join("b.yaml"), SECOND).unwrap();
        fs::write(dir.join("0.yaml"), "{apiVersion: v1, kind: Nothing, metadata: {name: c}}").unwrap();
    })
    .await;
    let uris = ["/api/v1/namespaces/shop/configmaps/a", "/api/v1/namespaces/default/configmaps/b"];
    let applied = async {
        for uri in uris {
            while cluster.get(uri, "").await.code != 200 {
                sleep(Duration::from_millis(10)).await;
            }
        }
    };
    timeout(TIMEOUT, applied).await.expect("an invalid manifest does not block the others");
    assert_eq!(cluster.get("/minik8s/v1/status", "").await.body["members"][0]["hasManifests"], true);
    let map = cluster.get(uris[1], "").await.body;
    assert_eq!(map["metadata"]["managedFields"][0]["operation"], "Apply");
}
