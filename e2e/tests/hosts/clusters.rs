//! Several clusters on one kernel are isolated, and a conflicting one is rejected before it changes anything.

use std::{
    fs,
    path::PathBuf,
    process::{Child, Output},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    cluster::condition,
    host::{Host, binary, sh},
    traffic::Traffic,
    wait::{seconds, wait},
};
use serde_json::Value;

const WEB_APP: &str = include_str!("../../manifests/web-app.yaml");

fn string_at<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn restarts(pods: &[Value]) -> i64 {
    pods.iter().filter_map(|pod| pod["status"]["containerStatuses"][0]["restartCount"].as_i64()).sum()
}

/// Both clusters have three nodes with the same names.
#[test]
fn clusters_on_one_kernel_are_isolated() -> Result<()> {
    let nodes = ["a", "b", "c"];
    let left = Cluster::start("left", &nodes)?;
    let mut right = left.start_second("right", &nodes)?;
    let mut traffic = Vec::new();
    let mut pods = Vec::new();
    for cluster in [&left, &right] {
        cluster.apply(&WEB_APP.replacen("replicas: 2", "replicas: 3", 1))?;
        pods.push(cluster.pods_ready("app=web-app", 3, seconds(90))?);
        let service = cluster.get("service web-app-service")?;
        let url = format!("http://{}/", string_at(&service[0], "/spec/clusterIP"));
        cluster.wait("response from the service", seconds(20), || cluster.workers[0].host.curl(&url).map(Some))?;
        traffic.push(Traffic::start(&cluster.workers[0].host, url));
    }
    // Neither an agent restart nor the teardown of one cluster affects the other.
    right.stop_agent(1)?;
    right.start_agent(1)?;
    right.wait_nodes_ready()?;
    let (sent, failed) = traffic.remove(1).finish()?;
    ensure!(failed == 0 && sent > 0, "{failed} of {sent} requests failed during an agent restart");
    drop(right);
    let (sent, failed) = traffic.remove(0).finish()?;
    ensure!(failed == 0 && sent > 0, "{failed} of {sent} requests failed while the other cluster was torn down");
    let after = left.pods_ready("app=web-app", 3, seconds(5))?;
    let uids = |pods: &[Value]| pods.iter().map(|pod| string_at(pod, "/metadata/uid").to_owned()).collect::<Vec<_>>();
    ensure!(uids(&after) == uids(&pods[0]) && restarts(&after) == 0, "{after:?}");
    Ok(())
}

/// A `minik8s dev` process on a host that may run others too.
struct Dev {
    child: Option<Child>,
    host: Host,
    data: PathBuf,
}

impl Dev {
    fn start(cluster: &Cluster, host: &Host, name: &str, flags: &[&str]) -> Result<Dev> {
        let data = cluster.path(name);
        let log = fs::File::create(cluster.path(&format!("{name}.log")))?;
        let mut command = Dev::command(cluster, host, name)?;
        let child = command.args(flags).stdout(log.try_clone()?).stderr(log).spawn().context("start dev")?;
        Ok(Dev { child: Some(child), host: host.clone(), data })
    }

    fn command(cluster: &Cluster, host: &Host, name: &str) -> Result<std::process::Command> {
        let mut command = host.command(binary()?.to_str().context("a path in UTF-8")?);
        command.arg("dev").arg("--data-dir").arg(cluster.path(name));
        command.arg("--run-dir").arg(cluster.path(&format!("{name}-run")));
        command.env("MINIK8S_IMAGE_CACHE_DIR", cluster.path(&format!("{name}-cache")));
        command.arg("--registries").arg(cluster.path("registries.yaml")).args(["--node-name", "one"]);
        Ok(command)
    }

    fn kubectl(&self, args: &[&str]) -> Result<String> {
        let mut command = self.host.command("kubectl");
        command.arg("--kubeconfig").arg(self.data.join("kubeconfig.yaml")).args(args);
        e2e::host::stdout_of(command.env("HOME", &self.data).output()?, &format!("kubectl {}", args.join(" ")))
    }

    /// Deploys the web app and returns the URL of its Service.
    fn run_web_app(&self, cluster: &Cluster) -> Result<String> {
        wait("Ready node that shows its role", seconds(60), || {
            let nodes = self.kubectl(&["get", "nodes"])?;
            Ok((nodes.contains(" Ready") && nodes.contains(" control-plane ")).then_some(()))
        })?;
        let manifest = cluster.path("web-app.yaml");
        fs::write(&manifest, WEB_APP)?;
        self.kubectl(&["apply", "-f", &manifest.display().to_string()])?;
        self.kubectl(&["wait", "--for=condition=Ready", "pod", "-l", "app=web-app", "--timeout=90s"])?;
        let ip = self.kubectl(&["get", "service", "web-app-service", "-o", "jsonpath={.spec.clusterIP}"])?;
        let url = format!("http://{ip}/");
        wait("response from the service", seconds(20), || self.host.curl(&url).map(Some))?;
        Ok(url)
    }

    fn pods(&self) -> Result<Vec<Value>> {
        let list: Value = serde_json::from_str(&self.kubectl(&["get", "pods", "-o", "json"])?)?;
        Ok(list["items"].as_array().cloned().unwrap_or_default())
    }

    /// Stops the cluster and its pods with SIGTERM.
    fn stop(&mut self) -> Result<()> {
        let mut child = self.child.take().context("the dev cluster is not running")?;
        sh(&format!("kill -TERM {}", child.id()))?;
        let status = wait("exit after SIGTERM", seconds(60), || Ok(child.try_wait()?))?;
        ensure!(status.success(), "{status}");
        Ok(())
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // A clean stop removes the pods. Leftovers of a failed test would disturb the next one.
        if self.child.is_some()
            && let Err(error) = self.stop()
        {
            eprintln!("failed to stop a dev cluster: {error:#}");
        }
    }
}

/// Captures all host state that a cluster may change outside its own directories.
fn host_state(cluster: &Cluster, host: &Host, node_name: &str) -> Result<Vec<String>> {
    // Cgroups are kernel-wide, so list only those of this test's node name.
    let cgroups = format!("find /sys/fs/cgroup -type d | grep /minik8s/{node_name}- | sort");
    let commands = [
        "nft -s list ruleset",
        "ip -4 -o addr",
        "ip -o link",
        "ip -4 route show table all",
        "cat /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv4/conf/all/send_redirects",
        &cgroups,
    ];
    // Each node records the host resources that it uses in a file in `/run/minik8s-claims`. List only this test's
    // files, because other clusters on this kernel come and go.
    let claims = format!("grep -ls -- {} /run/minik8s-claims/*.json || true", cluster.dir.path().display());
    commands.into_iter().chain([&*claims]).map(|command| host.sh(command)).collect()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn dev_clusters_share_one_host() -> Result<()> {
    let mut cluster = Cluster::start("devs", &[])?;
    let host = cluster.network.host("devs", "h", "10.77.0.50")?;
    let before = host_state(&cluster, &host, "one")?;
    let mut first = Dev::start(&cluster, &host, "first", &[])?;
    let url = first.run_web_app(&cluster)?;
    let traffic = Traffic::start(&host, url);
    // The second cluster needs only `--name`.
    let mut second = Dev::start(&cluster, &host, "second", &["--name", "b"])?;
    second.run_web_app(&cluster)?;
    let context = second.kubectl(&["config", "current-context"])?;
    ensure!(context.starts_with("minik8s-b-"), "{context}");
    let kubelet_port =
        second.kubectl(&["get", "node", "one", "-o", "jsonpath={.status.daemonEndpoints.kubeletEndpoint.Port}"])?;
    ensure!(kubelet_port == "10251", "{kubelet_port}");
    let logs = second.kubectl(&["logs", "deployment/web-app", "--tail=1"]);
    ensure!(logs.is_ok(), "the server cannot reach its node: {logs:?}");

    // A third cluster with the first one's CIDRs fails with one line and changes nothing.
    let state_with_both = host_state(&cluster, &host, "one")?;
    let mut third = Dev::command(&cluster, &host, "third")?;
    let refused = third.args(["--bind", "0.0.0.0:7443", "--kubelet-port", "10999"]).output()?;
    let line = stderr(&refused);
    ensure!(refused.status.code() == Some(1) && line.lines().count() == 1, "{:?}: {line}", refused.status);
    ensure!(line.contains("10.244.0.0/16") && line.contains("--name") && line.contains("first"), "{line}");
    ensure!(host_state(&cluster, &host, "one")? == state_with_both, "the rejected cluster changed the host");
    // So does one with the same directories.
    let duplicate = Dev::command(&cluster, &host, "first")?.args(["--bind", "0.0.0.0:7443"]).output()?;
    ensure!(duplicate.status.code() == Some(1) && stderr(&duplicate).lines().count() == 1, "{}", stderr(&duplicate));

    second.stop()?;
    let (sent, failed) = traffic.finish()?;
    ensure!(failed == 0 && sent > 0, "{failed} of {sent} requests failed while the other cluster stopped");
    let pods = first.pods()?;
    ensure!(restarts(&pods) == 0 && pods.iter().all(|pod| condition(pod, "Ready") == "True"), "{pods:?}");
    // The named cluster reuses its addresses, and survives the first cluster's stop.
    let mut second = Dev::start(&cluster, &host, "second", &["--name", "b"])?;
    let url = second.run_web_app(&cluster)?;
    first.stop()?;
    host.curl(&url)?;
    second.stop()?;
    let after = host_state(&cluster, &host, "one")?;
    ensure!(after == before, "host state was left behind: {after:?}");
    Ok(())
}

/// Missing node requirements are reported before anything is changed.
#[test]
fn preflight_fails_before_any_change() -> Result<()> {
    let mut cluster = Cluster::start("needs", &[])?;
    let host = cluster.network.host("needs", "h", "10.77.0.50")?;
    let before = host_state(&cluster, &host, "needs")?;
    let data = cluster.path("none");
    let binary = binary()?;
    let run = |prefix: &str, args: &str| {
        let flags = format!("--node-name needs --data-dir {d} --run-dir {d}-run", d = data.display());
        let line = format!("{prefix} {} {args} {flags}", binary.display());
        host.command("sh").args(["-c", &line]).output()
    };
    let agent = &*format!(
        "agent --join https://10.77.0.1:6443 --token {}",
        std::fs::read_to_string(cluster.path("m/token"))?.trim()
    );
    let as_nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups";
    let without_nft = r#"exec unshare --mount sh -c 'mount -t tmpfs none /usr/sbin; exec "$0" "$@"'"#;
    for (prefix, args, part) in [
        (as_nobody, agent, "root: "),
        (without_nft, agent, "apt install nftables"),
        (without_nft, "dev", "apt install nftables"),
    ] {
        let refused = run(prefix, args)?;
        let line = stderr(&refused);
        let is_expected = refused.status.code() == Some(1) && line.lines().count() == 1 && line.contains(part);
        ensure!(is_expected && refused.stdout.is_empty(), "{prefix} {args}: {:?}: {line}", refused.status);
        ensure!(!data.exists(), "{prefix} {args} made a directory");
    }
    ensure!(host_state(&cluster, &host, "needs")? == before, "the host state changed");
    let check_output = host.sh(&format!("{} check", binary.display()))?;
    ensure!(
        check_output.lines().count() >= 8 && check_output.lines().any(|line| line == "ok        nftables"),
        "{check_output}"
    );
    let failed_check =
        host.command("sh").args(["-c", &format!("{without_nft} {} check", binary.display())]).output()?;
    let listed = String::from_utf8_lossy(&failed_check.stdout).into_owned();
    ensure!(failed_check.status.code() == Some(1) && listed.contains("missing   nft: "), "{listed}");
    Ok(())
}
