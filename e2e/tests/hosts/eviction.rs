//! A node survives pods that take too much memory, and makes room for critical pods.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, cluster::condition, wait::seconds};
use serde_json::{Value, json};

/// The memory limit of all pods together. All other memory is reserved, so the test does not depend on what else runs
/// on the machine.
const CEILING_MIB: u64 = 300;

fn pod(name: &str, command: &str, resources: Value) -> Value {
    let mounts = json!([{"name": "ram", "mountPath": "/ram"}]);
    let container = json!({"name": "c", "image": "busybox", "command": ["sh", "-c", command], "resources": resources,
        "volumeMounts": mounts});
    let spec = json!({"nodeName": "a", "restartPolicy": "Never", "containers": [container],
        "volumes": [{"name": "ram", "emptyDir": {"medium": "Memory"}}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
}

/// Creates a BestEffort pod, and waits until it has failed.
fn run_to_failure(cluster: &Cluster, name: &str, command: &str, tolerates_pressure: bool) -> Result<Value> {
    let mut pod = pod(name, command, json!({}));
    if tolerates_pressure {
        pod["spec"]["tolerations"] = json!([{"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}]);
    }
    cluster.create(&[pod])?;
    cluster.wait(&format!("failure of pod {name}"), seconds(60), || {
        Ok(cluster.get(&format!("pod {name}"))?.pop().filter(|pod| pod["status"]["phase"] == "Failed"))
    })
}

#[test]
fn memory_pressure_evicts_the_greedy_pod_and_spares_the_guaranteed_one() -> Result<()> {
    let meminfo = fs::read_to_string("/proc/meminfo")?;
    let kib = |name: &str| -> Option<u64> {
        meminfo.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
    };
    let reserved = kib("MemTotal:").context("MemTotal")? - kib("Hugetlb:").unwrap_or(0) - CEILING_MIB * 1024;
    let worker = format!(
        "a --system-reserved=memory={reserved}Ki --kube-reserved=memory=0 --eviction-hard=memory.available<160Mi \
         --max-pods=7 --node-external-ip=198.51.100.1"
    );
    let cluster = Cluster::start("evict", &[&worker])?;
    let status = cluster.get("node a")?.remove(0)["status"].take();
    ensure!(status["allocatable"]["memory"] == "140Mi" && status["allocatable"]["pods"] == "7", "{status}");
    ensure!(status["addresses"][1] == json!({"type": "ExternalIP", "address": "198.51.100.1"}), "{status}");
    let limits = json!({"limits": {"cpu": "100m", "memory": "32Mi"}});
    cluster.create(&[pod("guaranteed", "exec sleep 3600", limits)])?;
    cluster.pods_ready("app=guaranteed", 1, seconds(60))?;

    let slow = run_to_failure(&cluster, "slow", "head -c 170m /dev/zero >/ram/file; exec sleep 3600", false)?;
    let message = slow["status"]["message"].as_str().unwrap_or_default();
    ensure!(slow["status"]["reason"] == "Evicted" && condition(&slow, "DisruptionTarget") == "True", "{slow}");
    ensure!(message.starts_with("The node was low on resource: memory. Threshold quantity: 160Mi"), "{message}");
    cluster.wait("MemoryPressure and its events", seconds(30), || {
        let events = cluster.kubectl(&["get", "events", "-o", "jsonpath={.items[*].reason}"])?;
        let has_events = ["NodeHasInsufficientMemory", "EvictionThresholdMet"].iter().all(|it| events.contains(it));
        Ok((has_events && condition(&cluster.get("node a")?[0], "MemoryPressure") == "True").then_some(()))
    })?;
    let late = run_to_failure(&cluster, "late", "true", false)?;
    ensure!(late["status"]["message"] == "Pod was rejected: The node had condition: [MemoryPressure]. ", "{late}");

    // It passes the ceiling at once, so the kernel usually kills it before the next check.
    let fast = run_to_failure(&cluster, "fast", "exec dd if=/dev/zero of=/dev/null bs=400M count=1", true)?;
    ensure!(fast["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"] == 137, "{fast}");
    cluster.pods_ready("app=guaranteed", 1, seconds(5)).map(drop)
}

#[test]
fn critical_pod_preempts_on_a_full_node() -> Result<()> {
    let cluster = Cluster::start("preempt", &["a --max-pods=1"])?;
    let mut victim = pod("victim", "trap 'exit 7' TERM; touch /ram/ready; sleep 3600 & wait", json!({}));
    victim["spec"]["containers"][0]["readinessProbe"] = json!({"exec": {"command": ["cat", "/ram/ready"]}});
    cluster.create(&[victim])?;
    cluster.pods_ready("app=victim", 1, seconds(60))?;
    let ordinary = run_to_failure(&cluster, "ordinary", "true", false)?;
    ensure!(ordinary["status"]["reason"] == "OutOfpods", "{ordinary}");

    let mut critical = pod("critical", "exec sleep 3600", json!({}));
    critical["spec"]["priorityClassName"] = json!("system-node-critical");
    critical["spec"]["securityContext"] = json!({"runAsUser": 70, "runAsGroup": 80, "supplementalGroups": [90]});
    cluster.create(&[critical])?;
    let critical = cluster.pods_ready("app=critical", 1, seconds(60))?.remove(0);
    let user = &critical["status"]["containerStatuses"][0]["user"]["linux"];
    ensure!(*user == json!({"uid": 70, "gid": 80, "supplementalGroups": [80, 90]}), "{user}");
    let victim = cluster.wait("the preemption", seconds(30), || {
        Ok(cluster.get("pod victim")?.pop().filter(|pod| pod["status"]["reason"] == "Preempting"))
    })?;
    let exit_code = &victim["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"];
    ensure!(*exit_code == 7 && condition(&victim, "DisruptionTarget") == "True", "{victim}");
    Ok(())
}
