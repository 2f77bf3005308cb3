//! Certificate revocation and CA rotation on one server.

use api::cluster_api::paths;

use super::{network::https, *};

pub fn admin(cluster: &Cluster) -> pki::Leaf {
    let dir = cluster.server.kubeconfig_path().with_file_name("tls");
    let file = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
    pki::Leaf { certificate: file("admin.crt"), key: file("admin.key") }
}

async fn get_as(cluster: &Cluster, leaf: &pki::Leaf, uri: &str) -> Response<Body> {
    let request = Request::get(uri).header("host", "h").body(Body::empty()).unwrap();
    https(cluster, Some(leaf)).await.send_request(request).await.unwrap().map(Body::new)
}

async fn is_cut_off(watch: Response<Body>) -> bool {
    tokio::time::timeout(Duration::from_secs(30), watch.into_body().collect()).await.unwrap().is_err()
}

/// Polls a path until its response meets a condition.
pub async fn wait_for(cluster: &Cluster, path: &str, condition: fn(&Value) -> bool) -> Value {
    let poll = async {
        loop {
            let body = cluster.get(path, "application/json").await.body;
            if condition(&body) {
                return body;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), poll).await.unwrap()
}

async fn confirmed_status(cluster: &Cluster) -> Value {
    wait_for(cluster, paths::CA, |status| status["pending"]["servers"] == json!([])).await
}

#[tokio::test]
async fn revocation_ends_watches_and_reissues_the_admin_certificate() {
    let cluster = Cluster::start().await;
    let leaked = admin(&cluster);
    let watch = get_as(&cluster, &leaked, "/api/v1/pods?watch=true").await;
    wait_for(&cluster, paths::CERTIFICATES, |list| list[0]["user"] == "minik8s-admin").await;
    let revoked = cluster.call("POST", paths::CERTIFICATES, json!({"user": "minik8s-admin"})).await;
    assert_eq!(revoked.code, 200, "{}", revoked.body);
    assert!(is_cut_off(watch).await);
    confirmed_status(&cluster).await;
    assert_eq!(get_as(&cluster, &leaked, PODS).await.status(), 401);
    assert_eq!(get_as(&cluster, &admin(&cluster), PODS).await.status(), 200);
}

#[tokio::test]
async fn rotation_waits_for_nodes_and_ends_connections_of_the_old_ca() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.call("POST", "/api/v1/nodes", json!({"metadata": {"name": "off"}})).await.code, 201);
    let watch = get_as(&cluster, &admin(&cluster), "/api/v1/pods?watch=true").await;
    assert_eq!(cluster.call("POST", paths::CA, json!({"version": 0})).await.code, 200);
    for step in ["trust", "sign", "retire"] {
        let status = confirmed_status(&cluster).await;
        assert_eq!(status["step"], step);
        assert_eq!(cluster.call("POST", paths::CA, json!({"version": status["version"]})).await.code, 429);
        let request = json!({"version": status["version"], "skipNodes": ["off"]});
        assert_eq!(cluster.call("POST", paths::CA, request.clone()).await.code, 200);
        assert_eq!(cluster.call("POST", paths::CA, request).await.code, 429, "a repeated request takes no step");
    }
    assert!(is_cut_off(watch).await);
    assert_eq!(get_as(&cluster, &admin(&cluster), PODS).await.status(), 200);
}

const ROOT_CA: &str = "/api/v1/namespaces/default/configmaps/kube-root-ca.crt";

#[tokio::test]
async fn immutable_root_ca_with_a_finalizer_is_replaced() {
    let cluster = Cluster::start().await;
    let metadata = json!({"name": "kube-root-ca.crt", "finalizers": ["example.org/hold"]});
    let copy = json!({"metadata": metadata, "immutable": true, "data": {"ca.crt": "outdated"}});
    assert_eq!(cluster.call("POST", CONFIG_MAPS, copy).await.code, 201);
    // They publish an empty bundle.
    let _controllers = cluster.run_controllers();
    cluster.wait_for_field(CONFIG_MAPS, "kube-root-ca.crt", "/data/ca.crt", json!("")).await;
}

#[tokio::test]
async fn refused_update_of_the_root_ca_is_reported_in_an_event() {
    const EVENTS: &str = "/api/v1/namespaces/default/events?fieldSelector=reason%3DFailedRootCAUpdate";
    let cluster = Cluster::start().await;
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("kube-root-ca.crt", "1")).await.code, 201);
    access::bind_policy(&cluster, "configmaps", "false").await;
    let _controllers = cluster.run_controllers();
    let events = wait_for(&cluster, EVENTS, |events| events["items"][0].is_object()).await;
    assert!(events["items"][0]["message"].as_str().unwrap().contains("ValidatingAdmissionPolicy"), "{events}");
}

#[tokio::test]
async fn overwriting_the_root_ca_does_not_hold_up_a_rotation() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("kube-root-ca.crt", "1")).await.code, 201);
    assert_eq!(cluster.call("POST", paths::CA, json!({"version": 0})).await.code, 200);
    let status = confirmed_status(&cluster).await;
    assert_eq!(status["pending"]["namespaces"], json!(["default"]));
    let overwrite = json!({"immutable": true, "data": {"ca.crt": "wrong"}});
    assert_eq!(cluster.patch(ROOT_CA, "merge-patch", overwrite).await.code, 200);
    assert_eq!(cluster.call("POST", paths::CA, json!({"version": status["version"]})).await.code, 200);
}
