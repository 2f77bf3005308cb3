//! HelmChart objects install, upgrade and uninstall releases, with an image that contains only the `helm` binary.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, cluster::condition, helm::publish, wait::seconds};
use serde_json::{Value, json};

/// A ConfigMap with the values as its data, and an optional hook that never finishes.
const TEMPLATE: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: "{{ .Release.Name }}"}
data: {{ toJson .Values.data }}
{{- if .Values.hang }}
---
apiVersion: v1
kind: Pod
metadata: {name: hook, annotations: {helm.sh/hook: pre-upgrade}}
spec: {schedulerName: none, containers: [{name: hook, image: busybox}]}
{{- end }}
"#;

#[test]
fn helm_chart_installs_upgrades_survives_failures_and_uninstalls() -> Result<()> {
    let cluster = Cluster::start_with_server_flags("hc", &["a"], &["--helm-job-image=helm:test"])?;
    let (archive, _repository) = publish(&cluster, TEMPLATE, "p")?;
    let address = &cluster.registry.host().address;
    let text = "$(HOME), `id`; --debug";
    cluster.kubectl(&["create", "namespace", "team"])?;
    cluster.kubectl(&["label", "namespace", "team", "pod-security.kubernetes.io/enforce=restricted"])?;
    let web = json!({
        "repo": format!("http://{address}:8080"), "chart": "demo", "version": "1.0.0", "authSecret": {"name": "repo"},
        "targetNamespace": "shop", "createNamespace": true, "backOffLimit": 0, "set": {"data.text": text},
        "valuesContent": "data: {from: content}", "values": {"data": {"from": "values"}},
    });
    let oci = json!({"chart": format!("oci://{address}:5000/charts/demo"), "plainHTTP": true, "bootstrap": true});
    cluster.create(&[object("HelmChart", "default", "web", &web), object("HelmChart", "default", "oci", &oci)])?;
    let url = json!({"chart": format!("http://{address}:8080/demo-1.0.0.tgz"), "authSecret": {"name": "repo"}});
    cluster.create(&[object("HelmChart", "default", "url", &url)])?;
    let inline = object("HelmChart", "team", "inline", &json!({"chartContent": archive}));
    fs::write(cluster.path("m/manifests/inline.json"), inline.to_string())?;
    cluster.kubectl(&["-n", "team", "create", "serviceaccount", "deployer"])?;
    let grant =
        ["-n", "team", "create", "rolebinding", "deployer", "--clusterrole=edit", "--serviceaccount=team:deployer"];
    cluster.kubectl(&grant)?;
    let limited = json!({"chartContent": archive, "serviceAccountName": "deployer"});
    cluster.create(&[object("HelmChart", "team", "limited", &limited)])?;

    wait_for_failure(&cluster, "spec.authSecret")?;
    cluster.kubectl(&[
        "create",
        "secret",
        "generic",
        "repo",
        "--from-literal=username=u",
        "--from-literal=password=p",
    ])?;
    let installed = wait_for_release(&cluster, "values")?;
    ensure!(installed["data"]["text"] == text, "{installed}");

    let set_secret = |from: Value| {
        let data = json!({"v": json!({"data": {"from": from}}).to_string()});
        cluster.apply(
            &json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": data}).to_string(),
        )
    };
    set_secret(json!("config"))?;
    let config = json!({"valuesSecrets": [{"name": "s", "keys": ["v"]}], "failurePolicy": "reinstall"});
    cluster.create(&[object("HelmChartConfig", "default", "web", &config)])?;
    wait_for_release(&cluster, "config")?;

    // The API server rejects a list in a ConfigMap.
    set_secret(json!(["invalid"]))?;
    let failed = wait_for_failure(&cluster, "only in the log")?;
    ensure!(cluster.kubectl(&["logs", "job/helm-install-web", "--all-containers"])?.contains("UPGRADE FAILED"));
    let visible = format!("{failed} {}", cluster.kubectl(&["get", "pods,events", "-o", "json"])?);
    ensure!(!visible.contains("UPGRADE FAILED"), "{visible}");
    ensure!(cluster.get("-n shop configmap web")?[0]["data"]["from"] == "config");

    // Helm is killed during a hook, which leaves the release pending.
    let patch = |spec: Value| {
        cluster.kubectl(&["patch", "helmchart", "web", "--type=merge", "-p", &json!({"spec": spec}).to_string()])
    };
    patch(json!({"set": {"hang": "true", "data.from": "recovered"}}))?;
    wait_for(&cluster, "-n shop pod hook", |_| true)?;
    let processes =
        format!("$(find /sys/fs/cgroup -path '*/{}/*' -name cgroup.procs -exec cat {{}} +)", cluster.cgroup(0)?);
    e2e::host::sh(&format!(
        "for p in {processes}; do if grep -qs hang=true /proc/$p/cmdline; then kill -9 $p; fi; done"
    ))?;
    wait_for_failure(&cluster, "")?;
    ensure!(cluster.get("-n shop secrets -l status=pending-upgrade")?.len() == 1);
    patch(json!({"set": {"hang": null}}))?;
    ensure!(wait_for_release(&cluster, "recovered")?["metadata"]["uid"] == installed["metadata"]["uid"]);

    for query in ["helmchart oci", "helmchart url", "-n team helmchart inline", "-n team helmchart limited"] {
        wait_for(&cluster, query, |chart| condition(chart, "Ready") == "True")?;
    }
    ensure!(cluster.get("-A clusterrolebindings,serviceaccounts,secrets -l minik8s.io/helm-chart")?.is_empty());
    cluster.kubectl(&["delete", "helmchart/web", "secret/repo", "namespace/team", "--timeout=60s"])?;
    let leftovers = cluster.kubectl(&["-n", "shop", "get", "configmaps,secrets", "-o", "name"])?;
    ensure!(leftovers.trim() == "configmap/kube-root-ca.crt", "{leftovers}");

    cluster.kubectl(&["delete", "crd", "helmcharts.helm.cattle.io", "--timeout=60s"])?;
    ensure!(cluster.get("configmap oci")?.len() == 1, "deleting the CRD keeps releases");
    Ok(())
}

fn object(kind: &str, namespace: &str, name: &str, spec: &Value) -> Value {
    let metadata = json!({"namespace": namespace, "name": name});
    json!({"apiVersion": "helm.cattle.io/v1", "kind": kind, "metadata": metadata, "spec": spec})
}

fn wait_for(cluster: &Cluster, query: &str, is_expected: impl Fn(&Value) -> bool) -> Result<Value> {
    cluster.wait(query, seconds(90), || {
        let found = cluster.get(query)?.remove(0);
        ensure!(is_expected(&found), "{found}");
        Ok(Some(found))
    })
}

/// Waits until the HelmChart `web` is Ready with the given value. Returns its ConfigMap.
fn wait_for_release(cluster: &Cluster, from: &str) -> Result<Value> {
    let has_value = |map: &Value| map["data"]["from"] == from;
    wait_for(cluster, "helmchart web", |chart| {
        (condition(chart, "Ready"), chart["status"]["jobName"].as_str()) == ("True", Some("helm-install-web"))
            && cluster.get("-n shop configmap web").is_ok_and(|maps| has_value(&maps[0]))
    })?;
    Ok(cluster.get("-n shop configmap web")?.remove(0))
}

fn wait_for_failure(cluster: &Cluster, message: &str) -> Result<Value> {
    wait_for(cluster, "helmchart web", |chart| {
        condition(chart, "Failed") == "True" && chart["status"].to_string().contains(message)
    })
}
