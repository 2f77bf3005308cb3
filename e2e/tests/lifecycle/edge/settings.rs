//! Settings for the programs that minik8s replaces get an event and a finding of the doctor.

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
