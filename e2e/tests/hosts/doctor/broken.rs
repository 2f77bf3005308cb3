//! Broken set-ups, each in its own namespace and with exactly one root cause.

use anyhow::{Result, ensure};
use e2e::Cluster;
use serde_json::Value;

use super::{bundle, doctor, findings, objects::*, wait_for_report};

/// The namespace or the name of a cluster-scoped object, the rule, a part of the cause or evidence, and the objects.
type Case = (&'static str, &'static str, &'static str, Vec<Value>);

pub fn names_each_cause(cluster: &Cluster) -> Result<()> {
    let cases = [containers(), dependencies(), controllers(), networking(), cluster_wide()].concat();
    let setups = cases.iter().filter(|(.., objects)| !objects.is_empty());
    create(cluster, setups.map(|(name, .., objects)| (*name, objects.clone())))?;
    cluster.kubectl(&["delete", "--wait=false", "-n", "finalizer", "configmap/web", "namespace/terminating"])?;
    // Created last, because kubectl's discovery fails from here on.
    let api = "metadata: {name: v1.gone.test},
        spec: {group: gone.test, version: v1, groupPriorityMinimum: 1, versionPriority: 1,
          service: {namespace: default, name: gone}}";
    cluster.create(&[object("apiregistration.k8s.io/v1/APIService", api)])?;
    let result = wait_for_report(cluster, &[], |report| {
        let (mut unexpected, mut missing) = (findings(report).to_vec(), Vec::new());
        for (name, rule, part, _) in &cases {
            let is_expected = |finding: &Value| {
                let object = &finding["object"];
                let text = format!("{} {}", finding["cause"], finding["evidence"]).replace("\\\"", "'");
                object.get("namespace").unwrap_or(&object["name"]) == name
                    && finding["rule"] == *rule
                    && text.contains(part)
            };
            match unexpected.iter().position(is_expected) {
                Some(position) => drop(unexpected.remove(position)),
                None => missing.push(name),
            }
        }
        ensure!(
            missing.is_empty() && unexpected.is_empty(),
            "missing: {missing:?}, unexpected: {:#}",
            Value::from(unexpected)
        );
        Ok(())
    });
    println!("{}", String::from_utf8_lossy(&doctor(cluster, &[])?.stdout));
    result
}

fn containers() -> Vec<Case> {
    let app = |container: &str| vec![deployment(container, "")];
    let wrong_tag = with(deployment(&format!("image: '{REGISTRY}/library/nginx:typo'"), ""), "spec: {replicas: 3}");
    let init = format!("initContainers: [{}]", container("name: migrate, command: [sh, -c, 'echo no schema; exit 2']"));
    let hog = "command: [dd, if=/dev/zero, of=/dev/null, bs=200M], resources: {limits: {memory: 32Mi}}";
    let filler = "command: [sh, -c, 'head -c 3000000 /dev/zero >/big; sleep 999'],
        resources: {limits: {ephemeral-storage: 1Mi}}";
    let probe =
        |kind: &str, check: &str| app(&format!("{kind}Probe: {{{check}, periodSeconds: 2, failureThreshold: 2}}"));
    vec![
        ("tag", "image-pull", "does not exist in the registry", vec![wrong_tag, service(""), ingress("")]),
        ("registry", "image-pull", "cannot reach the registry", app("image: '10.77.0.9:1/web'")),
        ("image-name", "image-pull", "not a valid image name", app("image: 'Web::1'")),
        ("never", "image-pull", "imagePullPolicy is Never", app("image: mine, imagePullPolicy: Never")),
        (
            "crash",
            "crash-loop",
            "log: no database",
            app(r#"command: [sh, -c, 'printf "no database\033[2J\n"; exit 3']"#),
        ),
        ("exits", "crash-loop", "must keep running", app("command: ['true']")),
        ("init", "crash-loop", "init container 'migrate'", vec![deployment("", &init)]),
        ("leaky", "crash-loop", bundle::PLANTED, bundle::objects()),
        ("command", "container-start", "command is not in the image", app("command: [serve]")),
        ("root", "container-start", "it has runAsNonRoot", app("securityContext: {runAsNonRoot: true}")),
        ("hook", "container-start", "postStart", app("lifecycle: {postStart: {exec: {command: ['false']}}}")),
        ("oom", "oom-killed", "limit of 32Mi", app(hog)),
        ("readiness", "readiness-probe", "/nope", probe("readiness", "httpGet: {port: 3000, path: /nope}")),
        ("liveness", "liveness-probe", "liveness probe fails", probe("liveness", "tcpSocket: {port: 81}")),
        ("startup", "liveness-probe", "startup probe fails", probe("startup", "tcpSocket: {port: 81}")),
        ("evicted", "evicted", "ephemeral storage limit", vec![pod("web", filler, "")]),
    ]
}

fn dependencies() -> Vec<Case> {
    let with_claim = |spec: &str| vec![claim(spec), mounting("persistentVolumeClaim: {claimName: web}"), service("")];
    let placed = |pod: &str| vec![deployment("", pod)];
    let variable = deployment("env: [{name: A, valueFrom: {secretKeyRef: {name: web, key: pasword}}}]", "");
    let item = mounting("configMap: {name: web, items: [{key: b, path: b}]}");
    let host_port = with(deployment("ports: [{containerPort: 3000, hostPort: 3001}]", ""), "spec: {replicas: 2}");
    vec![
        ("config", "config-missing", "ConfigMap 'web'", vec![deployment("envFrom: [{configMapRef: {name: web}}]", "")]),
        ("secret", "config-missing", "Secret 'web'", vec![mounting("secret: {secretName: web}")]),
        (
            "key",
            "config-key-missing",
            "Its keys: password",
            vec![object("v1/Secret", "stringData: {password: x}"), variable],
        ),
        ("item", "config-key-missing", "no key 'b'", vec![object("v1/ConfigMap", "data: {a: x}"), item]),
        ("host-path", "pod-setup", "/no/such", vec![mounting("hostPath: {path: /no/such, type: Directory}")]),
        ("no-claim", "claim-missing", "'web'", vec![mounting("persistentVolumeClaim: {claimName: web}")]),
        ("class", "storage-class-missing", "'fast'", with_claim("storageClassName: fast")),
        ("no-volume", "claim-unbound", "no PersistentVolume matches", with_claim("storageClassName: ''")),
        ("shared", "claim-single-node", "ReadWriteMany", with_claim("accessModes: [ReadWriteMany]")),
        ("cpu", "unschedulable", "enough free cpu", vec![deployment("resources: {requests: {cpu: '9999'}}", "")]),
        ("node-selector", "unschedulable", "disk=ssd", placed("nodeSelector: {disk: ssd}")),
        ("host-port", "unschedulable", "hostPort", vec![host_port]),
        ("scheduler", "unschedulable", "'mine'", placed("schedulerName: mine")),
    ]
}

fn controllers() -> Vec<Case> {
    let quota = |hard: &str| object("v1/ResourceQuota", &format!("spec: {{hard: {{{hard}}}}}"));
    let restricted = object("v1/Namespace", "metadata: {labels: {pod-security.kubernetes.io/enforce: restricted}}");
    let slow = deployment("readinessProbe: {tcpSocket: {port: 3000}, initialDelaySeconds: 9999}", "");
    let held = "metadata: {finalizers: [example.com/hold]}";
    vec![
        ("quota", "quota-exceeded", "is exceeded", vec![quota("pods: '0'"), web(), service("")]),
        ("requests", "quota-exceeded", "requires requests", vec![quota("cpu: '1'"), job("", "")]),
        (
            "account",
            "service-account-missing",
            "'robot'",
            vec![workload("StatefulSet", "", "serviceAccountName: robot")],
        ),
        ("security", "pod-rejected", "Pod Security", vec![restricted, workload("DaemonSet", "", "")]),
        ("priority", "pod-rejected", "their PriorityClass", vec![deployment("", "priorityClassName: high")]),
        (
            "job",
            "job-failed",
            "log: bad row",
            vec![job("command: [sh, -c, 'echo bad row; exit 4']", "backoffLimit: 0")],
        ),
        ("deadline", "job-failed", "activeDeadlineSeconds", vec![job("", "activeDeadlineSeconds: 1")]),
        (
            "rollout",
            "rollout-stuck",
            "ProgressDeadlineExceeded",
            vec![with(slow, "spec: {progressDeadlineSeconds: 2}")],
        ),
        ("metrics", "autoscaler", "no cpu request", vec![web(), autoscaler()]),
        ("scale-target", "autoscaler", "does not exist", vec![autoscaler()]),
        ("finalizer", "finalizer-stuck", "example.com/hold", vec![object("v1/ConfigMap", held)]),
        ("terminating", "finalizer-stuck", "example.com/hold", vec![object("example.com/v1/Widget", held)]),
    ]
}

fn networking() -> Vec<Case> {
    let exposed = |spec: &str| vec![web(), service(spec)];
    let idle = |more: &[Value]| [&[with(web(), "spec: {replicas: 0}"), service("")], more].concat();
    let guarded = |spec: &str, more: &[Value]| [&[web(), service(""), policy("web", spec)], more].concat();
    let loopback = deployment("command: [httpd, -f, -p, '127.0.0.1:3000']", "");
    let mut taken_host = ingress("");
    taken_host["spec"]["rules"][0]["host"] = "ok-shop.test".into();
    let tls = || ingress("tls: [{secretName: web}]");
    let annotation = "metadata: {annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: office}}";
    let client = pod("client", "env: [{name: URL, value: 'http://web/'}]", "");
    vec![
        ("selector", "service-selector", "app=wbe", vec![web(), service("selector: {app: wbe}"), ingress("")]),
        ("port", "target-port", "do not listen on 8080", exposed("ports: [{port: 80, targetPort: 8080}]")),
        ("port-name", "target-port", "named 'http'", exposed("ports: [{port: 80, targetPort: http}]")),
        ("loopback", "target-port", "only at 127.0.0.1", vec![loopback, service("")]),
        (
            "balancer",
            "load-balancer-pending",
            "ok-undeclared/web",
            exposed("type: LoadBalancer, ports: [{port: 3000}]"),
        ),
        ("traefik", "ingress-class-missing", "'traefik'", idle(&[ingress("ingressClassName: traefik")])),
        ("host", "host-conflict", "belongs to the namespace ok-shop", idle(&[taken_host])),
        ("backend", "backend-missing", "'web' does not exist", vec![ingress("")]),
        (
            "backend-port",
            "backend-missing",
            "no port 80",
            vec![object("v1/Service", "spec: {ports: [{port: 81}]}"), ingress("")],
        ),
        ("tls", "tls-secret-missing", "'web'", idle(&[tls()])),
        ("expired", "certificate", "expired", idle(&[tls_secret(2020), tls()])),
        ("annotation", "ingress-annotation", "whitelist-source-range", idle(&[with(ingress(""), annotation)])),
        ("gateway-class", "gateway-not-accepted", "'istio'", idle(&[gateway("istio"), route("")])),
        ("route", "gateway-not-accepted", "NotAllowedByListeners", idle(&[route("namespace: ok-shop")])),
        ("deny", "network-policy", "blocks all pods", guarded("", &[])),
        ("policy-port", "network-policy", "allows port 3000", guarded("ingress: [{ports: [{port: 80}]}]", &[])),
        ("egress", "network-policy", "no egress rule", guarded("policyTypes: [Egress]", &[client])),
        (
            "proxy",
            "ingress-blocked",
            "blocks the ingress",
            guarded("ingress: [{from: [{podSelector: {}}]}]", &[ingress("")]),
        ),
    ]
}

fn cluster_wide() -> Vec<Case> {
    let webhook = "metadata: {name: webhook},
        webhooks: [{name: check.example.com, sideEffects: None, admissionReviewVersions: [v1],
          clientConfig: {service: {namespace: webhook, name: gone}},
          namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: webhook}},
          rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}]";
    let remote = webhook.replace("service: {namespace: webhook, name: gone}", "url: 'https://10.77.0.9:1'");
    let remote = remote.replace("name: webhook", "name: remote").replace("check.", "remote.");
    let [webhook, remote] =
        [webhook, &remote].map(|it| object("admissionregistration.k8s.io/v1/ValidatingWebhookConfiguration", it));
    vec![
        ("remote", "webhook-unavailable", "10.77.0.9:1", vec![remote]),
        ("webhook", "webhook-unavailable", "webhook/gone does not exist", vec![webhook, web()]),
        ("v1.gone.test", "api-service-unavailable", "default/gone does not exist", vec![]),
        ("down", "node-down", "is down", vec![]),
        ("full", "node-pressure", "low on memory", vec![]),
        ("full", "ingress-port-taken", "port 80", vec![]),
    ]
}
