//! Everyday kubectl commands.

use std::{
    io,
    io::{BufRead, BufReader},
    process::{Command, Output, Stdio},
    sync::mpsc,
    thread,
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    cluster::condition,
    host::Running,
    wait::{seconds, wait},
};

const DEPLOYMENT: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: site, labels: {app: site}}
spec:
  replicas: 2
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      containers:
        - {name: web, image: 'nginx:latest', ports: [{containerPort: 80}]}
";

#[test]
fn everyday_kubectl_commands_work() -> Result<()> {
    let cluster = Cluster::start("ctl", &["a", "b"])?;
    apply_twice(&cluster)?;
    rollout(&cluster)?;
    scale_and_watch(&cluster)?;
    let slow_read = start_slow_read(&cluster)?;
    logs_and_exec(&cluster)?;
    debug_container(&cluster)?;
    port_forward_and_proxy(&cluster)?;
    unreachable_webhooks(&cluster)?;
    finish_slow_read(slow_read)?;
    in_cluster_access(&cluster)?;
    reach_behind_firewalls(&cluster)?;
    describe_and_delete(&cluster)?;
    apply_unknown_kind(&cluster)?;
    custom_resources(&cluster)?;
    create_by_command(&cluster)
}

fn apply_twice(cluster: &Cluster) -> Result<()> {
    ensure!(cluster.apply(DEPLOYMENT)?.contains("created"));
    ensure!(cluster.apply(DEPLOYMENT)?.contains("unchanged"));
    let changed = DEPLOYMENT.replace("replicas: 2", "replicas: 3");
    ensure!(cluster.apply(&changed)?.contains("configured"));
    cluster.pods_ready("app=site", 3, seconds(60)).map(drop)
}

fn rollout(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["set", "image", "deployment/site", "web=nginx:2"])?;
    let status = cluster.kubectl(&["rollout", "status", "deployment/site", "--timeout=60s"])?;
    ensure!(status.contains("successfully rolled out"), "{status}");
    let ip = |pods: &[serde_json::Value]| pods[0]["status"]["podIP"].as_str().unwrap_or_default().to_owned();
    let response = |ip: &str| cluster.workers[0].host.curl(&format!("http://{ip}/"));
    let pods = cluster.pods_ready("app=site", 3, seconds(60))?;
    ensure!(response(&ip(&pods))?.contains("version-two-saw"));
    let history = cluster.kubectl(&["rollout", "history", "deployment/site"])?;
    ensure!(history.lines().any(|l| l.starts_with('2')), "{history}");
    cluster.kubectl(&["rollout", "undo", "deployment/site"])?;
    cluster.kubectl(&["rollout", "status", "deployment/site", "--timeout=60s"])?;
    let pods = cluster.pods_ready("app=site", 3, seconds(60))?;
    ensure!(!response(&ip(&pods))?.contains("version-two"));
    Ok(())
}

/// A kubectl process whose output is read line by line.
struct Lines {
    _child: Running,
    lines: mpsc::Receiver<String>,
    seen: Vec<String>,
}

impl Lines {
    fn start(cluster: &Cluster, args: &[&str]) -> Result<Lines> {
        Lines::spawn(cluster.kubectl_command().args(args))
    }

    fn spawn(command: &mut Command) -> Result<Lines> {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let out = BufReader::new(child.stdout.take().context("kubectl's output")?);
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Ok(Lines { _child: Running(child), lines, seen: Vec::new() })
    }

    /// Waits until `found` accepts the lines read so far.
    fn until(&mut self, description: &str, found: impl Fn(&[String]) -> bool) -> Result<()> {
        wait(description, seconds(30), || {
            self.seen.extend(self.lines.try_iter());
            ensure!(found(&self.seen), "{:?}", self.seen);
            Ok(Some(()))
        })
    }
}

fn scale_and_watch(cluster: &Cluster) -> Result<()> {
    let mut watch = Lines::start(cluster, &["get", "pods", "-l", "app=site", "-w"])?;
    watch.until("first table", |lines| lines.iter().filter(|l| l.contains("1/1")).count() >= 3)?;
    cluster.kubectl(&["scale", "deployment/site", "--replicas=4"])?;
    watch.until("fourth pod", |lines| {
        let running: std::collections::BTreeSet<_> =
            lines.iter().filter(|l| l.contains("1/1")).filter_map(|l| l.split_whitespace().next()).collect();
        running.len() >= 4
    })?;
    cluster.kubectl(&["scale", "deployment/site", "--replicas=1"])?;
    watch.until("terminating pods", |lines| lines.iter().filter(|l| l.contains("Terminating")).count() >= 3)?;
    cluster.pods_ready("app=site", 1, seconds(60)).map(drop)
}

/// More than a pipe's buffer, but small enough that the command can exit with its output still in transit.
const SLOW_READ_BYTES: usize = 3_000_000;
/// kubectl itself gives up if it has read no pong for a minute.
const SLOW_READ_DELAY: Duration = seconds(30);

/// Starts an exec whose output is read only much later, as behind `less` or a slow link.
fn start_slow_read(cluster: &Cluster) -> Result<JoinHandle<io::Result<Output>>> {
    let size = SLOW_READ_BYTES.to_string();
    let mut command = cluster.kubectl_command();
    command.args(["exec", "deployment/site", "--", "head", "-c", &size, "/dev/zero"]);
    let kubectl = command.stdout(Stdio::piped()).spawn().context("start kubectl")?;
    Ok(thread::spawn(|| {
        thread::park_timeout(SLOW_READ_DELAY);
        kubectl.wait_with_output()
    }))
}

fn finish_slow_read(slow_read: JoinHandle<io::Result<Output>>) -> Result<()> {
    let read = slow_read.join().expect("the reader does not panic")?;
    ensure!(
        read.status.success() && read.stdout.len() == SLOW_READ_BYTES,
        "{}, {} bytes",
        read.status,
        read.stdout.len()
    );
    Ok(())
}

fn logs_and_exec(cluster: &Cluster) -> Result<()> {
    let run_args = ["run", "talker", "--image=busybox:latest", "--restart=Never", "--", "sh", "-c"];
    let script = "for i in 1 2 3 4 5 6; do echo line $i; sleep 1; done";
    cluster.kubectl(&[&run_args[..], &[script]].concat())?;
    cluster.wait("running talker", seconds(30), || {
        let pods = cluster.get("pods talker")?;
        Ok((pods[0]["status"]["phase"] != "Pending").then_some(()))
    })?;
    let mut follow = Lines::start(cluster, &["logs", "-f", "talker"])?;
    follow.until("the last line", |lines| lines.iter().any(|l| l == "line 6"))?;
    ensure!(follow.seen.first().is_some_and(|l| l == "line 1"), "{:?}", follow.seen);
    cluster.wait("completed talker", seconds(30), || {
        Ok(cluster.kubectl(&["get", "pod", "talker"])?.contains("Completed").then_some(()))
    })?;
    ensure!(cluster.kubectl(&["logs", "talker", "--tail=2"])? == "line 5\nline 6\n");

    let pod = cluster.kubectl(&["get", "pods", "-l", "app=site", "-o", "name"])?;
    let pod = pod.trim();
    // `exec -it` needs a local terminal, which `script` provides.
    let line = format!(
        "stty rows 33 cols 77; kubectl --kubeconfig {} exec -it {pod} -- timeout 10 sh -c 'tty; until stty size | grep 77; do :; done; exit 3'",
        cluster.kubeconfig().display()
    );
    let out = cluster.client_host.command("script").args(["-qec", &line, "/dev/null"]).output()?;
    let output = String::from_utf8_lossy(&out.stdout);
    ensure!(
        output.contains("/dev/pts/") && output.contains("33 77") && out.status.code() == Some(3),
        "{:?}: {output}",
        out.status
    );
    // kubectl used SPDY until 1.29, and newer versions still support it.
    for websockets in ["true", "false"] {
        let exec = |args: &[&str]| {
            let mut command = cluster.kubectl_command();
            command.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", websockets).args(["exec", "-i", pod, "--"]).args(args);
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
            command.spawn().context("start kubectl")
        };
        let mut cat = exec(&["cat"])?;
        std::io::Write::write_all(&mut cat.stdin.take().context("input")?, b"through and back\n")?;
        ensure!(cat.wait_with_output()?.stdout == b"through and back\n", "WebSockets: {websockets}");
        let counted = exec(&["sh", "-c", "echo $#", "sh", "", "a", ""])?.wait_with_output()?;
        ensure!(counted.stdout == b"3\n", "empty arguments were dropped: {counted:?}");
        let failed = exec(&["sh", "-c", "echo no >&2; exit 7"])?.wait_with_output()?;
        let message = String::from_utf8_lossy(&failed.stderr);
        ensure!(
            failed.status.code() == Some(7) && message.contains("exit code 7") && message.contains("no"),
            "{message}"
        );
    }
    Ok(())
}

/// Adds an ephemeral container like `kubectl debug --target`, which older versions implement differently.
fn debug_container(cluster: &Cluster) -> Result<()> {
    let mut pod = cluster.get("pods -l app=site")?.remove(0);
    let name = pod["metadata"]["name"].as_str().context("a name")?.to_owned();
    pod["spec"]["ephemeralContainers"] = serde_json::json!([{
        "name": "look", "image": "busybox:latest", "targetContainerName": "web", "command": ["ps", "-o", "args"],
    }]);
    let file = cluster.path("debug.json");
    std::fs::write(&file, pod.to_string())?;
    let subresource = format!("/api/v1/namespaces/default/pods/{name}/ephemeralcontainers");
    cluster.kubectl(&["replace", "--raw", &subresource, "-f", file.to_str().context("a path in UTF-8")?])?;
    let debugged = cluster.wait("finished ephemeral container", seconds(30), || {
        let pod = cluster.get(&format!("pods {name}"))?.remove(0);
        Ok((!pod["status"]["ephemeralContainerStatuses"][0]["state"]["terminated"].is_null()).then_some(pod))
    })?;
    ensure!(condition(&debugged, "Ready") == "True" && debugged["status"]["phase"] == "Running", "{debugged}");
    let processes = cluster.kubectl(&["logs", &name, "-c", "look"])?;
    ensure!(processes.contains("nginx"), "{processes}");
    Ok(())
}

/// Reaches a pod's port through the API server: port-forward over WebSocket and SPDY, and the proxy subresource.
fn port_forward_and_proxy(cluster: &Cluster) -> Result<()> {
    let pods = cluster.get("pods -l app=site")?;
    let pod = pods[0]["metadata"]["name"].as_str().context("a name")?;
    for websockets in ["true", "false"] {
        let mut command = cluster.kubectl_command();
        command.env("KUBECTL_PORT_FORWARD_WEBSOCKETS", websockets).args(["port-forward", pod, ":80"]);
        let mut forward = Lines::spawn(&mut command)?;
        forward.until("a port", |lines| lines.iter().any(|line| line.starts_with("Forwarding from 127.0.0.1")))?;
        let port = forward.seen[0].split([':', ' ']).nth(3).context("a port")?;
        // The port-forward must survive its first connection.
        for _ in 0..2 {
            let page = cluster.client_host.curl(&format!("http://127.0.0.1:{port}/"))?;
            ensure!(page.contains("saw"), "WebSockets: {websockets}: {page}");
        }
    }
    cluster.kubectl(&["expose", "deployment", "site", "--port=8080", "--target-port=80"])?;
    for target in [format!("pods/{pod}"), "services/site:8080".to_owned()] {
        let path = format!("/api/v1/namespaces/default/{target}/proxy/");
        let page = cluster.wait("a page", seconds(20), || Ok(cluster.kubectl(&["get", "--raw", &path]).ok()))?;
        ensure!(page.contains("saw"), "{target}: {page}");
    }
    let closed = cluster.kubectl(&["get", "--raw", &format!("/api/v1/namespaces/default/pods/{pod}:81/proxy/")]);
    ensure!(closed.as_ref().is_err_and(|error| format!("{error:#}").contains("ServiceUnavailable")), "{closed:?}");
    cluster.kubectl(&["delete", "service", "site"]).map(drop)
}

/// Nodes that the server cannot dial are still reachable. The firewall stays in place for the rest of the test.
fn reach_behind_firewalls(cluster: &Cluster) -> Result<()> {
    cluster.workers.iter().try_for_each(|worker| worker.host.block_kubelet_port())?;
    let slow_read = start_slow_read(cluster)?;
    ensure!(cluster.kubectl(&["logs", "talker", "--tail=1"])? == "line 6\n");
    port_forward_and_proxy(cluster)?;
    let top = cluster.kubectl(&["top", "nodes", "--no-headers"])?;
    ensure!(top.lines().count() == 2 && !top.contains("unknown"), "{top}");
    finish_slow_read(slow_read)
}

/// Calls a webhook whose pod does not listen, and one without endpoints. The error must name the webhook and the cause.
fn unreachable_webhooks(cluster: &Cluster) -> Result<()> {
    // No TLS handshake happens, so any valid CA bundle will do.
    let ca = "jsonpath={.clusters[0].cluster.certificate-authority-data}";
    let ca = cluster.kubectl(&["config", "view", "--raw", "-o", ca])?;
    for (app, cause) in
        [("site", "connect: connection refused"), ("no-such-app", "no endpoints available for service \"hook\"")]
    {
        cluster.apply(&format!(
            "
apiVersion: v1
kind: Service
metadata: {{name: hook}}
spec: {{selector: {{app: {app}}}, ports: [{{port: 443, targetPort: 9}}]}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {{name: hook}}
webhooks:
  - name: hook.example.org
    clientConfig: {{service: {{name: hook, namespace: default}}, caBundle: {ca}}}
    rules: [{{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [configmaps]}}]
    sideEffects: None
    admissionReviewVersions: [v1]
"
        ))?;
        let error = cluster.wait(cause, seconds(20), || {
            let refused = cluster.kubectl(&["create", "configmap", "asked"]).err().context("the create succeeded")?;
            let error = format!("{refused:#}");
            Ok(error.contains(cause).then_some(error))
        })?;
        ensure!(error.contains("failed calling webhook \"hook.example.org\": failed to call webhook: Post"), "{error}");
    }
    cluster.kubectl(&["delete", "validatingwebhookconfiguration/hook", "service/hook"]).map(drop)
}

/// A pod gets in-cluster credentials, with the permissions of its service account.
fn in_cluster_access(cluster: &Cluster) -> Result<()> {
    let pod = cluster.kubectl(&["get", "pods", "-l", "app=site", "-o", "name"])?;
    let pod = pod.lines().next().context("a pod")?;
    let read = |name: &str| {
        let path = format!("/var/run/secrets/kubernetes.io/serviceaccount/{name}");
        cluster.kubectl(&["exec", pod, "--", "cat", &path])
    };
    ensure!(read("namespace")? == "default");
    let ca = cluster.path("pods-ca.crt");
    std::fs::write(&ca, read("ca.crt")?)?;
    let server = cluster.kubectl(&["config", "view", "-o", "jsonpath={.clusters[0].cluster.server}"])?;
    let (ca, token) = (ca.display(), read("token")?);
    let pods = format!("{server}/api/v1/namespaces/default/pods");
    let list_pods =
        || cluster.client_host.sh(&format!("curl -s --cacert {ca} -H 'Authorization: Bearer {token}' {pods}"));
    let refused = list_pods()?;
    ensure!(refused.contains("system:serviceaccount:default:default\\\" cannot list resource"), "{refused}");
    cluster.kubectl(&["create", "rolebinding", "readers", "--clusterrole=view", "--serviceaccount=default:default"])?;
    cluster.wait("a list", seconds(20), || Ok(list_pods()?.contains("\"PodList\"").then_some(())))?;
    let can_i =
        |verb: &str| cluster.kubectl(&["auth", "can-i", verb, "pods", "--as=system:serviceaccount:default:default"]);
    ensure!(can_i("list")?.trim() == "yes" && can_i("delete").is_err());
    cluster.kubectl(&["delete", "rolebinding", "readers"]).map(drop)
}

fn describe_and_delete(cluster: &Cluster) -> Result<()> {
    let described = cluster.kubectl(&["describe", "pods", "-l", "app=site"])?;
    for part in ["Scheduled", "Pulled", "Started", "Container ID:", "minik8s://", "QoS Class:"] {
        ensure!(described.contains(part), "no {part} in {described}");
    }
    ensure!(cluster.kubectl(&["describe", "deployment", "site"])?.contains("NewReplicaSetAvailable"));
    ensure!(cluster.kubectl(&["describe", "node", "a"])?.contains("PodCIDR:"));
    // This cluster has no node with the label `disk=ssd`, so drop the manifest's nodeSelector.
    let shop =
        include_str!("../../manifests/replication-controller.yaml").replace("nodeSelector:\n        disk: ssd", "");
    cluster.apply(&shop)?;
    cluster.pods_ready("app=shop", 3, seconds(60))?;
    cluster.kubectl(&["delete", "rc", "shop", "--cascade=orphan"])?;
    cluster.kubectl(&["delete", "pods", "-l", "app=shop"])?;
    ensure!(cluster.get("pods -l app=shop")?.is_empty());
    let broken = DEPLOYMENT.replace("image:", "imagee:").replace("name: site", "name: broken");
    let response = cluster.apply(&broken).map_err(|e| e.to_string());
    // Older kubectl versions validate on the client, with their own wording.
    let names_unknown_field = |e: &String| e.contains("spec.template.spec.containers[0]") && e.contains("imagee");
    ensure!(response.as_ref().is_err_and(names_unknown_field), "{response:?}");
    let missing = DEPLOYMENT.replace(", image: 'nginx:latest'", "").replace("name: site", "name: broken");
    let response = cluster.apply(&missing).map_err(|e| e.to_string());
    ensure!(
        response.as_ref().is_err_and(|e| e.contains("spec.template.spec.containers[0].image: Required value")),
        "{response:?}"
    );
    Ok(())
}

const CRD: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {plural: widgets, kind: Widget, shortNames: [wd]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns: [{name: Size, type: integer, jsonPath: .spec.size}]
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              description: What the widget is to be.
              required: [color]
              properties:
                color: {type: string, enum: [red, blue], description: How it looks.}
                size: {type: integer, default: 3}
"#;

/// Creates a CRD and custom resources, then deletes it.
fn custom_resources(cluster: &Cluster) -> Result<()> {
    let widget =
        |spec: &str| format!("apiVersion: example.org/v1\nkind: Widget\nmetadata: {{name: a}}\nspec: {spec}\n");
    cluster.apply(CRD)?;
    cluster.kubectl(&["wait", "--for=condition=Established", "crd/widgets.example.org", "--timeout=30s"])?;
    ensure!(cluster.apply(&widget("{color: red}"))?.contains("created"));
    ensure!(cluster.apply(&widget("{color: red}"))?.contains("unchanged"));
    let output = cluster.kubectl(&["get", "wd"])?;
    ensure!(output.contains("SIZE") && output.lines().any(|line| line.split_whitespace().eq(["a", "3"])), "{output}");
    for (spec, message) in [("{color: green}", "spec.color"), ("{color: red, colour: red}", "colour")] {
        let refused = cluster.apply(&widget(spec)).map_err(|error| error.to_string());
        ensure!(refused.as_ref().is_err_and(|error| error.contains(message)), "{spec}: {refused:?}");
    }
    let explained = cluster.kubectl(&["explain", "widget.spec.color"])?;
    ensure!(explained.contains("How it looks."), "{explained}");
    cluster.kubectl(&["delete", "crd", "widgets.example.org", "--timeout=60s"])?;
    let get_result = cluster.kubectl(&["get", "widgets"]).map_err(|error| error.to_string());
    ensure!(
        get_result.as_ref().is_err_and(|error| error.contains("NotFound") || error.contains("resource type")),
        "{get_result:?}"
    );
    Ok(())
}

/// A document of an unknown kind does not block the documents after it.
fn apply_unknown_kind(cluster: &Cluster) -> Result<()> {
    let map = |name: &str| format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\n---\n");
    let widget = "apiVersion: example.org/v1\nkind: Widget\nmetadata: {name: a}\n---\n";
    let response = cluster.apply(&[&map("first"), widget, &map("second")].concat()).map_err(|e| e.to_string());
    let message = "no matches for kind \"Widget\"";
    ensure!(response.as_ref().is_err_and(|e| e.contains(message)), "{response:?}");
    cluster.kubectl(&["delete", "configmap", "first", "second"]).map(drop)
}

/// These commands send protobuf bodies.
fn create_by_command(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["create", "namespace", "team"])?;
    cluster.kubectl(&["-n", "team", "create", "configmap", "settings", "--from-literal=colour=green"])?;
    cluster.kubectl(&["-n", "team", "create", "secret", "generic", "key", "--from-literal=k=v"])?;
    cluster.kubectl(&["-n", "team", "create", "deployment", "web", "--image=nginx:latest", "--replicas=2"])?;
    cluster.kubectl(&["-n", "team", "expose", "deployment", "web", "--port=80"])?;
    cluster.kubectl(&["-n", "team", "wait", "--for=condition=Available", "deployment/web", "--timeout=60s"])?;
    cluster.kubectl(&["-n", "team", "annotate", "deployment", "web", "note=x"])?;
    let web = cluster.get("-n team deployment web")?;
    ensure!(condition(&web[0], "Available") == "True" && web[0]["metadata"]["annotations"]["note"] == "x", "{web:?}");
    ensure!(cluster.kubectl(&["explain", "pod.spec.containers.image"])?.contains("string"));
    ensure!(cluster.kubectl(&["api-resources"])?.contains("deployments"));
    // Older kubectl versions lack `auth whoami`.
    let identity = cluster.kubectl(&["auth", "whoami"]).unwrap_or_else(|error| error.to_string());
    ensure!(identity.contains("system:masters") || identity.contains("unknown command"), "{identity}");
    cluster.kubectl(&["delete", "namespace", "team", "--timeout=60s"])?;
    let get_result = cluster.kubectl(&["get", "namespace", "team"]).map_err(|e| e.to_string());
    ensure!(get_result.as_ref().is_err_and(|e| e.contains("NotFound")), "{get_result:?}");
    Ok(())
}
