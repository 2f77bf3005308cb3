//! In-place pod resize.

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, cluster::condition, wait::seconds};
use serde_json::{Value, json};

fn resources(millis: i64, memory: &str) -> Value {
    let amounts = json!({"cpu": format!("{millis}m"), "memory": memory});
    json!({"requests": amounts, "limits": amounts})
}

fn run(cluster: &Cluster, name: &str, resources: &Value) -> Result<()> {
    let container = json!({"name": "c", "image": "nginx:latest", "resources": resources});
    let pod =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}});
    cluster.apply(&pod.to_string())?;
    wait_for_pod(cluster, name, "a pod that runs", |_| true).map(drop)
}

/// Waits until a pod is Ready and satisfies `predicate`.
fn wait_for_pod(cluster: &Cluster, name: &str, description: &str, predicate: impl Fn(&Value) -> bool) -> Result<Value> {
    cluster.wait(description, seconds(60), || {
        let pod = cluster.get(&format!("pod {name}"))?.remove(0);
        Ok((condition(&pod, "Ready") == "True" && predicate(&pod)).then_some(pod))
    })
}

fn resize(cluster: &Cluster, resources: Value) -> Result<()> {
    let mut pod = cluster.get("pod grower")?.remove(0);
    pod["spec"]["containers"][0]["resources"] = resources;
    // Replace unconditionally, because the kubelet may update the pod's status concurrently.
    pod["metadata"]["resourceVersion"] = "".into();
    let file = cluster.path("resized.json");
    std::fs::write(&file, pod.to_string())?;
    let subresource = "/api/v1/namespaces/default/pods/grower/resize";
    cluster.kubectl(&["replace", "--raw", subresource, "-f", file.to_str().context("a path in UTF-8")?]).map(drop)
}

/// A resize that does not fit stays pending until it does, even across an agent restart.
#[test]
fn deferred_resize_completes_when_capacity_is_free() -> Result<()> {
    let mut cluster = Cluster::start("grow", &["a"])?;
    let node = cluster.get("node a")?.remove(0);
    let cpus: i64 = node["status"]["allocatable"]["cpu"].as_str().context("an amount")?.parse()?;
    run(&cluster, "grower", &resources(100, "64Mi"))?;
    // This leaves 600m for `grower`: a resize to 200m fits, and one to 800m does not.
    run(&cluster, "neighbour", &resources(cpus * 1000 - 600, "64Mi"))?;
    let has_cpu = |pod: &Value, millis: i64| {
        let container = &pod["status"]["containerStatuses"][0];
        container["resources"] == resources(millis, "96Mi") && container["restartCount"] == 0
    };
    let is_resize_pending = |pod: &Value| condition(pod, "PodResizePending") == "True";
    resize(&cluster, resources(200, "96Mi"))?;
    let before = wait_for_pod(&cluster, "grower", "a larger pod", |pod| has_cpu(pod, 200) && !is_resize_pending(pod))?;
    resize(&cluster, resources(800, "96Mi"))?;
    wait_for_pod(&cluster, "grower", "pending resize", |pod| has_cpu(pod, 200) && is_resize_pending(pod))?;

    cluster.kill_agent(0)?;
    cluster.start_agent(0)?;
    run(&cluster, "later", &json!({}))?;
    let pod = cluster.get("pod grower")?.remove(0);
    ensure!(has_cpu(&pod, 200) && is_resize_pending(&pod), "{pod}");
    cluster.kubectl(&["delete", "pod", "neighbour"])?;
    let after =
        wait_for_pod(&cluster, "grower", "completed resize", |pod| has_cpu(pod, 800) && !is_resize_pending(pod))?;
    let id = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
    ensure!(id(&before) == id(&after), "the container was restarted: {after}");
    Ok(())
}
