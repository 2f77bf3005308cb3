//! No user gains the rights of a HelmChart's Job. The user `owner` may do everything in the namespace `default`.

use kinds::policy::helm_chart::WRITER_NAMESPACE_ANNOTATION;

use super::*;
use crate::tests::crd::create_crd;

const CHARTS: &str = "/apis/helm.cattle.io/v1/namespaces/default/helmcharts";
const CONFIGS: &str = "/apis/helm.cattle.io/v1/namespaces/default/helmchartconfigs";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const NEEDS_ADMIN: &str = "only a cluster-admin";
const NEEDS_KUBE_SYSTEM: &str = "needs the same permission in namespace kube-system";

async fn start() -> Cluster {
    let cluster = Cluster::start().await;
    for (plural, kind) in [("helmcharts", "HelmChart"), ("helmchartconfigs", "HelmChartConfig")] {
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let version =
            json!({"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}}});
        let crd = json!({"metadata": {"name": format!("{plural}.helm.cattle.io")}, "spec": {"group": "helm.cattle.io",
            "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": [version]}});
        create_crd(&cluster, crd).await;
    }
    cluster.grant_in("default", "owner", &["*"], &["*"]).await;
    cluster
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "helm.cattle.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn owned_by(owner: &Value) -> Value {
    let metadata = &owner["metadata"];
    json!([{"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": metadata["name"], "uid": metadata["uid"],
        "controller": true}])
}

#[tokio::test]
async fn only_cluster_admin_writes_a_cluster_admin_helm_chart() {
    let cluster = start().await;
    let chart = object("HelmChart", "web", json!({"chart": "a"}));
    let config = object("HelmChartConfig", "web", json!({}));
    assert_forbidden(cluster.as_user("owner", "POST", CHARTS, chart.clone()).await, NEEDS_ADMIN);
    assert_forbidden(cluster.as_user("owner", "POST", CONFIGS, config.clone()).await, NEEDS_ADMIN);
    let binding = json!({"metadata": {"name": "root"}, "subjects": [{"kind": "User", "name": "root"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
    cluster.must_create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await;
    let created = assert_allowed(cluster.as_user("root", "POST", CHARTS, chart).await);

    assert_forbidden(cluster.as_user("owner", "POST", CONFIGS, config).await, NEEDS_ADMIN);
    for (method, subresource, body) in [
        ("PATCH", "", json!({"spec": {"jobImage": "other"}})),
        ("PATCH", "", json!({"spec": {"serviceAccountName": "default"}})),
        ("PATCH", "", json!({"metadata": {"ownerReferences": owned_by(&created)}})),
        ("PATCH", "/status", json!({"status": {"releaseNamespace": "kube-system"}})),
        ("DELETE", "", json!({})),
    ] {
        let uri = format!("{CHARTS}/web{subresource}");
        assert_forbidden(cluster.as_user("owner", method, &uri, body).await, NEEDS_ADMIN);
    }
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_allowed(cluster.as_user("owner", "PATCH", &format!("{CHARTS}/web"), label).await);
    assert_allowed(cluster.call("DELETE", CHARTS, json!({})).await);
}

#[tokio::test]
async fn writer_of_a_limited_helm_chart_needs_the_rights_of_its_job() {
    let cluster = start().await;
    let chart =
        |target: &str| object("HelmChart", "web", json!({"serviceAccountName": "a", "targetNamespace": target}));
    cluster.grant_in("default", "eve", &["*"], &["helmcharts"]).await;
    assert_forbidden(cluster.as_user("eve", "POST", CHARTS, chart("default")).await, "create jobs");
    assert_forbidden(cluster.as_user("owner", "POST", CHARTS, chart("kube-system")).await, "list secrets");
    assert_allowed(cluster.as_user("owner", "POST", CHARTS, chart("default")).await);
    let uri = format!("{CHARTS}/web");
    let widen = json!({"spec": {"serviceAccountName": null}});
    assert_forbidden(cluster.as_user("owner", "PATCH", &uri, widen).await, NEEDS_ADMIN);

    assert_allowed(cluster.as_user("owner", "POST", CONFIGS, object("HelmChartConfig", "web", json!({}))).await);
    let unmark = json!({"metadata": {"annotations": null}});
    let config = assert_allowed(cluster.as_user("owner", "PATCH", &format!("{CONFIGS}/web"), unmark).await);
    assert_eq!(api::meta::annotation(&config, WRITER_NAMESPACE_ANNOTATION), Some("default"));
    assert_allowed(cluster.as_user("owner", "DELETE", &uri, json!({})).await);
    assert_allowed(cluster.as_user("owner", "DELETE", &format!("{CONFIGS}/web"), json!({})).await);
}

#[tokio::test]
async fn editor_of_the_target_namespace_cannot_change_release_secrets() {
    let cluster = start().await;
    let record = |name: &str| json!({"metadata": {"name": name, "labels": {"owner": "helm", "name": "web"}}});
    let writer = |secret: Value| secret["metadata"]["annotations"][WRITER_NAMESPACE_ANNOTATION].clone();
    assert_eq!(writer(assert_allowed(cluster.as_user("owner", "POST", SECRETS, record("early")).await)), "default");
    assert_eq!(writer(cluster.must_create(SECRETS, record("sh.helm.release.v1.web.v1")).await), Value::Null);

    let charts = CHARTS.replace("default", "kube-public");
    cluster.must_create(&charts, object("HelmChart", "web", json!({"targetNamespace": "default"}))).await;
    let claim = json!({"status": {"releaseNamespace": "default"}});
    assert_allowed(cluster.patch(&format!("{charts}/web/status"), "merge-patch", claim).await);
    for (method, path, body) in [
        ("PATCH", "/sh.helm.release.v1.web.v1", json!({"stringData": {"release": "hook"}})),
        ("PATCH", "/early", json!({"metadata": {"annotations": null}})),
        ("DELETE", "/sh.helm.release.v1.web.v1", json!({})),
        ("POST", "", record("any-name")),
        ("POST", "", named("sh.helm.release.v1.web.v2")),
    ] {
        assert_forbidden(cluster.as_user("owner", method, &format!("{SECRETS}{path}"), body).await, NEEDS_KUBE_SYSTEM);
    }
    assert_allowed(cluster.as_user("owner", "GET", SECRETS, json!({})).await);

    let limit = json!({"spec": {"serviceAccountName": "deployer"}});
    assert_allowed(cluster.patch(&format!("{charts}/web"), "merge-patch", limit).await);
    assert_forbidden(cluster.as_user("owner", "POST", SECRETS, record("next")).await, "in namespace kube-public");
    let job = "system:serviceaccount:kube-public:deployer";
    cluster.grant_in("default", job, &["*"], &["secrets"]).await;
    assert_eq!(writer(assert_allowed(cluster.as_user(job, "POST", SECRETS, record("next")).await)), "kube-public");
}

#[tokio::test]
async fn editor_of_the_helm_charts_namespace_cannot_use_its_job() {
    let cluster = start().await;
    let token_secret = |name: &str| {
        json!({"metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": "helm-job-web"}},
            "type": "kubernetes.io/service-account-token"})
    };
    assert_allowed(cluster.as_user("owner", "POST", SECRETS, token_secret("early")).await);
    let spec = json!({"repoCAConfigMap": {"name": "ca"}});
    let chart = cluster.must_create(CHARTS, object("HelmChart", "web", spec)).await;
    cluster
        .must_create(CONFIGS, object("HelmChartConfig", "web", json!({"valuesSecrets": [{"name": "values"}]})))
        .await;
    cluster.must_create(ACCOUNTS, named("helm-job-web")).await;
    cluster.must_create(SECRETS, named("helm-job-web")).await;
    let pod_spec = json!({"serviceAccountName": "helm-job-web", "restartPolicy": "Never",
        "containers": [{"name": "c", "image": "i"}]});
    let job = |name: &str| {
        json!({"metadata": {"name": name, "ownerReferences": owned_by(&chart)},
            "spec": {"template": {"spec": pod_spec}}})
    };
    let created = cluster.must_create(JOBS, job("helm-install-web")).await;
    let job_pod =
        |name: &str| json!({"metadata": {"name": name, "ownerReferences": owned_by(&created)}, "spec": pod_spec});
    cluster.must_create(PODS, job_pod("helm")).await;

    let debugger = json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": "i"}]}});
    for (method, uri, body) in [
        ("POST", format!("{ACCOUNTS}/helm-job-web/token"), json!({"spec": {}})),
        ("PATCH", format!("{ACCOUNTS}/helm-job-web"), json!({"imagePullSecrets": [{"name": "a"}]})),
        ("POST", PODS.to_owned(), job_pod("copy")),
        ("POST", JOBS.to_owned(), job("copy")),
        ("PATCH", format!("{PODS}/helm"), json!({"metadata": {"labels": {"a": "b"}}})),
        ("PATCH", format!("{PODS}/helm/ephemeralcontainers"), debugger),
        ("POST", format!("{PODS}/helm/exec?command=id&stdout=true"), json!({})),
        ("DELETE", format!("{SECRETS}/helm-job-web"), json!({})),
        ("POST", SECRETS.to_owned(), named("values")),
        ("POST", CONFIG_MAPS.to_owned(), named("ca")),
    ] {
        assert_forbidden(cluster.as_user("owner", method, &uri, body).await, NEEDS_KUBE_SYSTEM);
    }
    let impersonating = Request::get("/api").header("impersonate-user", "system:serviceaccount:default:helm-job-web");
    let response = cluster.send(user("owner"), impersonating.body(Body::empty()).unwrap()).await;
    assert_forbidden(read(response).await, NEEDS_KUBE_SYSTEM);

    // What controllers do for an editor's Deployment or token Secret.
    let reserved = "is reserved for the Job of HelmChart web";
    assert_forbidden(cluster.call("POST", PODS, json!({"metadata": {"name": "a"}, "spec": pod_spec})).await, reserved);
    let touch = json!({"metadata": {"labels": {"a": "b"}}});
    assert_forbidden(cluster.patch(&format!("{SECRETS}/early"), "merge-patch", touch).await, reserved);
    assert_forbidden(cluster.as_user("owner", "POST", SECRETS, token_secret("late")).await, reserved);

    assert_allowed(cluster.as_user("owner", "POST", SECRETS, named("other")).await);
    assert_allowed(cluster.as_user("owner", "DELETE", &format!("{PODS}/helm"), json!({})).await);
    cluster.grant_in("kube-system", "owner", &["create"], &["secrets"]).await;
    assert_allowed(cluster.as_user("owner", "POST", SECRETS, named("values")).await);
}

#[tokio::test]
async fn log_of_a_helm_job_needs_the_right_to_read_secrets() {
    let cluster = start().await;
    cluster.grant_in("default", "viewer", &["get"], &["pods/log"]).await;
    let mut helm = pod("helm");
    helm["metadata"]["labels"] = json!({api::well_known::HELM_CHART_LABEL: "web"});
    for pod in [helm, pod("app")] {
        cluster.must_create(PODS, pod).await;
    }
    for (user, pod, code) in [("viewer", "app", 200), ("viewer", "helm", 403), ("owner", "helm", 200)] {
        let response = cluster.as_user(user, "GET", &format!("{PODS}/{pod}/log"), Value::Null).await;
        assert_eq!(response.code, code, "{user} {pod}");
    }
}
