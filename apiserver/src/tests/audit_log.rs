//! Audit annotations and metrics from admission.

use std::fs;

use base64::{Engine, prelude::BASE64_STANDARD};

use super::{webhooks::serve, *};

const ADMISSION_API: &str = "/apis/admissionregistration.k8s.io/v1";

#[tokio::test]
async fn admission_annotates_audit_events() {
    let (files, mut tasks) = (tempfile::tempdir().unwrap(), JoinSet::new());
    let (policy, log) = (files.path().join("policy.yaml"), files.path().join("audit.log"));
    let rules = json!([{"level": "Metadata", "verbs": ["create"], "resources": [{"resources": ["pods"]}]}]);
    let audit_policy =
        json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "rules": rules});
    fs::write(&policy, audit_policy.to_string()).unwrap();
    let options = audit::AuditOptions { policy, log: log.clone(), max_bytes: 1 << 20, max_backups: 1, webhook: None };
    let cluster = Cluster::start_with(|config| config.access.audit = Some(options)).await;

    let (client_config, _) = serve(&mut tasks, |_, review| {
        let patch = json!([{"op": "add", "path": "/spec/hostPID", "value": true}]).to_string();
        json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": {"uid": review["request"]["uid"],
            "allowed": true, "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(patch),
            "auditAnnotations": {"seen": "yes", "decision": "forged"}}})
    })
    .await;
    let rules = json!([{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}]);
    // A webhook's name prefixes its audit annotations, so this one tries to overwrite the authorizer's `decision`.
    let hook = json!({"name": "authorization.k8s.io", "clientConfig": client_config, "rules": rules, "sideEffects": "None",
        "admissionReviewVersions": ["v1"]});
    let policy = json!({"matchConstraints": {"resourceRules": rules},
        "validations": [{"expression": "true"}, {"expression": "false", "message": "no"}],
        "auditAnnotations": [{"key": "name", "valueExpression": "string(object.metadata.name)"}]});
    for (plural, field, value) in [
        ("mutatingwebhookconfigurations", "webhooks", json!([hook])),
        ("validatingadmissionpolicies", "spec", policy),
        ("validatingadmissionpolicybindings", "spec", json!({"policyName": "x", "validationActions": ["Audit"]})),
    ] {
        let created = cluster
            .call("POST", &format!("{ADMISSION_API}/{plural}"), json!({"metadata": {"name": "x"}, field: value}))
            .await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
    let label = json!({"metadata": {"labels": {"pod-security.kubernetes.io/audit": "baseline"}}});
    assert_eq!(cluster.patch("/api/v1/namespaces/default", "merge-patch", label).await.code, 200);

    let created = cluster.call("POST", PODS, pod("p")).await;
    assert_eq!((created.code, created.headers.get("warning")), (201, None), "{}", created.body);
    cluster.server.app.audit.close().await;
    let entry: Value = serde_json::from_str(&fs::read_to_string(&log).unwrap()).unwrap();
    assert_eq!(entry["auditID"], created.headers["audit-id"].to_str().unwrap());
    let failure =
        json!([{"message": "no", "policy": "x", "binding": "x", "expressionIndex": 1, "validationActions": ["Audit"]}]);
    let expected = json!({
        "authorization.k8s.io/decision": "allow",
        "authorization.k8s.io/reason": "",
        "authorization.k8s.io/seen": "yes",
        "mutation.webhook.admission.k8s.io/round_0_index_0": json!({"webhook": "authorization.k8s.io", "mutated": true}).to_string(),
        "validation.policy.admission.k8s.io/validation_failure": failure.to_string(),
        "x/name": "p",
        "pod-security.kubernetes.io/enforce-policy": "privileged:latest",
        "pod-security.kubernetes.io/audit-violations": "would violate PodSecurity \"baseline:latest\": host namespaces (hostPID=true)",
    });
    assert_eq!(entry["annotations"], expected);

    let metrics = String::from_utf8(cluster.get("/metrics", "").await.bytes.into()).unwrap();
    let expected_sample = "apiserver_admission_webhook_admission_duration_seconds_count{name=\"authorization.k8s.io\",\
                   operation=\"CREATE\",rejected=\"false\",type=\"admit\"} 1";
    assert!(metrics.lines().any(|line| line == expected_sample), "{metrics}");

    let configuration = format!("{ADMISSION_API}/mutatingwebhookconfigurations/x");
    assert_eq!(cluster.call("DELETE", &configuration, json!({})).await.code, 200);
    let metrics = String::from_utf8(cluster.get("/metrics", "").await.bytes.into()).unwrap();
    assert!(!metrics.contains("{name=\"authorization.k8s.io\""), "a deleted webhook has no series: {metrics}");
}

#[tokio::test]
async fn client_may_set_audit_id() {
    let cluster = Cluster::start().await;
    let request = Request::get(PODS).header("audit-id", "mine").body(Body::empty()).unwrap();
    assert_eq!(cluster.send(Identity::master("root"), request).await.headers()["audit-id"], "mine");
}
