//! The routes and objects that `--dry-run` names because the release blocks them.

use anyhow::{Result, ensure};
use e2e::objects::gateway_crds;

use super::fixture::{DEADLINE, Fixture};

/// Each object of the namespace `tenant` is blocked for another reason. `web.test` is the host of the application.
const OBJECTS: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: tenant}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: minik8s
  listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: foreign, namespace: tenant}
spec: {parentRefs: [{name: edge, namespace: default}], hostnames: [web.test], rules: [{}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias, namespace: tenant}
spec: {type: ExternalName, externalName: web.default.svc.cluster.local}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: alias, namespace: tenant}
spec:
  rules:
  - host: alias.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: alias, port: {number: 80}}}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: proxy, namespace: tenant}
spec:
  replicas: 0
  selector: {matchLabels: {app: proxy}}
  template:
    metadata: {labels: {app: proxy}}
    spec: {hostNetwork: true, containers: [{name: c, image: busybox, ports: [{containerPort: 80}]}]}
";

/// The start of each finding, and a part of its cure.
const FINDINGS: [(&str, &str); 3] = [
    ("HTTPRoute tenant/foreign: The host web.test is not served", "minik8s.io/shared-hosts"),
    ("Service tenant/alias: The ingress refuses this Service", "Create a ReferenceGrant in the namespace default"),
    ("Deployment tenant/proxy: New pods do not get the host port TCP/80", "minik8s.io/allow-shared-ports=true"),
];

pub fn dry_run_names_blocked_objects(fixture: &Fixture) -> Result<()> {
    let cluster = &fixture.cluster;
    cluster.apply(&gateway_crds())?;
    cluster.wait("GatewayClass", DEADLINE, || cluster.kubectl(&["get", "gatewayclass", "minik8s"]).map(Some))?;
    cluster.wait("objects", DEADLINE, || cluster.apply(OBJECTS).map(Some))?;
    let output = fixture.upgrade("new --dry-run --snapshot dry-run.snapshot")?.output()?;
    for (finding, cure) in FINDINGS {
        ensure!(output.contains(finding) && output.contains(cure), "the dry run lacks {finding:?} or {cure:?}");
    }
    ensure!(!output.contains("Ingress default/web"), "the dry run names the application, which nothing blocks");
    ensure!(fixture.status()?["upgrade"].is_null(), "the dry run started an upgrade");
    Ok(())
}
