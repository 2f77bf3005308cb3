//! RBAC, CertificateSigningRequests and PodSecurity.

use base64::{Engine, prelude::BASE64_STANDARD};

use super::*;

const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

fn account(name: &str) -> Identity {
    let groups = ["system:serviceaccounts", "system:serviceaccounts:default", "system:authenticated"];
    let (user, groups) = (format!("system:serviceaccount:default:{name}"), groups.map(str::to_owned).into());
    Identity { user, groups, ..Identity::default() }
}

fn role(name: &str, rules: Value) -> Value {
    json!({"metadata": {"name": name}, "rules": rules})
}

fn binding(name: &str, role: &str, account: &str) -> Value {
    json!({"metadata": {"name": name}, "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": role},
        "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": "default"}]})
}

impl Cluster {
    async fn request_as(&self, subject: &Identity, method: &str, uri: &str, body: Value) -> TestResponse {
        self.call_as(subject.clone(), method, uri, "application/json", body.to_string()).await
    }
}

#[tokio::test]
async fn role_applies_while_bound() {
    let (cluster, robot) = (Cluster::start().await, account("robot"));
    let denied = cluster.request_as(&robot, "GET", SECRETS, json!({})).await;
    let expected = "secrets is forbidden: User \"system:serviceaccount:default:robot\" cannot list resource \"secrets\" in API group \
               \"\" in the namespace \"default\"";
    assert_eq!((denied.code, &denied.body["message"]), (403, &json!(expected)));
    let read = json!([{"verbs": ["get", "list"], "apiGroups": [""], "resources": ["secrets"]}]);
    assert_eq!(cluster.call("POST", ROLES, role("reader", read.clone())).await.code, 201);
    assert_eq!(cluster.call("POST", BINDINGS, binding("robots", "reader", "robot")).await.code, 201);
    assert_eq!(cluster.request_as(&robot, "GET", SECRETS, json!({})).await.code, 200);
    assert_eq!(
        cluster.request_as(&robot, "GET", "/api/v1/secrets", json!({})).await.code,
        403,
        "in one namespace only"
    );
    assert_eq!(cluster.request_as(&robot, "DELETE", &format!("{SECRETS}/a"), json!({})).await.code, 403);

    let rules = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
    let rules = cluster.request_as(&robot, "POST", rules, json!({"spec": {"namespace": "default"}})).await;
    assert!(rules.body["status"]["resourceRules"].as_array().unwrap().contains(&read[0]), "{}", rules.body);

    assert_eq!(cluster.call("DELETE", &format!("{BINDINGS}/robots"), json!({})).await.code, 200);
    assert_eq!(cluster.request_as(&robot, "GET", SECRETS, json!({})).await.code, 403);
}

const CSRS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

/// Builds a CertificateSigningRequest for the signer `kubernetes.io/{signer}`.
fn csr_object(signer: &str, name: &str, organization: &str, sans: &[&str], usages: &[&str]) -> Value {
    let key = rcgen::KeyPair::generate().unwrap();
    let (emails, hosts): (Vec<&str>, Vec<&str>) = sans.iter().copied().partition(|san| san.contains('@'));
    let hosts: Vec<String> = hosts.into_iter().map(str::to_owned).collect();
    let mut params = rcgen::CertificateParams::new(hosts).unwrap();
    params.subject_alt_names.extend(emails.into_iter().map(|san| rcgen::SanType::Rfc822Name(san.try_into().unwrap())));
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    params.distinguished_name.push(rcgen::DnType::OrganizationName, organization);
    let pem = BASE64_STANDARD.encode(params.serialize_request(&key).unwrap().pem().unwrap());
    json!({"metadata": {"generateName": "r-"}, "spec": {"request": pem, "usages": usages, "expirationSeconds": 600,
        "signerName": format!("kubernetes.io/{signer}")}})
}

/// Returns the URI of the CSR's `approval` subresource, and the CSR with an Approved condition.
fn approved(mut csr: Value) -> (String, Value) {
    csr["status"]["conditions"] = json!([{"type": "Approved", "status": "True", "reason": "x", "message": "y"}]);
    (format!("{CSRS}/{}/approval", csr["metadata"]["name"].as_str().unwrap()), csr)
}

fn certificate(response: &TestResponse) -> Option<Vec<u8>> {
    let pem = BASE64_STANDARD.decode(response.body["status"]["certificate"].as_str()?).unwrap();
    Some(x509_parser::pem::parse_x509_pem(&pem).unwrap().1.contents)
}

#[tokio::test]
async fn approved_csr_authenticates_user() {
    let cluster = Cluster::start().await;
    let request = |name, organization| csr_object("kube-apiserver-client", name, organization, &[], &["client auth"]);
    let denied = cluster.call("POST", CSRS, request("root", "system:masters")).await;
    assert_eq!(denied.code, 403, "{}", denied.body);
    let csr = cluster.call("POST", CSRS, request("eve", "dev")).await.body;
    let (approval, csr) = approved(csr);
    assert_eq!(cluster.request_as(&account("robot"), "PUT", &approval, csr.clone()).await.code, 403);
    let issued = cluster.call("PUT", &approval, csr).await;
    let eve = Identity::from_certificate(&certificate(&issued).expect("a certificate")).unwrap();
    assert_eq!((eve.user.as_str(), eve.in_group("dev")), ("eve", true));
}

#[tokio::test]
async fn csr_keeps_multiple_groups_and_p384_key() {
    let cluster = Cluster::start().await;
    // By openssl: `/O=g1+O=g2/O=g3/CN=bob`, P-384 with SHA-256.
    let mut csr = csr_object("kube-apiserver-client", "", "", &[], &["client auth"]);
    csr["spec"]["request"] = BASE64_STANDARD.encode(include_str!("../../testdata/groups.csr")).into();
    let (approval, csr) = approved(cluster.call("POST", CSRS, csr).await.body);
    let der = certificate(&cluster.call("PUT", &approval, csr).await).expect("a certificate");
    assert_eq!(Identity::from_certificate(&der).unwrap().groups, ["g1", "g2", "g3", "system:authenticated"]);
    let ca = x509_parser::pem::parse_x509_pem(cluster.server.app.pki().ca_pem.as_bytes()).unwrap().1;
    let signed = x509_parser::parse_x509_certificate(&der).unwrap().1;
    assert_eq!(signed.verify_signature(Some(ca.parse_x509().unwrap().public_key())), Ok(()));
    let curve = signed.public_key().algorithm.parameters.as_ref().unwrap().as_oid().unwrap();
    assert_eq!(curve, x509_parser::oid_registry::OID_NIST_EC_P384);
}

#[tokio::test]
async fn signers_enforce_their_rules() {
    let cluster = Cluster::start().await;
    let (client_signer, kubelet_client_signer, kubelet_serving_signer) =
        ("kube-apiserver-client", "kube-apiserver-client-kubelet", "kubelet-serving");
    let (node, client_usages) = (("system:node:a", "system:nodes"), &["digital signature", "client auth"][..]);
    let server_usages = &["digital signature", "key encipherment", "server auth"][..];
    for (signer, (name, organization), sans, usages, issuer) in [
        (client_signer, ("eve", "dev"), &["a@b.c"][..], client_usages, Some("CN=minik8s-ca")),
        (client_signer, ("eve", "dev"), &[], server_usages, None),
        (client_signer, ("eve", "dev"), &[], &["digital signature"], None),
        (kubelet_client_signer, node, &[], client_usages, Some("CN=minik8s-ca")),
        (kubelet_client_signer, node, &[], &["client auth"], None),
        (kubelet_client_signer, node, &["a"], client_usages, None),
        (kubelet_client_signer, ("a", "system:nodes"), &[], client_usages, None),
        (kubelet_client_signer, ("system:node:", "system:nodes"), &[], client_usages, None),
        (kubelet_client_signer, ("system:node:a", "dev"), &[], client_usages, None),
        (kubelet_serving_signer, node, &["a", "10.0.0.7"], server_usages, Some("CN=minik8s-nodes-ca")),
        (kubelet_serving_signer, node, &["a", "10.0.0.7"], client_usages, None),
        (kubelet_serving_signer, node, &["a", "a@b.c"], server_usages, None),
        (kubelet_serving_signer, node, &[], server_usages, None),
    ] {
        let csr = cluster.call("POST", CSRS, csr_object(signer, name, organization, sans, usages)).await.body;
        let (approval, csr) = approved(csr);
        let response = cluster.call("PUT", &approval, csr).await;
        let der = certificate(&response);
        let found = der.as_ref().map(|der| x509_parser::parse_x509_certificate(der).unwrap().1.issuer().to_string());
        assert_eq!(
            found.as_deref(),
            issuer,
            "{signer} {name:?} {organization:?} {sans:?} {usages:?}: {}",
            response.body
        );
        let reason = response.body.pointer("/status/conditions/1/reason").and_then(Value::as_str);
        assert_eq!(reason, issuer.is_none().then_some("SignerValidationFailure"), "{}", response.body);
    }
}

#[tokio::test]
async fn namespace_labels_enforce_pod_security() {
    let cluster = Cluster::start().await;
    let labels =
        json!({"pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/warn": "restricted"});
    let labelled =
        cluster.patch("/api/v1/namespaces/default", "merge-patch", json!({"metadata": {"labels": labels}})).await;
    assert_eq!(labelled.code, 200, "{}", labelled.body);
    let pod = |privileged: bool| {
        let security = json!({"privileged": privileged});
        json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i", "securityContext": security}]}})
    };
    let pods = "/api/v1/namespaces/default/pods";
    let denied = cluster.call("POST", pods, pod(true)).await;
    let message = "pods \"p\" is forbidden: violates PodSecurity \"baseline:latest\": privileged (container \"c\" must not set \
                   securityContext.privileged=true)";
    assert_eq!((denied.code, &denied.body["message"]), (403, &json!(message)));
    let created = cluster.call("POST", pods, pod(false)).await;
    let warning = created.headers["warning"].to_str().unwrap();
    assert!(
        created.code == 201 && warning.contains("would violate PodSecurity \\\"restricted:latest\\\""),
        "{warning}"
    );
}

#[tokio::test]
async fn prevents_escalation_and_impersonation() {
    let (cluster, robot) = (Cluster::start().await, account("robot"));
    let rbac = json!({"verbs": ["*"], "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles", "rolebindings"],
        "resourceNames": []});
    let pods = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]});
    let manage =
        json!([{"verbs": ["create", "update"], "apiGroups": rbac["apiGroups"], "resources": rbac["resources"]}, pods]);
    for created in [
        cluster.call("POST", ROLES, role("manager", manage)).await,
        cluster.call("POST", BINDINGS, binding("managers", "manager", "robot")).await,
        cluster
            .call("POST", ROLES, role("all", json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}])))
            .await,
        cluster.request_as(&robot, "POST", ROLES, role("mine", json!([pods]))).await,
        cluster.request_as(&robot, "POST", BINDINGS, binding("mine", "mine", "other")).await,
    ] {
        assert_eq!(created.code, 201, "{}", created.body);
    }
    let secrets = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}]);
    for denied in [
        cluster.request_as(&robot, "POST", ROLES, role("more", secrets)).await,
        cluster.request_as(&robot, "POST", BINDINGS, binding("more", "all", "robot")).await,
    ] {
        let message = denied.body["message"].as_str().unwrap_or_default();
        assert!(
            denied.code == 403 && message.contains("is attempting to grant RBAC permissions not currently held"),
            "{message}"
        );
    }
    let as_admin = |subject: Identity| {
        let request =
            Request::get(SECRETS).header("impersonate-user", "eve").header("impersonate-group", "system:masters");
        cluster.send(subject, request.body(Body::empty()).unwrap())
    };
    assert_eq!(as_admin(robot.clone()).await.status(), 403);
    assert_eq!(as_admin(Identity::master("root")).await.status(), 200);
    let impersonate_rules = json!([{"verbs": ["impersonate"], "apiGroups": [""], "resources": ["users", "groups"]}]);
    let cluster_uri = |plural: &str| format!("/apis/rbac.authorization.k8s.io/v1/{plural}");
    assert_eq!(cluster.call("POST", &cluster_uri("clusterroles"), role("eve", impersonate_rules)).await.code, 201);
    let mut bound = binding("eve", "eve", "robot");
    bound["roleRef"]["kind"] = "ClusterRole".into();
    assert_eq!(cluster.call("POST", &cluster_uri("clusterrolebindings"), bound).await.code, 201);
    assert_eq!(as_admin(robot).await.status(), 200);
}

impl Cluster {
    /// Grants the account `robot` a rule cluster-wide.
    async fn grant(&self, name: &str, rule: Value) {
        let mut bound = binding(name, name, "robot");
        bound["roleRef"]["kind"] = "ClusterRole".into();
        for (plural, object) in [("clusterroles", role(name, json!([rule]))), ("clusterrolebindings", bound)] {
            let created = self.call("POST", &format!("/apis/rbac.authorization.k8s.io/v1/{plural}"), object).await;
            assert_eq!(created.code, 201, "{}", created.body);
        }
    }
}

fn rule(verb: &str, group: &str, resource: &str, names: &[&str]) -> Value {
    json!({"verbs": [verb], "apiGroups": [group], "resources": [resource], "resourceNames": names})
}

#[tokio::test]
async fn websocket_exec_requires_create() {
    let (cluster, robot) = (Cluster::start().await, account("robot"));
    cluster.grant("read", rule("get", "*", "*", &[])).await;
    for subresource in ["exec", "attach", "portforward"] {
        let uri = format!("{PODS}/p/{subresource}?command=id&stdout=true");
        let denied = cluster.request_as(&robot, "GET", &uri, json!({})).await;
        let expected = format!("cannot create resource \"pods/{subresource}\"");
        assert!(denied.code == 403 && denied.body["message"].as_str().unwrap().contains(&expected), "{}", denied.body);
        cluster.grant(subresource, rule("create", "", &format!("pods/{subresource}"), &[])).await;
        assert_ne!(cluster.request_as(&robot, "GET", &uri, json!({})).await.code, 403);
    }
}

#[tokio::test]
async fn create_on_update_requires_create() {
    let (cluster, robot) = (Cluster::start().await, account("robot"));
    let uri = "/apis/coordination.k8s.io/v1/namespaces/default/leases/l?fieldManager=m";
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "l"}});
    let apply = || cluster.call_as(robot.clone(), "PATCH", uri, "application/apply-patch+yaml", lease.to_string());
    for verb in ["update", "patch"] {
        cluster.grant(verb, rule(verb, "*", "leases", &[])).await;
    }
    assert_eq!((cluster.request_as(&robot, "PUT", uri, lease.clone()).await.code, apply().await.code), (403, 403));
    cluster.grant("create", rule("create", "*", "leases", &[])).await;
    let deleted = json!({"metadata": {"name": "l", "uid": "uid-of-deleted-lease"}});
    assert_eq!(cluster.request_as(&robot, "PUT", uri, deleted).await.code, 409);
    assert_eq!((cluster.request_as(&robot, "PUT", uri, lease.clone()).await.code, apply().await.code), (201, 200));
}

#[tokio::test]
async fn escalate_and_bind_verbs_allow_privilege_escalation() {
    let (cluster, robot, rbac) = (Cluster::start().await, account("robot"), "rbac.authorization.k8s.io");
    cluster.grant("create", rule("create", rbac, "*", &[])).await;
    let secrets = role("secrets", json!([rule("get", "", "secrets", &[])]));
    for (uri, object, exception) in [
        (ROLES, secrets, rule("escalate", rbac, "roles", &[])),
        (BINDINGS, binding("b", "secrets", "robot"), rule("bind", rbac, "roles", &["secrets"])),
    ] {
        assert_eq!(cluster.request_as(&robot, "POST", uri, object.clone()).await.code, 403, "{exception}");
        cluster.grant(exception["verbs"][0].as_str().unwrap(), exception.clone()).await;
        assert_eq!(cluster.request_as(&robot, "POST", uri, object).await.code, 201, "{exception}");
    }
}

#[tokio::test]
async fn impersonating_uid_and_extras_needs_permission() {
    let (cluster, group) = (Cluster::start().await, "authentication.k8s.io");
    let code = async || {
        let request = Request::get("/version").header("impersonate-user", "eve").header("impersonate-uid", "7");
        let request = request.header("impersonate-extra-scopes", "view").body(Body::empty()).unwrap();
        cluster.send(account("robot"), request).await.status()
    };
    for (name, rule) in [
        ("user", rule("impersonate", "", "users", &["eve"])),
        ("uid", rule("impersonate", group, "uids", &["7"])),
        ("extra", rule("impersonate", group, "userextras/scopes", &["view"])),
    ] {
        assert_eq!(code().await, 403, "without permission to impersonate the {name}");
        cluster.grant(name, rule).await;
    }
    assert_eq!(code().await, 200);
}

#[tokio::test]
async fn constrained_impersonation_limits_the_identity_and_the_request() {
    const GROUP: &str = "authentication.k8s.io";
    let cluster = Cluster::start().await;
    let extra = vec![("authentication.kubernetes.io/node-name".to_owned(), vec!["own".to_owned()])];
    let robot = Identity { extra, ..account("robot") };
    let send = async |path: &str, user: &str, header: Option<(&str, &str)>| {
        let mut request = Request::get(path).header("impersonate-user", user);
        if let Some((name, value)) = header {
            request = request.header(format!("impersonate-{name}"), value);
        }
        cluster.send(robot.clone(), request.body(Body::empty()).unwrap()).await.status()
    };
    for (mode, resource, names, allowed, denied) in [
        ("user-info", "*", &[][..], "eve", "system:node:own"),
        ("serviceaccount", "serviceaccounts", &["a"][..], "system:serviceaccount:n:a", "system:serviceaccount:n:b"),
        ("associated-node", "nodes", &[][..], "system:node:own", "system:node:a"),
        ("arbitrary-node", "nodes", &["a"][..], "system:node:a", "system:node:b"),
    ] {
        let on_request = json!({"verbs": [format!("impersonate-on:{mode}:get")], "nonResourceURLs": ["/version"]});
        cluster.grant(&format!("on-{mode}"), on_request).await;
        assert_eq!(send("/version", allowed, None).await, 403, "{mode}: no permission for the identity");
        cluster.grant(mode, rule(&format!("impersonate:{mode}"), GROUP, resource, names)).await;
        assert_eq!(send("/version", allowed, None).await, 200, "{mode}");
        assert_eq!(send("/api", allowed, None).await, 403, "{mode}: another request");
        assert_eq!(send("/version", denied, None).await, 403, "{mode}: another identity");
    }
    for (user, header, code) in [
        ("eve", ("group", "g"), 200),
        ("eve", ("group", "system:masters"), 403),
        ("eve", ("extra-example.com%2fscopes", "view"), 200),
        ("eve", ("extra-scopes", "view"), 403),
        ("system:node:own", ("group", "g"), 403),
        ("system:serviceaccount:n:a", ("uid", "7"), 403),
    ] {
        assert_eq!(send("/version", user, Some(header)).await, code, "{user} {header:?}");
    }
    cluster.grant("list", rule("impersonate-on:associated-node:list", "", "*", &[])).await;
    assert_eq!(send("/api/v1/services", "system:node:own", None).await, 200, "the Node authorizer applies");
    assert_eq!(send(SECRETS, "system:node:own", None).await, 403, "the node itself has no access");
}

#[tokio::test]
async fn trust_bundle_requires_attest() {
    let (cluster, robot, group) = (Cluster::start().await, account("robot"), "certificates.k8s.io");
    cluster.grant("bundles", rule("create", group, "clustertrustbundles", &[])).await;
    cluster.grant("attest", rule("attest", group, "signers", &["mine.org/*"])).await;
    for (name, signer, code) in
        [("a", "", 201), ("mine.org:s:a", "mine.org/s", 201), ("yours.org:s:a", "yours.org/s", 403)]
    {
        let spec = json!({"signerName": signer, "trustBundle": cluster.server.app.pki().ca_pem});
        let bundle = json!({"metadata": {"name": name}, "spec": spec});
        let created =
            cluster.request_as(&robot, "POST", &format!("/apis/{group}/v1/clustertrustbundles"), bundle).await;
        assert_eq!(created.code, code, "{}", created.body);
    }
}

#[tokio::test]
async fn policy_params_require_read_permission() {
    let (cluster, robot, group) = (Cluster::start().await, account("robot"), "admissionregistration.k8s.io");
    cluster.grant("policies", rule("create", group, "*", &[])).await;
    let rules = json!([{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}]);
    let policy = json!({"matchConstraints": {"resourceRules": rules}, "validations": [{"expression": "true"}],
        "paramKind": {"apiVersion": "v1", "kind": "Secret"}});
    let binding = json!({"policyName": "x", "validationActions": ["Deny"],
        "paramRef": {"name": "s", "namespace": "default", "parameterNotFoundAction": "Allow"}});
    let objects = [("validatingadmissionpolicies", policy), ("validatingadmissionpolicybindings", binding)];
    // Both objects are rejected at first, and accepted once the first round has granted `get` on Secrets.
    for code in [422, 201] {
        for (plural, spec) in &objects {
            let object = json!({"metadata": {"name": "x"}, "spec": spec});
            let created = cluster.request_as(&robot, "POST", &format!("/apis/{group}/v1/{plural}"), object).await;
            assert_eq!(created.code, code, "{}", created.body);
        }
        cluster.grant(&format!("secrets-{code}"), rule("get", "", "secrets", &[])).await;
    }
}

#[tokio::test]
async fn claim_allocation_and_device_status_need_permission() {
    let (cluster, robot, group) = (Cluster::start().await, account("robot"), "resource.k8s.io");
    let claims = format!("/apis/{group}/v1/namespaces/default/resourceclaims");
    let spec = json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "c"}}]}});
    assert_eq!(cluster.call("POST", &claims, json!({"metadata": {"name": "c"}, "spec": spec})).await.code, 201);
    cluster.grant("status", rule("patch", group, "resourceclaims/status", &[])).await;
    let device = json!({"driver": "a.org", "pool": "p", "device": "d"});
    let result = json!({"request": "r", "driver": "a.org", "pool": "p", "device": "d"});
    for (name, status, permission) in [
        (
            "bind",
            json!({"allocation": {"devices": {"results": [result]}}}),
            rule("patch", group, "resourceclaims/binding", &[]),
        ),
        (
            "device-status",
            json!({"devices": [device]}),
            rule("arbitrary-node:patch", group, "resourceclaims/driver", &["a.org"]),
        ),
    ] {
        let (uri, patch) = (format!("{claims}/c/status"), json!({"status": status}).to_string());
        let write = || cluster.call_as(robot.clone(), "PATCH", &uri, "application/merge-patch+json", patch.clone());
        let refused = write().await;
        assert_eq!(refused.code, 422, "{name}");
        let denial = format!("is forbidden: User {:?} cannot {}", robot.user, permission["verbs"][0].as_str().unwrap());
        assert!(refused.body["message"].as_str().unwrap().contains(&denial), "{}", refused.body);
        cluster.grant(name, permission).await;
        let written = write().await;
        assert_eq!(written.code, 200, "{}", written.body);
    }
}
