//! The kubelet API as clients reach it through the API server: attach, node logs, running pods and metrics.

use std::{fs, io::Write, process::Stdio};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::Value;

#[test]
fn attach_follows_stdin_once_and_node_reports_the_pods() -> Result<()> {
    let cluster = Cluster::start("kapi", &["a"])?;
    let run = |name: &str, flag: &str, stdin: Stdio| {
        let args = ["run", name, "-i", flag, "--image=busybox", "--restart=Never", "--", "sh", "-c", "cat; exit 7"];
        cluster.kubectl_command().args(args).stdin(stdin).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
    };
    let await_log = |name: &str| {
        cluster.wait("the input in the log", seconds(60), || {
            Ok(cluster.kubectl(&["logs", name]).ok().filter(|log| log == "input\n"))
        })
    };
    let get = |path: &str| cluster.kubectl(&["get", "--raw", &format!("/api/v1/nodes/a/proxy/{path}")]);

    // Without stdinOnce, the end of the input ends only the session.
    fs::write(cluster.path("input"), "input\n")?;
    let mut client = run("open", "--leave-stdin-open", fs::File::open(cluster.path("input"))?.into())?;
    ensure!(cluster.wait("kubectl to detach", seconds(60), || Ok(client.try_wait()?))?.success());
    await_log("open")?;

    // With stdinOnce, a client that vanishes closes the container's stdin.
    let mut client = run("once", "--leave-stdin-open=false", Stdio::piped())?;
    client.stdin.as_mut().context("kubectl's input")?.write_all(b"input\n")?;
    await_log("once")?;
    client.kill()?;
    client.wait()?;
    cluster.kubectl(&["wait", "pod/once", "--for=jsonpath={.status.phase}=Failed", "--timeout=60s"])?;

    let (metrics, labels) = (get("metrics")?, r#"{container_type="container",exit_code="7",reason="Error"}"#);
    ensure!(metrics.contains(&format!("kubelet_terminated_containers_total{labels} 1\n")), "{metrics}");
    for expected in [
        "kubelet_pod_start_duration_seconds_count 2\n",
        "kubelet_runtime_operations_total{operation_type=\"start_container\"} 2\n",
        "kubelet_running_containers{container_state=\"running\"} 1\n",
        "\nkubelet_certificate_manager_server_ttl_seconds ",
        "\nprocess_resident_memory_bytes ",
        "rest_client_requests_total{code=\"200\"",
    ] {
        ensure!(metrics.contains(expected), "{expected} is not in {metrics}");
    }
    ensure!(get("metrics/probes")?.contains("# TYPE prober_probe_total counter"));
    ensure!(get("metrics/slis")?.contains(r#"kubernetes_healthcheck{name="ping",type="healthz"} 1"#));
    cluster.wait("one running pod", seconds(60), || {
        let pods = get("runningpods/")?;
        Ok((pods.contains("\"open\"") && !pods.contains("\"once\"")).then_some(()))
    })?;
    ensure!(get("logs/")?.contains("href=\"containers/\""));
    let links = get("logs/containers/")?;
    let link = links.split('"').find(|name| name.starts_with("open_default_")).context(links.clone())?;
    ensure!(get(&format!("logs/containers/{link}"))?.ends_with("stdout F input\n"));

    let sample = cluster.wait("a usage sample", seconds(30), || {
        Ok(serde_json::from_str::<Value>(&get("stats/history")?)?["samples"].get(0).cloned())
    })?;
    ensure!(sample["time"].as_i64().is_some_and(|time| time % 30 == 0), "{sample}");
    ensure!(sample["cpuMillicores"].is_u64() && sample["memoryBytes"].as_u64() > Some(0), "{sample}");
    for reason in ["Starting", "NodeHasSufficientMemory", "NodeAllocatableEnforced", "RegisteredNode", "NodeReady"] {
        cluster.wait_for_events("a", reason)?;
    }
    Ok(())
}
