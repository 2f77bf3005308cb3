//! Which keys of a Secret a node reads for the ingress.

use super::*;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
const ALL_KEYS: &str = "auth ca.crl ca.crt ca.key tls.crt tls.key";

/// Gives a Secret [`ALL_KEYS`], and a copy of the CA's key in an annotation.
async fn fill(cluster: &Cluster, name: &str) {
    let mut data: Value = ALL_KEYS.split(' ').map(|key| (key, "cHc=")).collect();
    data["k"] = Value::Null;
    let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": "ca.key"});
    let patch = json!({"metadata": {"annotations": annotations}, "data": data});
    assert_eq!(cluster.patch(&format!("{SECRETS}/{name}"), "merge-patch", patch).await.code, 200);
}

/// `annotations` have no prefix.
async fn create_ingress(cluster: &Cluster, annotations: &[(&str, &str)], tls_secret: Option<&str>) {
    let prefixed = annotations.iter().map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), *value));
    let tls: Value = tls_secret.iter().map(|name| json!({"secretName": name})).collect();
    let ingress = json!({"metadata": {"name": "a", "annotations": Value::from_iter(prefixed)},
        "spec": {"rules": [{"host": "a.b"}], "tls": tls}});
    let created = cluster.call("POST", INGRESSES, ingress).await;
    assert_eq!(created.code, 201, "{}", created.body);
}

fn key_names(secret: &Value) -> String {
    let mut names: Vec<&str> = secret["data"].as_object().unwrap().keys().map(String::as_str).collect();
    names.sort_unstable();
    names.join(" ")
}

fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

#[tokio::test]
async fn node_learns_which_secrets_of_the_ingress_are_unchanged() {
    let cluster = Cluster::with_two_nodes().await;
    create_ingress(&cluster, &[("auth-secret", "env-of-a")], Some("volume-of-b")).await;
    let mut secrets = Vec::new();
    for name in ["env-of-b", "volume-of-b", "env-of-a"] {
        let version = cluster.get(&format!("{SECRETS}/{name}"), "").await.body["metadata"]["resourceVersion"].clone();
        secrets.push(json!({"namespace": "default", "name": name, "resourceVersion": version}));
    }
    let check = async || cluster.as_node("a", "POST", paths::INGRESS_SECRETS, json!({"secrets": secrets})).await.body;
    assert_eq!(check().await, json!({"unchanged": [1, 2]}), "no Ingress names the first");
    fill(&cluster, "volume-of-b").await;
    assert_eq!(check().await, json!({"unchanged": [2]}));
    assert_eq!(cluster.call("DELETE", &format!("{SECRETS}/env-of-a"), json!({})).await.code, 200);
    assert_eq!(check().await, json!({"unchanged": []}));
}

#[tokio::test]
async fn node_reads_only_the_keys_that_the_ingress_needs() {
    const NAME: &str = "volume-of-b";
    let cluster = Cluster::with_two_nodes().await;
    fill(&cluster, NAME).await;
    let uri = format!("{SECRETS}/{NAME}");
    for (annotations, tls_secret, expected) in [
        (vec![], Some(NAME), "tls.crt tls.key"),
        (vec![("auth-tls-secret", NAME)], None, "ca.crl ca.crt"),
        (vec![("auth-tls-secret", NAME)], Some(NAME), "ca.crl ca.crt tls.crt tls.key"),
        (vec![("auth-secret", NAME)], None, "auth"),
        (vec![("auth-secret", NAME), ("auth-secret-type", "auth-map")], None, ALL_KEYS),
    ] {
        create_ingress(&cluster, &annotations, tls_secret).await;
        assert_eq!(key_names(&cluster.as_node("a", "GET", &uri, Value::Null).await.body), expected, "{annotations:?}");
        let whole = cluster.as_node("b", "GET", &uri, Value::Null).await.body;
        assert_eq!(whole, cluster.get(&uri, "").await.body, "a pod of this node uses it");
        assert_eq!(cluster.call("DELETE", &format!("{INGRESSES}/a"), json!({})).await.code, 200);
        assert_eq!(cluster.as_node("a", "GET", &uri, Value::Null).await.code, 403);
    }
}

#[tokio::test]
async fn other_keys_reach_a_node_in_no_response_or_encoding() {
    let cluster = Cluster::with_two_nodes().await;
    fill(&cluster, "volume-of-b").await;
    create_ingress(&cluster, &[("auth-tls-secret", "volume-of-b")], None).await;
    let object = format!("{SECRETS}/volume-of-b?includeObject=Object");
    let list = format!("{SECRETS}?fieldSelector=metadata.name%3Dvolume-of-b&includeObject=Object");
    let send = async |name: &str, uri: &str, accept: &str| {
        let request = Request::get(uri).header("accept", accept).body(Body::empty()).unwrap();
        let response = cluster.send(node(name), request).await;
        assert_eq!(response.status(), 200, "{uri} as {accept}");
        response.into_body().into_data_stream()
    };
    let mut watches = Vec::new();
    for accept in [
        "application/json",
        "application/yaml",
        "application/vnd.kubernetes.protobuf",
        "application/json;as=Table;g=meta.k8s.io;v=v1",
        "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
    ] {
        // The watch of the node with the pod comes first, so that the other one could share its frames.
        for (name, is_whole) in [("b", true), ("a", false)] {
            let list_accept = accept.replace("Metadata", "MetadataList");
            for (uri, accept) in [(&object, accept), (&list, &list_accept)] {
                let body = send(name, uri, accept).await.next().await.unwrap().unwrap();
                assert_eq!(contains(&body, "ca.key"), is_whole, "{uri} as {accept}");
            }
            if accept != "application/yaml" {
                watches.push((is_whole, accept, send(name, &format!("{list}&watch=1"), accept).await));
            }
        }
    }
    let changes = [("PATCH", json!({"data": {"ca.crt": "bmV3"}})), ("DELETE", json!({}))];
    for change in [None].into_iter().chain(changes.map(Some)) {
        if let Some((method, body)) = change {
            let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
            let admin = Identity::master("tester");
            assert_eq!(cluster.call_as(admin, method, &object, content_type, body.to_string()).await.code, 200);
        }
        for (is_whole, accept, watch) in &mut watches {
            let event = tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap();
            assert!(contains(&event, "volume-of-b"), "{accept}");
            assert_eq!(contains(&event, "ca.key"), *is_whole, "{accept}");
        }
    }
}

#[tokio::test]
async fn role_lets_a_node_read_a_whole_ingress_secret() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let cluster = Cluster::with_two_nodes().await;
    create_ingress(&cluster, &[], Some("volume-of-b")).await;
    let binding = json!({"metadata": {"name": "a"}, "subjects": [{"kind": "User", "name": "system:node:a"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
    assert_eq!(cluster.call("POST", &format!("{RBAC}/rolebindings"), binding).await.code, 201);
    let secret = cluster.as_node("a", "GET", &format!("{SECRETS}/volume-of-b"), Value::Null).await;
    assert_eq!(key_names(&secret.body), "k");
}

#[tokio::test]
async fn ingress_exposes_no_secret_of_another_namespace() {
    const NAME: &str = "default/volume-of-b";
    let cluster = Cluster::with_two_nodes().await;
    let annotations = json!({"nginx.ingress.kubernetes.io/auth-secret": NAME,
        "nginx.ingress.kubernetes.io/auth-tls-secret": NAME, "minik8s.io/default-certificate": NAME});
    let ingress = json!({"metadata": {"name": "a", "annotations": annotations},
        "spec": {"rules": [{"host": "a.b"}], "tls": [{"secretName": "volume-of-b"}]}});
    assert_eq!(cluster.call("POST", &INGRESSES.replace("default", "kube-public"), ingress).await.code, 201);
    let read = async || cluster.as_node("a", "GET", &format!("{SECRETS}/volume-of-b"), Value::Null).await;
    assert_eq!(read().await.code, 403);

    // An administrator can share the CA, and nothing else.
    const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
    fill(&cluster, "volume-of-b").await;
    let class = json!({"metadata": {"name": "minik8s"}, "spec": {"controller": "minik8s.io/ingress"}});
    assert!(matches!(cluster.call("POST", CLASSES, class).await.code, 201 | 409));
    let share = async |namespaces: &str| {
        let patch = json!({"metadata": {"annotations": {"minik8s.io/client-ca-namespaces": namespaces}}});
        assert_eq!(cluster.patch(&format!("{CLASSES}/minik8s"), "merge-patch", patch).await.code, 200);
    };
    share("other, default").await;
    assert_eq!(key_names(&read().await.body), "ca.crl ca.crt");
    share("other").await;
    assert_eq!(read().await.code, 403);
}
