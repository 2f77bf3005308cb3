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

#[tokio::test]
async fn failed_object_is_retried_without_reading_its_file_again() {
    let late = "{apiVersion: v1, kind: ConfigMap, metadata: {name: late, namespace: later}}";
    let content = format!("{late}\n---\n{SECOND}");
    let path = |data_dir: &std::path::Path| crate::cluster::manifests::dir(data_dir).join("a.yaml");
    let cluster = Cluster::start_with(|config| {
        fs::create_dir_all(crate::cluster::manifests::dir(&config.data_dir)).unwrap();
        fs::write(path(&config.data_dir), &content).unwrap();
    })
    .await;
    cluster.wait_for_field(CONFIG_MAPS, "b", "/data/a", json!("one")).await;
    // The new content has the same size and time, so only a needless read can see it.
    let replacement = cluster.dir.path().join("replacement");
    fs::write(&replacement, "[".repeat(content.len())).unwrap();
    let modified = fs::metadata(path(cluster.dir.path())).unwrap().modified().unwrap();
    fs::File::open(&replacement).unwrap().set_modified(modified).unwrap();
    fs::rename(replacement, path(cluster.dir.path())).unwrap();
    assert_eq!(cluster.call("POST", "/api/v1/namespaces", json!({"metadata": {"name": "later"}})).await.code, 201);
    cluster.wait_for_field("/api/v1/namespaces/later/configmaps", "late", "/metadata/name", json!("late")).await;
}

#[tokio::test]
async fn directory_is_saved_without_following_links_and_restored_only_where_it_is_empty() {
    let [old, new] = [Cluster::start().await, Cluster::start().await];
    let [old_dir, new_dir] = [&old, &new].map(|it| crate::cluster::manifests::dir(it.dir.path()));
    fs::create_dir_all(old_dir.join("sub")).unwrap();
    fs::write(old_dir.join("sub/b.yaml"), SECOND).unwrap();
    std::os::unix::fs::symlink("../tls", old_dir.join("link")).unwrap();
    let uri = "/minik8s/v1/manifests?member=1";
    for method in ["GET", "PUT"] {
        let user = Identity { groups: vec!["system:authenticated".into()], ..Identity::master("user") };
        assert_eq!(old.call_as(user, method, uri, "", String::new()).await.code, 403);
    }
    assert_eq!(old.get("/minik8s/v1/manifests?member=2", "").await.code, 404);

    let response = old.send(Identity::master("tester"), Request::get(uri).body(Body::empty()).unwrap()).await;
    let archive = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    assert_eq!(tar::Archive::new(&archive[..]).entries().unwrap().count(), 4);
    for is_restored in [true, false] {
        let request = Request::put(uri).body(Body::from(archive.clone())).unwrap();
        assert_eq!(read(new.send(Identity::master("tester"), request).await).await.body["restored"], is_restored);
    }
    assert_eq!(fs::read_to_string(new_dir.join("sub/b.yaml")).unwrap(), SECOND);
    assert!(new_dir.join("link").is_symlink() && fs::read_dir(&new_dir).unwrap().count() == 2);
}
