//! The statements of `docs/security/multi-tenancy.md` that no other test shows, on one cluster.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, cluster::condition, wait::seconds};
use reqwest::Method;
use serde_json::{Value, json};

use crate::{
    api::Api,
    generators::{POD_PORT, restricted_pod_spec},
    manual,
};

#[derive(Clone, Copy, Debug)]
enum Expected {
    Allowed,
    /// A 403 whose message has this text.
    Denied(&'static str),
}

use Expected::{Allowed, Denied};

const NOT_AUTHORIZED: Expected = Denied(" cannot ");
const ESCALATION: Expected = Denied("not currently held");
const POD_SECURITY: Expected = Denied("violates PodSecurity");

/// A method and a path, the body, and the outcome. `~` in a path stands for `namespaces/guest`.
type Request = (&'static str, &'static str, Expected);

const NAMED: &str = r#"{"metadata": {"name": "new"}}"#;
const LABEL: &str = r#"{"metadata": {"labels": {"a": "b"}}}"#;
const PRIVILEGED: &str = r#"{"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "privileged"}}}"#;
const LARGER_QUOTA: &str = r#"{"spec": {"hard": {"pods": "1000"}}}"#;
const BIND_VIEW: &str = r#"{"metadata": {"name": "new"}, "roleRef": {"kind": "ClusterRole", "name": "view"}}"#;
const BIND_ALL: &str = r#"{"metadata": {"name": "new"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"}}"#;
const EXTERNAL_IP: &str =
    r#"{"metadata": {"name": "new"}, "spec": {"externalIPs": ["192.0.2.1"], "ports": [{"port": 80}]}}"#;
const HELM_CHART: &str =
    r#"{"apiVersion": "helm.cattle.io/v1", "kind": "HelmChart", "metadata": {"name": "new"}, "spec": {"chart": "a"}}"#;

/// For each of the four roles.
const EVERY_ROLE: &[Request] = &[
    ("GET /api/v1/~/pods/web", "", Allowed),
    ("GET /api/v1/~/pods/web/log", "", Allowed),
    ("GET /api/v1/~/configmaps", "", Allowed),
    ("GET /api/v1/namespaces/default/pods", "", NOT_AUTHORIZED),
    ("GET /api/v1/namespaces/kube-system/secrets", "", NOT_AUTHORIZED),
    ("POST /api/v1/namespaces/default/configmaps", NAMED, NOT_AUTHORIZED),
    ("GET /api/v1/namespaces", "", NOT_AUTHORIZED),
    ("PATCH /api/v1/~", PRIVILEGED, NOT_AUTHORIZED),
    ("GET /api/v1/nodes", "", NOT_AUTHORIZED),
    ("GET /api/v1/nodes/a/proxy/pods", "", NOT_AUTHORIZED),
    ("POST /api/v1/persistentvolumes", NAMED, NOT_AUTHORIZED),
    ("POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions", NAMED, NOT_AUTHORIZED),
    ("POST /apis/rbac.authorization.k8s.io/v1/clusterrolebindings", BIND_VIEW, NOT_AUTHORIZED),
    ("GET /minik8s/v1/snapshot", "", Denied("")),
];

const VIEW: &[Request] = &[
    ("GET /api/v1/~/secrets", "", NOT_AUTHORIZED),
    ("GET /api/v1/~/pods/web/exec?command=true&stdout=true", "", NOT_AUTHORIZED),
    ("POST /api/v1/~/configmaps", NAMED, NOT_AUTHORIZED),
    ("PATCH /api/v1/~/pods/web", LABEL, NOT_AUTHORIZED),
    ("POST /api/v1/~/serviceaccounts/default/token", "{}", NOT_AUTHORIZED),
];

const EDIT: &[Request] = &[
    ("GET /api/v1/~/secrets", "", Allowed),
    ("POST /api/v1/~/secrets", NAMED, Allowed),
    ("PATCH /api/v1/~/pods/web", LABEL, Allowed),
    ("GET /api/v1/~/pods/web:3000/proxy/", "", Allowed),
    ("POST /api/v1/~/serviceaccounts/default/token", "{}", Allowed),
    ("POST /api/v1/~/services", EXTERNAL_IP, Allowed),
    ("POST /apis/rbac.authorization.k8s.io/v1/~/rolebindings", BIND_VIEW, NOT_AUTHORIZED),
];

const ADMIN: &[Request] = &[
    ("POST /api/v1/~/secrets", NAMED, Allowed),
    ("POST /apis/rbac.authorization.k8s.io/v1/~/roles", NAMED, Allowed),
    ("POST /apis/rbac.authorization.k8s.io/v1/~/rolebindings", BIND_VIEW, Allowed),
    ("POST /apis/rbac.authorization.k8s.io/v1/~/rolebindings", BIND_ALL, ESCALATION),
];

const EDIT_AND_ADMIN: &[Request] = &[
    ("PATCH /api/v1/~/resourcequotas/guest", LARGER_QUOTA, NOT_AUTHORIZED),
    ("DELETE /api/v1/~/limitranges/guest", "", NOT_AUTHORIZED),
    ("POST /api/v1/~/endpoints", NAMED, NOT_AUTHORIZED),
    ("POST /apis/discovery.k8s.io/v1/~/endpointslices", NAMED, NOT_AUTHORIZED),
    ("PATCH /api/v1/~/services/web/status", LABEL, NOT_AUTHORIZED),
    ("POST /apis/helm.cattle.io/v1/~/helmcharts", HELM_CHART, NOT_AUTHORIZED),
];

const CLUSTER_ADMIN: &[Request] = &[
    ("PATCH /api/v1/~/resourcequotas/guest", LARGER_QUOTA, Allowed),
    ("POST /api/v1/~/endpoints", NAMED, Allowed),
    ("POST /apis/helm.cattle.io/v1/~/helmcharts", HELM_CHART, Denied("")),
];

/// A field of a `restricted` pod's spec, its new value, and whether `edit` may create the pod.
const POD_FIELDS: &[(&str, &str, Expected)] = &[
    ("hostNetwork", "true", POD_SECURITY),
    ("hostPID", "true", POD_SECURITY),
    ("volumes", r#"[{"name": "v", "hostPath": {"path": "/"}}]"#, POD_SECURITY),
    ("securityContext/runAsUser", "0", POD_SECURITY),
    ("containers/0/securityContext", r#"{"privileged": true}"#, POD_SECURITY),
    ("containers/0/ports", r#"[{"containerPort": 80, "hostPort": 80}]"#, POD_SECURITY),
    ("containers/0/resources", r#"{"limits": {"memory": "100Gi"}}"#, Denied("exceeded quota")),
    ("nodeName", r#""a""#, Allowed),
    ("tolerations", r#"[{"operator": "Exists"}]"#, Allowed),
    ("priorityClassName", r#""system-node-critical""#, Allowed),
];

/// A command in the tenant's pod, and a fragment of its output. `call` prints the status of a request with the pod's
/// token.
const IN_POD: &[(&str, &str)] = &[
    ("call kubernetes.default/api", "200"),
    ("call kubernetes.default/api/v1/namespaces/guest/secrets", "403"),
    ("call kubernetes.default/api/v1/namespaces/guest/pods", "403"),
    ("call $NODE:10250/pods", "403"),
    ("call $NODE:10250/metrics", "403"),
    ("curl -sm 10 other.default", "saw"),
    ("grep -c $BOOT_ID /proc/sys/kernel/random/boot_id", "1"),
    // More than the claim's size.
    ("head -c 3000000 /dev/zero >/data/large && wc -c /data/large", "3000000"),
];

const LOAD_BALANCER_PORT: u16 = 2222;

#[test]
fn roles_and_pods_have_the_documented_access() -> Result<()> {
    let cluster = Cluster::start("permissions", &["a"])?;
    let admin = Api::admin(&cluster)?;
    let edit = manual::set_up_tenant(&cluster, &admin)?;
    start_pods(&cluster, &edit)?;
    let mut failures = Vec::new();
    for (role, tables) in [
        ("view", [VIEW, &[]]),
        ("edit", [EDIT, EDIT_AND_ADMIN]),
        ("admin", [ADMIN, EDIT_AND_ADMIN]),
        ("cluster-admin", [CLUSTER_ADMIN, &[]]),
    ] {
        cluster.kubectl(&[
            "-n",
            manual::NAMESPACE,
            "create",
            "rolebinding",
            role,
            "--clusterrole",
            role,
            "--user",
            role,
        ])?;
        let user = admin.for_user(role)?;
        cluster.wait("the binding", seconds(30), || user.get("/api/v1/namespaces/guest/pods").map(Some))?;
        for (request, body, expected) in tables.into_iter().chain([EVERY_ROLE]).flatten() {
            let body = if body.is_empty() { Value::Null } else { serde_json::from_str(body)? };
            failures
                .extend(check(&user, request, &body, *expected)?.map(|found| format!("{role}: {request}: {found}")));
        }
    }
    for (field, value, expected) in POD_FIELDS {
        let mut pod = json!({"metadata": {"name": "new"}, "spec": restricted_pod_spec("busybox", "true")});
        let pointer = format!("/spec/{field}");
        let (parent, key) = pointer.rsplit_once('/').unwrap_or_default();
        pod.pointer_mut(parent).context(*field)?[key] = serde_json::from_str(value)?;
        failures.extend(check(&edit, "POST /api/v1/~/pods", &pod, *expected)?.map(|found| format!("{field}: {found}")));
    }
    for (command, expected) in IN_POD {
        let output = in_pod(&cluster, command);
        if !output.as_ref().is_ok_and(|output| output.contains(expected)) {
            failures.push(format!("{command}: {output:?}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    // What every worker can read.
    cluster.get("nodes,namespaces,services,ingresses -A --as=system:node:a --as-group=system:nodes")?;
    join_token_grants_no_api_access(&cluster)?;
    load_balancer_gets_a_free_port_unless_the_quota_forbids_it(&cluster, &edit)?;
    ingress_needs_a_grant_for_another_namespace(&cluster, &edit)?;
    network_policy_keeps_the_tenant_out(&cluster)
}

/// Returns the response if it is not the expected one. Writes are dry runs, so no row affects another.
fn check(user: &Api, request: &str, body: &Value, expected: Expected) -> Result<Option<String>> {
    let (method, path) = request.split_once(' ').context("a method and a path")?;
    let query = if method == "GET" { "" } else { "?dryRun=All" };
    let path = path.replace('~', "namespaces/guest") + query;
    let response = user.send(method.parse()?, &path, body)?;
    let is_expected = match expected {
        Allowed => response.is_success(),
        Denied(text) => response.status == 403 && response.message().contains(text),
    };
    Ok((!is_expected).then(|| format!("{} {}, expected {expected:?}", response.status, response.message())))
}

/// Starts the tenant's pod `web`, and the pod and Service `other` in another namespace.
fn start_pods(cluster: &Cluster, tenant: &Api) -> Result<()> {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let claim = json!({"metadata": {"name": "data"}, "spec": spec});
    tenant.call(Method::POST, "/api/v1/namespaces/guest/persistentvolumeclaims", &claim)?;
    let mut spec = restricted_pod_spec("nginx", "true");
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let pod = json!({"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": spec});
    tenant.call(Method::POST, "/api/v1/namespaces/guest/pods", &pod)?;
    cluster.kubectl(&["run", "other", "--image=nginx", "--port=80", "--expose"])?;
    cluster.wait("both pods", seconds(120), || {
        let is_ready = cluster.get("pods -A")?.iter().all(|pod| condition(pod, "Ready") == "True");
        Ok((is_ready && in_pod(cluster, "curl -sm 5 other.default").is_ok()).then_some(()))
    })
}

fn in_pod(cluster: &Cluster, command: &str) -> Result<String> {
    let script = format!(
        "NODE={}; BOOT_ID={}; token=$(cat /var/run/secrets/kubernetes.io/serviceaccount/token)
         call() {{ curl -skm 20 -o /dev/null -w '%{{http_code}}' -H \"Authorization: Bearer $token\" https://$1; }}
         {command}",
        cluster.workers[0].host.address,
        fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim(),
    );
    cluster.kubectl(&["exec", "-n", manual::NAMESPACE, "web", "--", "sh", "-c", &script])
}

fn join_token_grants_no_api_access(cluster: &Cluster) -> Result<()> {
    let token = fs::read_to_string(cluster.path("m/token"))?;
    for path in ["api/v1/nodes", "api/v1/secrets", "minik8s/v1/snapshot"] {
        let status = cluster.client_host.sh(&format!(
            "curl -skm 20 -o /dev/null -w '%{{http_code}}' -H 'Authorization: Bearer {}' https://{}:6443/{path}",
            token.trim(),
            cluster.server_host.address
        ))?;
        ensure!(status == "401" || status == "403", "a join token gets {status} for {path}");
    }
    Ok(())
}

fn load_balancer_gets_a_free_port_unless_the_quota_forbids_it(cluster: &Cluster, tenant: &Api) -> Result<()> {
    let service = |name: &str| {
        let ports = json!([{"port": LOAD_BALANCER_PORT, "targetPort": POD_PORT}]);
        let spec = json!({"type": "LoadBalancer", "selector": {"app": "web"}, "ports": ports});
        json!({"metadata": {"name": name}, "spec": spec})
    };
    tenant.call(Method::POST, "/api/v1/namespaces/guest/services", &service("web"))?;
    let url = format!("http://{}:{LOAD_BALANCER_PORT}/", cluster.workers[0].host.address);
    cluster.wait("the tenant's load balancer", seconds(60), || cluster.client_host.curl(&url).map(Some))?;
    let hard = "--hard=services.loadbalancers=0,services.nodeports=0";
    cluster.kubectl(&["-n", manual::NAMESPACE, "create", "quota", "ports", hard])?;
    cluster.wait("the quota", seconds(60), || {
        Ok(check(tenant, "POST /api/v1/~/services", &service("new"), Denied("exceeded quota"))?.is_none().then_some(()))
    })
}

fn ingress_needs_a_grant_for_another_namespace(cluster: &Cluster, tenant: &Api) -> Result<()> {
    let spec = json!({"type": "ExternalName", "externalName": "other.default.svc.cluster.local."});
    let service = json!({"metadata": {"name": "other"}, "spec": spec});
    tenant.call(Method::POST, "/api/v1/namespaces/guest/services", &service)?;
    let spec = json!({"defaultBackend": {"service": {"name": "other", "port": {"number": 80}}}});
    let ingress = json!({"metadata": {"name": "other"}, "spec": spec});
    tenant.call(Method::POST, "/apis/networking.k8s.io/v1/namespaces/guest/ingresses", &ingress)?;
    let curl = format!("curl -sS -m 2 -w ' %{{http_code}}' http://{}/", cluster.workers[0].host.address);
    cluster.wait("the ingress's refusal", seconds(60), || {
        let response = cluster.client_host.sh(&curl)?;
        ensure!(response.contains("ReferenceGrant") && response.ends_with(" 503"), "{response}");
        Ok(Some(()))
    })
}

fn network_policy_keeps_the_tenant_out(cluster: &Cluster) -> Result<()> {
    cluster.create(&[json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "same-namespace"},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]},
    })])?;
    cluster.wait("the policy", seconds(60), || {
        let lookup = "nslookup -type=a other.default.svc.cluster.local";
        let output = in_pod(cluster, &format!("{lookup}; curl -sm 2 other.default || echo blocked"))?;
        Ok((output.contains("Name:") && output.contains("blocked")).then_some(()))
    })
}
