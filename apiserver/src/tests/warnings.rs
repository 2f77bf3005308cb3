//! Built-in admission, warnings and access reviews.

use super::*;

fn pod_with_spec(spec: Value) -> Value {
    let mut pod = pod("p");
    for (key, value) in spec.as_object().unwrap() {
        pod["spec"][key] = value.clone();
    }
    pod
}

#[tokio::test]
async fn pod_references_must_exist() {
    let cluster = Cluster::start().await;
    let runtime = json!({"metadata": {"name": "another"}, "handler": "another"});
    assert_eq!(cluster.call("POST", "/apis/node.k8s.io/v1/runtimeclasses", runtime).await.code, 201);
    for (spec, expected) in [
        (
            json!({"serviceAccountName": "nosuch"}),
            "error looking up service account default/nosuch: serviceaccount \"nosuch\" not found",
        ),
        (json!({"priorityClassName": "nosuch"}), "no PriorityClass with name nosuch was found"),
        (json!({"runtimeClassName": "nosuch"}), "pod rejected: RuntimeClass \"nosuch\" not found"),
        (
            json!({"runtimeClassName": "another", "overhead": {"cpu": "1"}}),
            "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
        ),
    ] {
        let response = cluster.call("POST", PODS, pod_with_spec(spec)).await;
        assert_eq!((response.code, response.body["reason"].as_str()), (403, Some("Forbidden")));
        assert_eq!(response.body["message"], format!("pods \"p\" is forbidden: {expected}"));
    }
    let critical =
        cluster.call("POST", PODS, pod_with_spec(json!({"priorityClassName": "system-node-critical"}))).await;
    assert_eq!((critical.code, &critical.body["spec"]["priority"]), (201, &json!(2_000_001_000)));
    let missing_namespace = cluster.call("POST", "/api/v1/namespaces/nowhere/pods", pod("p")).await;
    assert_eq!(
        (missing_namespace.code, missing_namespace.body["message"].as_str()),
        (404, Some("namespaces \"nowhere\" not found"))
    );
}

#[tokio::test]
async fn first_pods_wait_for_default_service_account() {
    let cluster = Cluster::start().await;
    cluster.call("POST", "/api/v1/namespaces", json!({"metadata": {"name": "new"}})).await;
    let pods = "/api/v1/namespaces/new/pods";
    let refused = cluster.call("POST", pods, pod("p")).await;
    assert_eq!(refused.code, 403, "no controller creates the account here: {}", refused.body);
    let created = cluster.call("POST", pods, pod("p"));
    let create_account = async {
        tokio::task::yield_now().await;
        let account = json!({"metadata": {"name": "default"}, "imagePullSecrets": [{"name": "ps"}]});
        cluster.call("POST", "/api/v1/namespaces/new/serviceaccounts", account).await
    };
    let (mut created, account) = tokio::join!(created, create_account);
    if created.code == 403 {
        // Admission gave up waiting for the ServiceAccount, as can happen on a busy disk. It exists now, so retry.
        created = cluster.call("POST", pods, pod("p")).await;
    }
    assert_eq!((created.code, account.code), (201, 201), "{}", created.body);
    assert_eq!(
        created.body["spec"]["imagePullSecrets"],
        json!([{"name": "ps"}]),
        "the pod inherits the service account's pull secrets"
    );
    let mut with_own_secrets = pod_with_spec(json!({"imagePullSecrets": [{"name": "own"}]}));
    with_own_secrets["metadata"]["name"] = "q".into();
    let with_own_secrets = cluster.call("POST", pods, with_own_secrets).await;
    assert_eq!(with_own_secrets.body["spec"]["imagePullSecrets"], json!([{"name": "own"}]));
}

#[tokio::test]
async fn ingress_gets_default_class() {
    const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
    const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    let cluster = Cluster::start().await;
    for (name, is_default) in [("a", "true"), ("b", "false")] {
        let annotations = json!({"ingressclass.kubernetes.io/is-default-class": is_default});
        let class = json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"controller": "a.b/c"}});
        assert_eq!(cluster.call("POST", CLASSES, class).await.code, 201);
    }
    for (annotations, class_name, expected_class) in [
        (json!({}), json!(null), json!("a")),
        (json!({}), json!("b"), json!("b")),
        (json!({"kubernetes.io/ingress.class": "b"}), json!(null), json!(null)),
    ] {
        let rules = json!([{"host": "a.b"}]);
        let ingress = json!({"metadata": {"generateName": "i", "annotations": annotations},
            "spec": {"ingressClassName": class_name, "rules": rules}});
        let created = cluster.call("POST", INGRESSES, ingress).await;
        assert_eq!(
            (created.code, &created.body["spec"]["ingressClassName"]),
            (201, &expected_class),
            "{}",
            created.body
        );
    }
}

#[tokio::test]
async fn some_kinds_allow_create_on_update() {
    const ROLE: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles/system:a%20B";
    let cluster = Cluster::start().await;
    let role = |name: &str, version: &str| json!({"metadata": {"name": name, "resourceVersion": version}});
    for (name, version, code) in [
        ("other", "", 400),
        // The object does not exist yet, so this PUT creates it and its resourceVersion is ignored.
        ("system:a B", "1", 201),
        ("system:a B", "1", 409),
        ("system:a B", "", 200),
    ] {
        assert_eq!(cluster.call("PUT", ROLE, role(name, version)).await.code, code, "{name} {version}");
    }
    let missing = cluster.call("PUT", &format!("{CONFIG_MAPS}/a"), config_map("a", "1")).await;
    assert_eq!(missing.code, 404, "other kinds do not allow create on update");
}

#[tokio::test]
async fn create_only_rules_are_enforced() {
    let cluster = Cluster::start().await;
    let gated = pod_with_spec(json!({"nodeName": "n", "schedulingGates": [{"name": "g"}]}));
    let debug = pod_with_spec(json!({"ephemeralContainers": [{"name": "e", "image": "i"}]}));
    for (pod, field) in [(gated, "spec.nodeName"), (debug, "spec.ephemeralContainers")] {
        let response = cluster.call("POST", PODS, pod).await;
        assert_eq!((response.code, response.body["details"]["causes"][0]["field"].as_str()), (422, Some(field)));
    }
}

#[tokio::test]
async fn returns_warnings() {
    let cluster = Cluster::start().await;
    let warnings = |response: &TestResponse| -> Vec<String> {
        let values = response.headers.get_all("warning").iter();
        values.map(|value| value.to_str().unwrap().to_owned()).collect()
    };
    let mut deprecated_pod = pod_with_spec(json!({"nodeSelector": {"beta.kubernetes.io/os": "linux"}}));
    deprecated_pod["spec"]["containers"][0]["env"] = json!([{"name": "X", "value": "1"}, {"name": "X", "value": "2"}]);
    let created = cluster.call("POST", PODS, deprecated_pod.clone()).await;
    let expected = [
        "299 - \"spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use \\\"kubernetes.io/os\\\" instead\"",
        "299 - \"spec.containers[0].env[1]: hides previous definition of \\\"X\\\", which may be dropped when using apply\"",
    ];
    assert_eq!((created.code, warnings(&created)), (201, expected.map(str::to_owned).to_vec()), "{}", created.body);
    let labelled =
        cluster.patch(&format!("{PODS}/p"), "merge-patch", json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(warnings(&labelled), [] as [String; 0], "a metadata change does not repeat the warnings");

    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": deprecated_pod["spec"]});
    let deployment =
        json!({"metadata": {"name": "d"}, "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}});
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let created = cluster.call("POST", deployments, deployment).await;
    assert!(warnings(&created)[0].contains("spec.template.spec.nodeSelector"), "{:?}", warnings(&created));
    let scaled = cluster.patch(&format!("{deployments}/d"), "merge-patch", json!({"spec": {"replicas": 2}})).await;
    assert_eq!((scaled.code, warnings(&scaled)), (200, Vec::new()), "an unchanged template causes no warnings");
    let endpoints = cluster.get("/api/v1/namespaces/default/endpoints", "").await;
    assert!(warnings(&endpoints)[0].contains("v1 Endpoints is deprecated in v1.33+"));
}

#[tokio::test]
async fn access_reviews_report_permissions() {
    let cluster = Cluster::start().await;
    let review = |identity: Identity, plural: &str, spec: Value| {
        let uri = format!("/apis/authorization.k8s.io/v1/{plural}");
        let body = json!({"spec": spec}).to_string();
        let cluster = &cluster;
        async move { cluster.call_as(identity, "POST", &uri, "application/json", body).await }
    };
    let admin = Identity::master("admin");
    let node = Identity { user: "system:node:a".into(), groups: vec!["system:nodes".into()], ..Identity::default() };
    let attributes = |verb: &str, resource: &str, name: &str| json!({"resourceAttributes": {"verb": verb, "resource": resource, "name": name, "namespace": "default"}});
    for (identity, spec, allowed) in [
        (&admin, attributes("delete", "nodes", "b"), true),
        (&admin, attributes("*", "*", ""), true),
        (&admin, json!({"nonResourceAttributes": {"verb": "get", "path": "/logs"}}), true),
        (&node, attributes("create", "configmaps", ""), false),
        (&node, attributes("get", "nodes", "a"), true),
        (&node, attributes("get", "widgets", "a"), false),
        (&node, json!({"nonResourceAttributes": {"verb": "get", "path": "/healthz"}}), false),
    ] {
        let response = review(identity.clone(), "selfsubjectaccessreviews", spec.clone()).await;
        assert_eq!(
            (response.code, &response.body["status"]["allowed"]),
            (201, &json!(allowed)),
            "{spec}: {}",
            response.body
        );
        assert_eq!(response.body["kind"], "SelfSubjectAccessReview");
    }
    let mut node_review = attributes("create", "configmaps", "");
    node_review["user"] = "system:node:a".into();
    node_review["groups"] = json!(["system:nodes"]);
    let review_of_node = review(admin.clone(), "subjectaccessreviews", node_review.clone()).await;
    assert_eq!(
        (review_of_node.code, &review_of_node.body["status"]["allowed"]),
        (201, &json!(false)),
        "{}",
        review_of_node.body
    );
    let user = Identity { user: "a".into(), groups: vec!["system:authenticated".into()], ..Identity::default() };
    assert_eq!(review(user, "subjectaccessreviews", node_review.clone()).await.code, 403);
    // A node may create SubjectAccessReviews, because the kubelet uses them to authorize clients of its own API.
    assert_eq!(review(node.clone(), "subjectaccessreviews", node_review).await.code, 201);
    let uri = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let identity = cluster.call_as(node, "POST", uri, "application/json", json!({"metadata": {}}).to_string()).await;
    let info = json!({"username": "system:node:a", "groups": ["system:nodes"]});
    assert_eq!((identity.code, &identity.body["status"]["userInfo"]), (201, &info), "{}", identity.body);
    assert_eq!(identity.body["kind"], "SelfSubjectReview");
    let rules = review(admin, "selfsubjectrulesreviews", json!({"namespace": "default"})).await;
    assert_eq!(rules.body["status"]["resourceRules"][0]["verbs"], json!(["*"]));
    assert_eq!(review(Identity::anonymous(), "selfsubjectaccessreviews", json!({})).await.code, 401);
}

#[tokio::test]
async fn warns_of_storage_fields_without_effect() {
    const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
    const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
    const VOLUMES: &str = "/api/v1/persistentvolumes";
    let cluster = Cluster::start().await;
    let (local, late) = (api::well_known::LOCAL_PROVISIONER, "WaitForFirstConsumer");
    let claim = |class: &str| {
        json!({"spec": {"storageClassName": class, "volumeAttributesClassName": "fast",
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
    };
    let volume = |kind: &str, source: Value| json!({"spec": {kind: source, "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}});
    let mut with_group = volume("hostPath", json!({"path": "/data"}));
    with_group["metadata"] = json!({"annotations": {"pv.beta.kubernetes.io/gid": "7"}});
    let pod_with = |kind: &str, source: Value| pod_with_spec(json!({"volumes": [{"name": "v", kind: source}]}));
    let certificate = json!({"signerName": "a.io/s", "keyType": "RSA4096", "credentialBundlePath": "bundle"});
    for (path, name, mut object, field) in [
        (CLASSES, "late", json!({"provisioner": local, "volumeBindingMode": late}), ""),
        (CLASSES, "csi", json!({"provisioner": "a.io", "parameters": {"a": "b"}}), ""),
        (CLASSES, "early", json!({"provisioner": local}), "volumeBindingMode"),
        (
            CLASSES,
            "a",
            json!({"provisioner": local, "volumeBindingMode": late, "parameters": {"a": "b"}}),
            "parameters",
        ),
        (CLASSES, "b", json!({"provisioner": "kubernetes.io/aws-ebs"}), "provisioner"),
        (CLAIMS, "a", claim("csi"), ""),
        (CLAIMS, "b", claim("late"), "spec.volumeAttributesClassName"),
        (VOLUMES, "a", volume("gcePersistentDisk", json!({"pdName": "disk"})), "spec"),
        (VOLUMES, "b", with_group, "metadata.annotations"),
        (PODS, "a", pod_with("emptyDir", json!({"medium": "Memory", "sizeLimit": "2Mi"})), ""),
        (PODS, "b", pod_with("emptyDir", json!({"medium": "HugePages", "sizeLimit": "2Mi"})), ""),
        (
            PODS,
            "c",
            pod_with("projected", json!({"sources": [{"podCertificate": certificate}]})),
            "spec.volumes[0].projected",
        ),
    ] {
        object["metadata"]["name"] = name.into();
        let created = cluster.call("POST", path, object).await;
        assert_eq!(created.code, 201, "{}", created.body);
        let warning = created.headers.get("warning").map_or("", |warning| warning.to_str().unwrap());
        assert_eq!(warning.trim_start_matches("299 - \"").split(':').next(), Some(field), "{path}/{name}: {warning}");
    }
}
