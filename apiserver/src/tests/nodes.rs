//! The Node authorizer, NodeRestriction and node join: what node credentials and the join token allow.

mod registries;
mod removal;
mod secret_keys;

use api::{cluster_api::paths, meta};

use super::{
    crd::create_crd,
    network::{advertise_loopback, serve_with},
    *,
};
use crate::{flowcontrol::connection_limits, util::clock};

fn node(name: &str) -> Identity {
    let groups = vec!["system:nodes".to_owned(), "system:authenticated".to_owned()];
    Identity { user: format!("system:node:{name}"), groups, ..Identity::default() }
}

impl Cluster {
    async fn as_node(&self, name: &str, method: &str, uri: &str, body: Value) -> TestResponse {
        let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        self.call_as(node(name), method, uri, content_type, body.to_string()).await
    }

    /// Starts a cluster with two nodes, each with a pod that references Secrets and ConfigMaps.
    async fn with_two_nodes() -> Self {
        let cluster = Cluster::start().await;
        for name in ["a", "b"] {
            let created = cluster.as_node(name, "POST", "/api/v1/nodes", json!({"metadata": {"name": name}})).await;
            assert_eq!(created.code, 201, "{}", created.body);
            for kind in ["secrets", "configmaps"] {
                for usage in ["volume", "env"] {
                    let object = json!({"metadata": {"name": format!("{usage}-of-{name}")}, "data": {"k": "cHc="}});
                    let created = cluster.call("POST", &format!("/api/v1/namespaces/default/{kind}"), object).await;
                    assert_eq!(created.code, 201, "{}", created.body);
                }
            }
            let account = json!({"metadata": {"name": format!("robot-of-{name}")}});
            cluster.call("POST", "/api/v1/namespaces/default/serviceaccounts", account).await;
            let created = cluster.call("POST", PODS, pod_of(name)).await;
            assert_eq!(created.code, 201, "{}", created.body);
        }
        cluster
    }
}

fn pod_of(node: &str) -> Value {
    let mut pod = pod(&format!("pod-{node}"));
    pod["metadata"]["labels"] = json!({"app": node});
    pod["spec"]["nodeName"] = node.into();
    pod["spec"]["serviceAccountName"] = format!("robot-of-{node}").into();
    pod["spec"]["volumes"] = json!([{"name": "s", "secret": {"secretName": format!("volume-of-{node}")}},
        {"name": "c", "configMap": {"name": format!("volume-of-{node}")}}]);
    pod["spec"]["containers"][0]["env"] = json!([
        {"name": "S", "valueFrom": {"secretKeyRef": {"name": format!("env-of-{node}"), "key": "k"}}},
        {"name": "C", "valueFrom": {"configMapKeyRef": {"name": format!("env-of-{node}"), "key": "k"}}}]);
    pod
}

#[tokio::test]
async fn node_reads_ingress_tls_secrets() {
    const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
    const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    let cluster = Cluster::with_two_nodes().await;
    for (name, controller) in [("public", "minik8s.io/ingress"), ("nginx", "k8s.io/ingress-nginx")] {
        let class = json!({"metadata": {"name": name}, "spec": {"controller": controller}});
        assert_eq!(cluster.call("POST", CLASSES, class).await.code, 201);
    }
    // A node may read the TLS Secrets of Ingresses that the built-in controller serves. `minik8s` is its own class.
    for (class, code) in [("nginx", 403), ("public", 200), ("minik8s", 200)] {
        let tls = json!([{"secretName": "volume-of-b"}]);
        let spec = json!({"ingressClassName": class, "rules": [{"host": "a.b"}], "tls": tls});
        let created = cluster.call("POST", INGRESSES, json!({"metadata": {"name": class}, "spec": spec})).await;
        assert_eq!(created.code, 201, "{}", created.body);
        let secret = "/api/v1/namespaces/default/secrets/volume-of-b";
        assert_eq!(cluster.as_node("a", "GET", secret, Value::Null).await.code, code, "{class}");
        assert_eq!(cluster.call("DELETE", &format!("{INGRESSES}/{class}"), json!({})).await.code, 200);
    }
}

#[tokio::test]
async fn node_reads_secrets_in_ingress_annotations() {
    let cluster = Cluster::with_two_nodes().await;
    let (basic, tls) = ("nginx.ingress.kubernetes.io/auth-secret", "nginx.ingress.kubernetes.io/auth-tls-secret");
    for (collection, annotation, value, code) in [
        ("namespaces/default/ingresses", basic, "volume-of-b", 200),
        ("namespaces/default/ingresses", tls, "default/volume-of-b", 200),
        ("namespaces/default/ingresses", tls, "other/volume-of-b", 403),
        ("namespaces/kube-system/ingresses", basic, "default/volume-of-b", 403),
        ("ingressclasses", "minik8s.io/default-certificate", "default/volume-of-b", 200),
    ] {
        let spec = match collection {
            "ingressclasses" => json!({"controller": "minik8s.io/ingress"}),
            _ => json!({"rules": [{"host": "a.b"}]}),
        };
        let path = format!("/apis/networking.k8s.io/v1/{collection}");
        let object = json!({"metadata": {"name": "a", "annotations": {annotation: value}}, "spec": spec});
        assert_eq!(cluster.call("POST", &path, object).await.code, 201);
        let secret = "/api/v1/namespaces/default/secrets/volume-of-b";
        assert_eq!(cluster.as_node("a", "GET", secret, Value::Null).await.code, code, "{collection}: {value}");
        assert_eq!(cluster.call("DELETE", &format!("{path}/a"), json!({})).await.code, 200);
    }
}

#[tokio::test]
async fn node_reads_only_what_its_pods_reference() {
    let cluster = Cluster::with_two_nodes().await;
    let get = async |uri: &str| cluster.as_node("a", "GET", uri, Value::Null).await;
    let default = "/api/v1/namespaces/default";
    for kind in ["secrets", "configmaps"] {
        for (path, code) in [
            (format!("{default}/{kind}/volume-of-a"), 200),
            (format!("{default}/{kind}/env-of-a"), 200),
            (format!("{default}/{kind}?fieldSelector=metadata.name%3Dvolume-of-a"), 200),
            (format!("{default}/{kind}/volume-of-b"), 403),
            (format!("{default}/{kind}/none"), 403),
            (format!("{default}/{kind}?fieldSelector=metadata.name%3Dvolume-of-b"), 403),
            (format!("{default}/{kind}"), 403),
            (format!("{default}/{kind}?watch=1"), 403),
            (format!("/api/v1/namespaces/kube-system/{kind}/volume-of-a"), 403),
            (format!("/api/v1/{kind}"), 403),
        ] {
            let response = get(&path).await;
            assert_eq!(response.code, code, "{path}: {}", response.body);
        }
    }
    let rejected = get(&format!("{default}/secrets/volume-of-b")).await;
    let message = rejected.body["message"].as_str().unwrap();
    assert!(
        message.ends_with("in the namespace \"default\": no relationship found between node 'a' and this object"),
        "{message}"
    );

    for (path, code) in [
        (format!("{PODS}/pod-a"), 200),
        (format!("{PODS}/pod-b"), 403),
        ("/api/v1/pods".to_owned(), 403),
        ("/api/v1/pods?fieldSelector=spec.nodeName%3Da".to_owned(), 200),
        ("/api/v1/pods?fieldSelector=spec.nodeName%3Db".to_owned(), 403),
        ("/api/v1/services".to_owned(), 200),
        ("/api/v1/nodes".to_owned(), 200),
        ("/api/v1/namespaces".to_owned(), 200),
        (format!("{default}/serviceaccounts/robot-of-a"), 200),
        (format!("{default}/serviceaccounts/robot-of-b"), 403),
        ("/api/v1/serviceaccounts".to_owned(), 403),
    ] {
        assert_eq!(get(&path).await.code, code, "{path}");
    }

    // Access follows the binding and the deletion of a pod immediately.
    let secret = format!("{default}/secrets/volume-of-b");
    let mut moved = pod_of("b");
    (moved["metadata"]["name"], moved["spec"]["nodeName"]) = ("late".into(), Value::Null);
    assert_eq!(cluster.call("POST", PODS, moved).await.code, 201);
    assert_eq!(get(&secret).await.code, 403, "the pod is unbound");
    let bound = cluster.call("POST", &format!("{PODS}/late/binding"), json!({"target": {"name": "a"}})).await;
    assert_eq!((bound.code, get(&secret).await.code), (201, 200));
    cluster.call("DELETE", &format!("{PODS}/late?gracePeriodSeconds=0"), json!({})).await;
    assert_eq!(get(&secret).await.code, 403);
}

#[tokio::test]
async fn node_reads_gateway_references() {
    let cluster = Cluster::with_two_nodes().await;
    let group = api::net::gateway::GROUP;
    for plural in ["gatewayclasses", "gateways", "listenersets", "referencegrants", "backendtlspolicies"] {
        let kind = api::net::gateway::kind(plural);
        let open_schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let definition = json!({
            "metadata": {"name": format!("{plural}.{group}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
            "spec": {"group": group, "scope": if kind.namespaced { "Namespaced" } else { "Cluster" },
                "names": {"plural": plural, "kind": &*kind.kind},
                "versions": [{"name": &*kind.version, "served": true, "storage": true, "schema": open_schema}]}});
        create_crd(&cluster, definition).await;
    }
    let get = async |uri: &str| cluster.as_node("a", "GET", uri, Value::Null).await.code;
    let (secret, ca_config_map) = ("secrets/volume-of-b", "configmaps/volume-of-b");
    let core = |path: &str| format!("/api/v1/namespaces/default/{path}");
    assert_eq!((get(&core(secret)).await, get(&core(ca_config_map)).await), (403, 403));
    let class = json!({"metadata": {"name": "own"}, "spec": {"controllerName": api::net::gateway::CONTROLLER}});
    let gateway = json!({"metadata": {"name": "g"}, "spec": {"gatewayClassName": "own", "listeners": [
        {"tls": {"certificateRefs": [{"name": "volume-of-b", "namespace": "default"}]}}]}});
    let policy = json!({"metadata": {"name": "p"}, "spec": {"validation": {
        "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "volume-of-b"}]}}});
    let grant = json!({"metadata": {"name": "r"}, "spec": {"to": [{"group": "", "kind": "Secret"}],
        "from": [{"group": group, "kind": "Gateway", "namespace": "kube-public"}]}});
    // Creating a Gateway must not expose another namespace's Secrets to all nodes.
    for (path, object, codes) in [
        ("v1/gatewayclasses", class, (403, 403)),
        ("v1/namespaces/kube-public/gateways", gateway, (403, 403)),
        ("v1/namespaces/default/backendtlspolicies", policy, (403, 200)),
        ("v1beta1/namespaces/default/referencegrants", grant, (200, 200)),
    ] {
        let created = cluster.call("POST", &format!("/apis/{group}/{path}"), object).await;
        assert_eq!(created.code, 201, "{}", created.body);
        assert_eq!((get(&core(secret)).await, get(&core(ca_config_map)).await), codes, "{path}");
    }
    assert_eq!((get(&core("secrets/env-of-b")).await, get(&core("configmaps/env-of-b")).await), (403, 403));
    let gateway = |name: &str, allowed_namespace: &str, tls: Value| {
        let selector = json!({"matchLabels": {"kubernetes.io/metadata.name": allowed_namespace}});
        json!({"metadata": {"name": name}, "spec": {"gatewayClassName": "own", "tls": tls,
            "allowedListeners": {"namespaces": {"from": "Selector", "selector": selector}},
            "listeners": [{"port": 443, "protocol": "HTTPS"}]}})
    };
    let set = |parent: &str| {
        json!({"metadata": {"name": parent}, "spec": {"parentRef": {"name": parent},
            "listeners": [{"tls": {"certificateRefs": [{"name": "set"}]}}]}})
    };
    let tls = json!({"backend": {"clientCertificateRef": {"name": "client"}},
        "frontend": {"default": {"validation": {"caCertificateRefs": [{"kind": "ConfigMap", "name": "ca"}]}}}});
    // None of the referenced objects exists, so an authorized read gets 404.
    for (plural, object, codes) in [
        ("gateways", gateway("closed", "other", json!({})), [403, 403, 403, 403]),
        ("listenersets", set("closed"), [403, 403, 403, 403]),
        ("gateways", gateway("open", "default", tls), [404, 404, 403, 403]),
        ("listenersets", set("open"), [404, 404, 404, 403]),
    ] {
        let created = cluster.call("POST", &format!("/apis/{group}/v1/namespaces/default/{plural}"), object).await;
        for (path, code) in ["secrets/client", "configmaps/ca", "secrets/set", "secrets/ca"].into_iter().zip(codes) {
            assert_eq!(get(&core(path)).await, code, "{path} after {}", created.body);
        }
    }
    // Every node may read the custom DNS configuration.
    let dns_config = "/api/v1/namespaces/kube-system/configmaps/coredns-custom";
    assert_eq!((get(dns_config).await, get(&core("configmaps/coredns-custom")).await), (404, 403));
    assert_eq!(get(&format!("/apis/{group}/v1/gateways?watch=1&timeoutSeconds=1")).await, 200);
    let gateway_uri = format!("/apis/{group}/v1/namespaces/kube-public/gateways/g");
    assert_eq!(cluster.as_node("a", "DELETE", &gateway_uri, json!({})).await.code, 403);
}

#[tokio::test]
async fn node_modifies_only_its_own_objects() {
    let cluster = Cluster::with_two_nodes().await;
    let uid = meta::uid(&cluster.get("/api/v1/nodes/b", "").await.body).to_owned();
    let owner = json!([{"apiVersion": "v1", "kind": "Node", "name": "b", "uid": uid}]);
    let taint = json!([{"key": "t", "effect": "NoSchedule"}]);
    let label = |key: &str| json!({"metadata": {"labels": {key: "x"}}});
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let lease = |name: &str| json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}});
    let before = cluster.get("/api/v1/nodes/b", "").await.body;
    let event =
        json!({"metadata": {"name": "e"}, "involvedObject": {"kind": "Pod", "name": "x", "namespace": "default"}});
    let table = [
        ("PATCH", "/api/v1/nodes/a", label("pool"), 200),
        ("PATCH", "/api/v1/nodes/a", label("kubernetes.io/hostname"), 200),
        ("PATCH", "/api/v1/nodes/a/status", json!({"status": {"capacity": {"cpu": "4"}}}), 200),
        ("POST", leases, lease("a"), 201),
        ("PATCH", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/a", label("x"), 200),
        ("POST", "/api/v1/namespaces/default/events", event, 201),
        ("PATCH", "/api/v1/namespaces/default/pods/pod-a/status", json!({"status": {"phase": "Running"}}), 200),
        // Fields that affect scheduling.
        ("PATCH", "/api/v1/nodes/a", label("node-role.kubernetes.io/control-plane"), 403),
        ("PATCH", "/api/v1/nodes/a", label("node-restriction.kubernetes.io/x"), 403),
        ("PATCH", "/api/v1/nodes/a", label(kinds::policy::helm_chart::TRUSTED_NODE_LABEL), 403),
        ("PATCH", "/api/v1/nodes/a/status", label("node-restriction.kubernetes.io/x"), 403),
        ("PATCH", "/api/v1/nodes/a", json!({"spec": {"taints": taint}}), 403),
        ("PATCH", "/api/v1/nodes/a", json!({"spec": {"podCIDR": "10.244.9.0/24"}}), 403),
        // Fields that affect deletion.
        ("PATCH", "/api/v1/nodes/a", json!({"metadata": {"ownerReferences": owner}}), 403),
        ("PATCH", "/api/v1/nodes/a", json!({"metadata": {"finalizers": ["x.y/z"]}}), 403),
        ("DELETE", "/api/v1/nodes/a", Value::Null, 403),
        // Other nodes.
        ("PATCH", "/api/v1/nodes/b", label("x"), 403),
        ("PATCH", "/api/v1/nodes/b/status", json!({"status": {"addresses": []}}), 403),
        ("DELETE", "/api/v1/nodes/b", Value::Null, 403),
        ("POST", "/api/v1/nodes", json!({"metadata": {"name": "fake"}}), 403),
        ("POST", leases, lease("b"), 403),
        ("GET", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/b", Value::Null, 403),
        // Pods.
        ("POST", PODS, pod("evil"), 403),
        ("PATCH", "/api/v1/namespaces/default/pods/pod-a", label("app"), 403),
        ("PATCH", "/api/v1/namespaces/default/pods/pod-a/status", label("app"), 403),
        ("PATCH", "/api/v1/namespaces/default/pods/pod-b/status", json!({"status": {"phase": "Failed"}}), 403),
        ("DELETE", "/api/v1/namespaces/default/pods/pod-b", Value::Null, 403),
        ("DELETE", PODS, Value::Null, 403),
        ("PATCH", "/api/v1/namespaces/default/services/kubernetes", label("x"), 403),
    ];
    for (method, uri, body, code) in table {
        let response = cluster.as_node("a", method, uri, body.clone()).await;
        assert_eq!(response.code, code, "{method} {uri} {body}: {}", response.body);
    }
    // Server-side apply is restricted too.
    for (collection, kind, metadata, code) in [
        (PODS, "Pod", json!({"name": "pod-a", "annotations": {"x": "y"}}), 200),
        (PODS, "Pod", json!({"name": "pod-a", "labels": {"x": "y"}}), 403),
        (PODS, "Pod", json!({"name": "pod-a", "finalizers": ["x.y/z"]}), 403),
        ("/api/v1/nodes", "Node", json!({"name": "a", "labels": {"node-restriction.kubernetes.io/x": "y"}}), 403),
        ("/api/v1/nodes", "Node", json!({"name": "a", "ownerReferences": owner}), 403),
    ] {
        let config = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata});
        let uri = format!("{collection}/{}/status?fieldManager=n&force=true", meta::name(&config));
        let response =
            cluster.call_as(node("a"), "PATCH", &uri, "application/apply-patch+yaml", config.to_string()).await;
        assert_eq!(response.code, code, "{config}: {}", response.body);
    }
    assert_eq!(cluster.get("/api/v1/nodes/b", "").await.body, before, "the other node is unharmed");
    let pods = cluster.get(PODS, "").await.body;
    let labels: Vec<&Value> =
        pods["items"].as_array().unwrap().iter().map(|p| &p["metadata"]["labels"]["app"]).collect();
    assert_eq!(labels, ["a", "b"], "and so are the pods");
    let own_node = cluster.get("/api/v1/nodes/a", "").await.body;
    assert_eq!((own_node["metadata"].get("ownerReferences"), own_node["metadata"].get("finalizers")), (None, None));
    // A status update ignores all other fields.
    let extra_fields =
        json!({"spec": {"nodeName": "b"}, "metadata": {"ownerReferences": owner}, "status": {"message": "m"}});
    let response = cluster.as_node("a", "PATCH", "/api/v1/namespaces/default/pods/pod-a/status", extra_fields).await;
    assert_eq!((response.code, response.body["spec"]["nodeName"].as_str()), (200, Some("a")), "{}", response.body);
    assert_eq!(response.body["metadata"].get("ownerReferences"), None);
}

#[tokio::test]
async fn node_gets_tokens_for_the_csi_drivers_of_its_pod() {
    let cluster = Cluster::with_two_nodes().await;
    let create = async |uri: &str, name: &str, spec: Value| {
        let created = cluster.call("POST", uri, json!({"metadata": {"name": name}, "spec": spec})).await;
        assert_eq!(created.code, 201, "{}", created.body);
        created.body
    };
    let size = json!({"storage": "1Gi"});
    let modes = ["ReadWriteOnce"];
    let volume = json!({"accessModes": modes, "capacity": size, "csi": {"driver": "claimed", "volumeHandle": "h"}});
    create("/api/v1/persistentvolumes", "csi", volume).await;
    let claim = json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": "csi"});
    create("/api/v1/namespaces/default/persistentvolumeclaims", "csi", claim).await;
    let spec = json!({"nodeName": "a", "serviceAccountName": "robot-of-a", "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "a", "csi": {"driver": "inline"}},
            {"name": "b", "persistentVolumeClaim": {"claimName": "csi"}}]});
    let pod = create(PODS, "csi", spec).await;
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "csi", "uid": meta::uid(&pod)});
    for (driver, code) in [("inline", 201), ("claimed", 201), ("unused", 403)] {
        create("/apis/storage.k8s.io/v1/csidrivers", driver, json!({"tokenRequests": [{"audience": driver}]})).await;
        let request = json!({"spec": {"audiences": [driver], "boundObjectRef": bound}});
        let uri = "/api/v1/namespaces/default/serviceaccounts/robot-of-a/token";
        assert_eq!(cluster.as_node("a", "POST", uri, request).await.code, code, "{driver}");
    }
}

#[tokio::test]
async fn node_gets_an_unused_volume_only_if_it_is_one_of_its_directories() {
    let cluster = Cluster::with_two_nodes().await;
    let on = |node: &str| {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
        json!({"required": {"nodeSelectorTerms": [term]}})
    };
    for (name, mut spec, code) in [
        ("own", json!({"local": {"path": "/a"}, "nodeAffinity": on("a")}), 200),
        ("other", json!({"local": {"path": "/a"}, "nodeAffinity": on("b")}), 403),
        ("anywhere", json!({"hostPath": {"path": "/a"}}), 200),
        ("share", json!({"nfs": {"server": "s", "path": "/a"}}), 403),
    ] {
        spec["accessModes"] = json!(["ReadWriteOnce"]);
        spec["capacity"] = json!({"storage": "1Gi"});
        let volume = json!({"metadata": {"name": name}, "spec": spec});
        assert_eq!(cluster.call("POST", "/api/v1/persistentvolumes", volume).await.code, 201, "{name}");
        let uri = format!("/api/v1/persistentvolumes/{name}");
        assert_eq!(cluster.as_node("a", "GET", &uri, Value::Null).await.code, code, "{name}");
    }
}

#[tokio::test]
async fn node_gets_tokens_only_for_own_pods() {
    let cluster = Cluster::with_two_nodes().await;
    let uid = |object: &Value| meta::uid(object).to_owned();
    let a = uid(&cluster.get(&format!("{PODS}/pod-a"), "").await.body);
    let b = uid(&cluster.get(&format!("{PODS}/pod-b"), "").await.body);
    let bound = |name: &str, uid: &str| json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid}}});
    let mut foreign_audience = bound("pod-a", &a);
    foreign_audience["spec"]["audiences"] = json!(["vault"]);
    let to_node = json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Node", "name": "a"}}});
    for (account, body, code) in [
        ("robot-of-a", bound("pod-a", &a), 201),
        ("robot-of-a", bound("pod-a", ""), 403),
        ("robot-of-a", bound("pod-a", &b), 409),
        ("robot-of-a", bound("pod-b", &b), 400),
        ("robot-of-a", json!({}), 403),
        ("robot-of-a", to_node, 403),
        ("robot-of-a", foreign_audience, 403),
        ("robot-of-b", bound("pod-b", &b), 403),
        ("robot-of-b", bound("pod-a", &a), 403),
        ("default", bound("pod-a", &a), 403),
    ] {
        let uri = format!("/api/v1/namespaces/default/serviceaccounts/{account}/token");
        let response = cluster.as_node("a", "POST", &uri, body.clone()).await;
        assert_eq!(response.code, code, "{account} {body}: {}", response.body);
    }
}

const NODE_SECRETS: [&str; 2] = ["0123456789abcdef0123456789abcdef", "f123456789abcdef0123456789abcdef"];

impl Cluster {
    /// Joins with a token and a node secret.
    async fn join(&self, token: &str, name: &str, ip: &str, secret: &str) -> TestResponse {
        let body = json!({"nodeName": name, "nodeIP": ip, "csr": csr(), "secret": secret}).to_string();
        let request = Request::post(paths::JOIN).header("authorization", format!("Bearer {token}"));
        read(self.send(Identity::anonymous(), request.body(Body::from(body)).unwrap()).await).await
    }

    /// Renews with a node's certificate, from a source address.
    async fn renew(&self, requester: &str, name: &str, ip: &str, from: &str) -> TestResponse {
        let body = json!({"nodeName": name, "nodeIP": ip, "csr": csr(), "secret": NODE_SECRETS[1]}).to_string();
        let mut request = Request::post(paths::JOIN).body(Body::from(body)).unwrap();
        request.extensions_mut().insert(connection_limits::ClientAddress(from.parse().unwrap()));
        read(self.send(node(requester), request).await).await
    }
}

fn csr() -> String {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap()
}

#[tokio::test]
async fn join_token_cannot_take_live_node_name() {
    let cluster = Cluster::start().await;
    let token = cluster.server.join_token();
    let [own_secret, other_secret] = NODE_SECRETS;
    let (victim, ip) = ("victim", "10.0.0.2");
    assert_eq!(cluster.join(&token, victim, ip, own_secret).await.code, 200);
    assert_eq!(
        cluster.join(&token, victim, ip, other_secret).await.code,
        503,
        "the name is reserved until its Node exists"
    );
    assert_eq!(
        cluster.as_node("victim", "POST", "/api/v1/nodes", json!({"metadata": {"name": "victim"}})).await.code,
        201
    );
    for address in ["10.0.0.2", "10.0.0.9"] {
        let rejected = cluster.join(&token, "victim", address, other_secret).await;
        let message = rejected.body["message"].as_str().unwrap_or_default();
        assert_eq!(rejected.code, 403, "{message}");
        assert!(message.contains("`kubectl delete node victim`"), "{message}");
        assert!(rejected.body.get("certificate").is_none());
    }
    assert_eq!(cluster.join(&token, victim, ip, own_secret).await.code, 200, "the same machine may rejoin");
    assert_eq!(cluster.join(&token, victim, ip, "").await.code, 400, "an agent that has no secret");
    // Of an agent's hollow (simulated) nodes only the first joins; the others share its certificate.
    for (hollow, code) in [("hollow-0.a", 200), ("hollow-1.a", 400)] {
        assert_eq!(cluster.join(&token, hollow, "10.0.0.5", own_secret).await.code, code, "{hollow}");
    }

    // A running node re-creates its deleted Node and keeps its name.
    let node = json!({"metadata": {"name": "victim"}});
    assert_eq!(cluster.call("DELETE", "/api/v1/nodes/victim", json!({})).await.code, 200);
    assert_eq!(cluster.as_node("victim", "POST", "/api/v1/nodes", node).await.code, 201);
    assert_eq!(cluster.join(&token, victim, ip, other_secret).await.code, 403);
    assert_eq!(cluster.join(&token, victim, ip, own_secret).await.code, 200);

    assert_eq!(cluster.call("DELETE", "/api/v1/nodes/victim", json!({})).await.code, 200);
    assert_eq!(cluster.join(&token, victim, ip, other_secret).await.code, 200, "deleting the Node frees the name");
    assert_eq!(cluster.join(&token, victim, ip, own_secret).await.code, 503);

    // A node without a stored secret is identified by its certificate.
    cluster.call("POST", "/api/v1/nodes", json!({"metadata": {"name": "old"}})).await;
    assert_eq!(cluster.join(&token, "old", "10.0.0.4", own_secret).await.code, 403);
    assert_eq!(cluster.renew("old", "old", "10.0.0.4", "10.0.0.4").await.code, 200);
    assert_eq!(
        cluster.join(&token, "old", "10.0.0.4", NODE_SECRETS[1]).await.code,
        200,
        "the node secret identifies it afterwards"
    );
}

#[tokio::test]
async fn embedded_node_takes_over_dead_node_name() {
    let [old_secret, own_secret] = NODE_SECRETS;
    for (grace, is_expired) in [(controllers::NODE_MONITOR_GRACE, false), (Duration::ZERO, true)] {
        let cluster = Cluster::start_with(|config| config.node_monitor_grace = grace).await;
        let (token, local_token) = (cluster.server.join_token(), cluster.server.local_node_token());
        let (name, ip) = ("a", "10.0.0.2");
        assert_eq!(cluster.join(&token, name, ip, old_secret).await.code, 200);
        let as_old_node = async |method, uri, body| cluster.as_node("a", method, uri, body).await.code;
        assert_eq!(as_old_node("POST", "/api/v1/nodes", json!({"metadata": {"name": "a"}})).await, 201);
        let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
        assert_eq!(as_old_node("POST", leases, json!({"metadata": {"name": "a"}})).await, 201);

        let joined = cluster.join(&local_token, name, ip, own_secret).await;
        if is_expired {
            assert_eq!(joined.code, 200, "{}", joined.body);
            assert_eq!(
                cluster.join(&token, name, ip, own_secret).await.code,
                200,
                "the name now belongs to this machine"
            );
            assert_eq!(cluster.join(&token, name, ip, old_secret).await.code, 403);
            continue;
        }
        let message = joined.body["message"].as_str().unwrap_or_default();
        assert!(joined.code == 503 && message.contains("not renewed its lease for 40 s"), "{message}");
        let renewed = json!({"spec": {"holderIdentity": "a"}});
        assert_eq!(as_old_node("PATCH", &format!("{leases}/a"), renewed).await, 200);
        let rejected = cluster.join(&local_token, name, ip, own_secret).await;
        let message = rejected.body["message"].as_str().unwrap_or_default();
        assert!(rejected.code == 403 && message.contains("`kubectl delete node a`"), "{message}");
    }
}

#[tokio::test]
async fn embedded_node_gets_control_plane_label() {
    let cluster = Cluster::start().await;
    let nodes = "/api/v1/nodes";
    let register = async |name: &str| {
        let node = json!({"metadata": {"name": name, "labels": {"pool": "x"}}});
        assert_eq!(cluster.as_node(name, "POST", nodes, node).await.code, 201);
    };
    let role = "/metadata/labels/node-role.kubernetes.io~1control-plane";
    // Both Nodes already exist, as after an upgrade.
    register("a").await;
    register("b").await;
    let mut tasks = JoinSet::new();
    tasks.spawn(cluster.server.maintain_role_label("a"));
    cluster.wait_for_field(nodes, "a", role, json!("true")).await;

    assert_eq!(cluster.call("DELETE", "/api/v1/nodes/a", json!({})).await.code, 200);
    register("a").await;
    cluster.wait_for_field(nodes, "a", role, json!("true")).await;
    let node = cluster.get("/api/v1/nodes/a", "").await.body;
    assert_eq!((&node["metadata"]["labels"]["pool"], &node["spec"]["taints"]), (&json!("x"), &Value::Null));
    assert_eq!(cluster.get("/api/v1/nodes/b", "").await.body.pointer(role), None, "an agent's Node gets no role label");
}

#[tokio::test]
async fn join_rejects_invalid_names_and_addresses() {
    let cluster = Cluster::start().await;
    let token = cluster.server.join_token();
    for (name, ip) in [
        ("kubernetes", "10.0.0.2"),
        ("kubernetes.default.svc", "10.0.0.2"),
        ("kubernetes.default.svc.cluster.local", "10.0.0.2"),
        ("localhost", "10.0.0.2"),
        ("system:masters", "10.0.0.2"),
        ("a,O=system:masters", "10.0.0.2"),
        ("UPPER", "10.0.0.2"),
        ("../x", "10.0.0.2"),
        ("", "10.0.0.2"),
        ("zz", "10.96.0.1"),
        ("zz", "127.0.0.1"),
        ("zz", "0.0.0.0"),
        ("zz", "::1"),
        ("zz", "169.254.169.254"),
        ("zz", "10.244.1.2"),
    ] {
        let response = cluster.join(&token, name, ip, NODE_SECRETS[0]).await;
        assert_eq!(response.code, 400, "{name} {ip}: {}", response.body);
    }
    for token in ["", "wrong", &cluster.server.server_token(), &format!("{token}0")] {
        assert_eq!(cluster.join(token, "zz", "10.0.0.2", NODE_SECRETS[0]).await.code, 401, "{token}");
    }
    // Node `a` is still Ready at this address but no longer responds there, so another node may join with it.
    let alive = json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.2"}],
        "conditions": [{"type": "Ready", "status": "True"}]}});
    cluster.call("POST", "/api/v1/nodes", json!({"metadata": {"name": "a"}})).await;
    assert_eq!(cluster.patch("/api/v1/nodes/a/status", "merge-patch", alive).await.code, 200);
    assert_eq!(
        cluster.join(&token, "zz", "10.0.0.2", NODE_SECRETS[0]).await.code,
        200,
        "the old node no longer responds at that address"
    );

    // A node may renew its certificate only for the address that it joined with, or the one that it connects from.
    assert_eq!(cluster.join(&token, "n", "10.0.0.3", NODE_SECRETS[0]).await.code, 200);
    for (requester, name, ip, from, code) in [
        ("n", "n", "10.0.0.3", "10.0.0.3", 200),
        ("n", "n", "10.1.2.3", "10.0.0.3", 403),
        ("n", "a", "10.0.0.3", "10.0.0.3", 403),
        ("n", "n", "10.0.0.5", "10.0.0.5", 200),
        ("n", "n", "127.0.0.1", "127.0.0.1", 400),
    ] {
        let response = cluster.renew(requester, name, ip, from).await;
        assert_eq!(response.code, code, "{requester} {name} {ip} from {from}: {}", response.body);
    }
}

#[tokio::test]
async fn server_connects_only_to_valid_node_addresses() {
    let cluster = Cluster::start().await;
    cluster.as_node("n", "POST", "/api/v1/nodes", json!({"metadata": {"name": "n"}})).await;
    let mut bound_pod = pod("p");
    bound_pod["spec"]["nodeName"] = "n".into();
    cluster.call("POST", PODS, bound_pod).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    for address in ["127.0.0.1", "169.254.169.254", "0.0.0.0", "10.96.0.1", "::1"] {
        let status = json!({"status": {"addresses": [{"type": "InternalIP", "address": address}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});
        assert_eq!(cluster.as_node("n", "PATCH", "/api/v1/nodes/n/status", status).await.code, 200);
        let log = cluster.get(&format!("{PODS}/p/log"), "").await;
        let message = log.body["message"].as_str().unwrap_or_default();
        assert_eq!(log.code, 503, "{address}: {message}");
        assert!(message.contains("the server does not connect there"), "{message}");
    }
    let accepted = futures_util::FutureExt::now_or_never(listener.accept());
    assert!(accepted.is_none(), "no connection was made");

    // Nor does the server connect to an address that the node did not join with.
    assert_eq!(cluster.renew("n", "n", "10.0.0.3", "10.0.0.3").await.code, 200);
    let status = json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.4"}]}});
    cluster.as_node("n", "PATCH", "/api/v1/nodes/n/status", status).await;
    let log = cluster.get(&format!("{PODS}/p/log"), "").await;
    assert!(log.body["message"].as_str().unwrap().contains("but it has joined at 10.0.0.3"), "{}", log.body);
}

#[tokio::test]
async fn kubelet_certificate_must_match_node() {
    let cluster = Cluster::start_with(advertise_loopback).await;
    let token = cluster.server.join_token();
    let pki = &cluster.server.app.pki();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let csr = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let sign = |name: &str| pki.sign_node(&csr, name, "127.0.0.1".parse().unwrap(), clock::seconds(), None).unwrap();
    let leaf = |certificate: String| pki::Leaf { certificate, key: key.serialize_pem() };
    let rejoin = async || cluster.join(&token, "n", "127.0.0.1", NODE_SECRETS[0]).await.code;
    assert_eq!(rejoin().await, 200);
    cluster.as_node("n", "POST", "/api/v1/nodes", json!({"metadata": {"name": "n"}})).await;
    let mut bound_pod = pod("p");
    bound_pod["spec"]["nodeName"] = "n".into();
    cluster.call("POST", PODS, bound_pod).await;
    let server_port = cluster.server.address().port();
    for (case, port, code) in [
        ("the node", serve_with(&leaf(sign("n").serving)).await, 200),
        ("another node", serve_with(&leaf(sign("m").serving)).await, 503),
        ("a client certificate", serve_with(&leaf(sign("n").client)).await, 503),
        ("the server itself", server_port, 503),
    ] {
        let status = json!({"status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "conditions": [{"type": "Ready", "status": "True"}], "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});
        cluster.as_node("n", "PATCH", "/api/v1/nodes/n/status", status).await;
        let log = cluster.get(&format!("{PODS}/p/log"), "").await;
        assert_eq!(log.code, code, "{case}: {}", log.body);
        // While the node responds, its address and name are taken; otherwise both are free at once.
        let other = cluster.join(&token, "zz", "127.0.0.1", NODE_SECRETS[0]).await.code;
        let moved = cluster.join(&token, "n", "127.0.0.2", NODE_SECRETS[0]).await.code;
        assert_eq!((other, moved), if code == 200 { (503, 409) } else { (200, 200) }, "{case}");
        assert_eq!(rejoin().await, 200);
        // Likewise, a joining server's embedded node cannot take its name.
        assert_eq!(crate::cluster::members::check_node(&cluster.server.app, "n").await.is_err(), code == 200, "{case}");
    }
}

#[tokio::test]
async fn restores_deleted_node_settings_only_for_running_agent() {
    const NODES: &str = "/api/v1/nodes";
    const ROLE: &str = "node-role.kubernetes.io/db";
    let cluster = Cluster::start().await;
    let token = cluster.server.join_token();
    let taint = |key: &str| json!({"key": key, "effect": "NoSchedule"});
    for (name, has_previous_uid, rejoins, is_kept) in
        [("running", true, false, true), ("restarted", false, false, false), ("reinstalled", true, true, false)]
    {
        assert_eq!(cluster.join(&token, name, "10.0.0.2", NODE_SECRETS[0]).await.code, 200);
        let taints = [taint("dedicated"), taint(api::well_known::UNREACHABLE_TAINT)];
        let first = json!({"metadata": {"name": name, "labels": {ROLE: ""}, "annotations": {"a": "b"}},
            "spec": {"unschedulable": true, "taints": taints}});
        let first = cluster.call("POST", NODES, first).await.body;
        assert_eq!(cluster.call("DELETE", &format!("{NODES}/{name}"), json!({})).await.code, 200);
        if rejoins {
            assert_eq!(cluster.join(&token, name, "10.0.0.2", NODE_SECRETS[1]).await.code, 200);
        }
        let mut next = json!({"metadata": {"name": name}, "spec": {"taints": [taint("flag")]}});
        if has_previous_uid {
            meta::set_annotation(&mut next, api::well_known::PREVIOUS_UID_ANNOTATION, meta::uid(&first));
        }
        let mut restricted = next.clone();
        meta::set_label(&mut restricted, ROLE, "");
        assert_eq!(cluster.as_node(name, "POST", NODES, restricted).await.code, 403, "NodeRestriction applies");
        let next = cluster.as_node(name, "POST", NODES, next).await;
        assert_eq!(next.code, 201, "{}", next.body);
        let node = &next.body;
        let has_taint = |key: &str| api::json::items(&node["spec"], "taints").iter().any(|taint| taint["key"] == key);
        let kept = [
            meta::label(node, ROLE).is_some(),
            meta::annotation(node, "a").is_some(),
            node["spec"]["unschedulable"] == true,
            has_taint("dedicated"),
            !has_taint("flag"),
        ];
        assert_eq!(kept, [is_kept; 5], "{node}");
        assert!(!has_taint(api::well_known::UNREACHABLE_TAINT), "{node}");
    }
}
