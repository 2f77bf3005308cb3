//! Settings for the programs that minik8s replaces get an event and a finding of the doctor.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, wait::seconds};

const SETTINGS: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: nginx}
spec:
  selector: {matchLabels: {app: nginx}}
  template:
    metadata: {labels: {app: nginx}}
    spec: {containers: [{name: nginx, image: registry.test/ingress-nginx/controller}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: tcp-services}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns-custom, namespace: kube-system}
data: {minor.override: log, zone.override: file /zone.db}
---
apiVersion: v1
kind: Service
metadata: {name: web, annotations: {metallb.io/address-pool: lan}}
spec: {ports: [{port: 80}]}
---
apiVersion: helm.cattle.io/v1
kind: HelmChartConfig
metadata: {name: traefik}
spec: {valuesContent: "ports: {web: {forwardedHeaders: {trustedIPs: [192.0.2.0/24]}}}"}
"#;

#[test]
fn ignored_settings_name_their_equivalents() -> Result<()> {
    let cluster = Cluster::start("foreign", &[])?;
    cluster.wait("the Helm CRDs", seconds(60), || cluster.apply(SETTINGS).map(Some))?;
    expect_warning(&cluster, "traefik", "--ingress-trusted-proxies")?;
    expect_warning(&cluster, "web", "metallb.io/loadBalancerIPs")?;
    let report = doctor(&cluster)?;
    ensure!(report.contains("zone.override: file") && !report.contains("minor.override"), "{report}");

    ensure!(!report.contains("tcp-services"), "{report}");
    ensure!(cluster.get("events --field-selector=involvedObject.name=tcp-services")?.is_empty());
    cluster.kubectl(&["scale", "deployment", "nginx", "--replicas=0"])?;
    expect_warning(&cluster, "tcp-services", "TCPRoute")
}

#[test]
fn files_for_k3s_get_events() -> Result<()> {
    let mut cluster = Cluster::start("k3sfiles", &["a"])?;
    cluster.stop_agent(0)?;
    cluster.kill_server()?;
    for (dir, file) in [("m/server/manifests", "app.yaml"), ("a/agent/etc/containerd", "config.toml.tmpl")] {
        fs::create_dir_all(cluster.path(dir))?;
        fs::write(cluster.path(dir).join(file), "")?;
    }
    cluster.start_server()?;
    cluster.start_agent(0)?;
    for (name, expected) in [("kube-system", "app.yaml is not read by minik8s: copy it"), ("a", "--runtime-handler")] {
        let events = cluster.wait_for_events(name, "IgnoredSetting")?;
        ensure!(events.iter().any(|event| event["message"].to_string().contains(expected)), "{events:?}");
    }
    Ok(())
}

fn expect_warning(cluster: &Cluster, name: &str, equivalent: &str) -> Result<()> {
    let events = cluster.wait_for_events(name, "IgnoredSetting")?;
    ensure!(events[0]["message"].to_string().contains(equivalent), "{events:?}");
    let report = doctor(cluster)?;
    ensure!(report.contains(&format!("/{name} [ignored-setting]")) && report.contains(equivalent), "{report}");
    Ok(())
}

fn doctor(cluster: &Cluster) -> Result<String> {
    let mut command = cluster.client_host.command(cluster.binary.to_str().context("a path in UTF-8")?);
    Ok(String::from_utf8(command.args(["doctor", "--kubeconfig"]).arg(cluster.kubeconfig()).output()?.stdout)?)
}
