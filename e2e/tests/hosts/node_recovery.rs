//! Nodes and pods after a restore, a reboot without a server, or the deletion of their Node.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    cluster::condition,
    host::{binary, sh},
    wait::seconds,
};
use serde_json::{Value, json};

const IDLE: &str = "exec sleep 9999";

/// A pod on the node `a` that runs a shell script, with the label `test=recovery`.
fn pod(name: &str, script: &str) -> Value {
    let container =
        json!({"name": "c", "image": "busybox", "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", script]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"test": "recovery"}},
        "spec": {"nodeName": "a", "terminationGracePeriodSeconds": 1, "containers": [container]}})
}

/// A pod that appends `text` to the file `starts/NAME` of the cluster's directory whenever it starts.
fn logging_pod(cluster: &Cluster, name: &str, text: &str) -> Value {
    let mut pod = pod(name, &format!("echo {text} >>/starts/{name}; {IDLE}"));
    let starts = json!({"path": cluster.path("starts"), "type": "DirectoryOrCreate"});
    pod["spec"]["volumes"] = json!([{"name": "starts", "hostPath": starts}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "starts", "mountPath": "/starts"}]);
    pod
}

fn starts(cluster: &Cluster, name: &str) -> Vec<String> {
    let text = fs::read_to_string(cluster.path("starts").join(name)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn wait_for_starts(cluster: &Cluster, name: &str, count: usize) -> Result<Vec<String>> {
    cluster.wait(&format!("start {count} of {name}"), seconds(60), || {
        Ok(Some(starts(cluster, name)).filter(|starts| starts.len() >= count))
    })
}

fn get(cluster: &Cluster, query: &str) -> Result<Value> {
    cluster.get(query)?.pop().with_context(|| format!("no {query}"))
}

fn uid(object: &Value) -> &str {
    object["metadata"]["uid"].as_str().unwrap_or_default()
}

fn write_static_pod(cluster: &Cluster, pod: &Value) -> Result<()> {
    Ok(fs::write(cluster.path("a/agent/pod-manifests/static.json"), pod.to_string())?)
}

/// Kills the processes in the cgroups of the first node whose paths match `pattern`. Fails if there are none.
fn kill(cluster: &Cluster, pattern: &str) -> Result<()> {
    let path = format!("*/minik8s/{}{pattern}", cluster.cgroup(0)?);
    let list = format!("find /sys/fs/cgroup -path '{path}' -name cgroup.procs -exec cat {{}} + 2>/dev/null | sort -nu");
    sh(&format!("pids=$({list}); [ -n \"$pids\" ] && {{ kill -KILL $pids 2>/dev/null; true; }}"))
}

#[test]
fn running_agent_resends_status_after_restore() -> Result<()> {
    let mut cluster = Cluster::start("resend", &["a"])?;
    let mut once = pod("once", IDLE);
    once["spec"]["restartPolicy"] = "Never".into();
    cluster.create(&[pod("restarted", IDLE), once])?;
    let before = cluster.pods_ready("test=recovery", 2, seconds(60))?;
    let (data, file) = (cluster.path("m"), cluster.path("snapshot"));
    let snapshot = |verb: &str| -> Result<String> {
        Ok(format!("{} snapshot {verb} --data-dir {} {}", binary()?.display(), data.display(), file.display()))
    };
    cluster.server_host.sh(&snapshot("save")?)?;
    before.iter().try_for_each(|pod| kill(&cluster, &format!("*pod{}*", uid(pod))))?;
    let wait_status_current = |cluster: &Cluster, when: &str| {
        cluster.wait(&format!("current pod status {when}"), seconds(60), || {
            let (once, restarted) = (get(cluster, "pod once")?, get(cluster, "pod restarted")?);
            let count = &restarted["status"]["containerStatuses"][0]["restartCount"];
            let is_current = once["status"]["phase"] == "Failed" && count == 1;
            Ok((is_current && condition(&restarted, "Ready") == "True").then_some(()))
        })
    };
    wait_status_current(&cluster, "before the restore")?;
    cluster.kill_server()?;
    fs::rename(&data, cluster.path("lost"))?;
    cluster
        .server_host
        .sh(&snapshot(&format!("restore --token-file {}", cluster.path("lost/server-token").display()))?)?;
    cluster.start_server()?;
    wait_status_current(&cluster, "after the restore")
}

#[test]
fn restarted_agent_restarts_containers_without_a_server() -> Result<()> {
    let mut cluster = Cluster::start("noserver", &["a"])?;
    let mut app = logging_pod(&cluster, "app", "$KUBERNETES_SERVICE_HOST $k `cat /secret/k /map/k /claim/k`");
    app["spec"]["nodeName"] = Value::Null;
    app["spec"]["containers"][0]["envFrom"] = json!([{"secretRef": {"name": "s"}}]);
    for (name, source, reference) in [
        ("secret", "secret", json!({"secretName": "s"})),
        ("map", "configMap", json!({"name": "m"})),
        ("claim", "persistentVolumeClaim", json!({"claimName": "c"})),
    ] {
        app["spec"]["volumes"].as_array_mut().context("volumes")?.push(json!({"name": name, source: reference}));
        let mounts = app["spec"]["containers"][0]["volumeMounts"].as_array_mut().context("mounts")?;
        mounts.push(json!({"name": name, "mountPath": format!("/{name}")}));
    }
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    cluster.kubectl(&["create", "secret", "generic", "s", "--from-literal=k=secret,"])?;
    cluster.kubectl(&["create", "configmap", "m", "--from-literal=k=map,"])?;
    cluster.create(&[claim, app])?;
    let app = cluster.pods_ready("test=recovery", 1, seconds(60))?.remove(0);
    wait_for_starts(&cluster, "app", 1)?;
    cluster.kubectl(&["exec", "app", "--", "sh", "-c", "echo claim >/claim/k"])?;

    cluster.kill_server()?;
    cluster.kill_agent(0)?;
    cluster.start_agent(0)?;
    kill(&cluster, &format!("*pod{}*", uid(&app)))?;
    let starts = wait_for_starts(&cluster, "app", 2)?;
    // The second start saw the API server's address, the variable from the Secret, and the files of all three volumes.
    ensure!(starts[1] == "10.96.0.1 secret, secret,map,claim", "{starts:?}");
    Ok(())
}

#[test]
fn only_static_pods_start_after_a_reboot_without_a_server() -> Result<()> {
    let mut cluster = Cluster::start("coldboot", &["a"])?;
    let [deleted, kept, mut static_pod] = ["deleted", "kept", "static"].map(|name| {
        let mut pod = logging_pod(&cluster, name, "api=$KUBERNETES_SERVICE_HOST");
        pod["spec"]["automountServiceAccountToken"] = false.into();
        pod["spec"]["hostNetwork"] = true.into();
        pod
    });
    // The init container makes the static pod the last to start, if the others start at all.
    static_pod["spec"]["initContainers"] = json!([pod("", "sleep 2")["spec"]["containers"][0]]);
    static_pod["spec"]["initContainers"][0]["name"] = "delay".into();
    cluster.create(&[deleted, kept])?;
    write_static_pod(&cluster, &static_pod)?;
    cluster.pods_ready("test=recovery", 3, seconds(60))?;
    ["deleted", "kept", "static"].iter().try_for_each(|name| wait_for_starts(&cluster, name, 1).map(drop))?;

    // The node loses its power: the agent, the shims and the containers end at once.
    cluster.kill_agent(0)?;
    kill(&cluster, "*")?;
    cluster.kubectl(&["delete", "pod", "deleted", "--force"])?;
    cluster.kill_server()?;
    cluster.start_agent(0)?;
    wait_for_starts(&cluster, "static", 2)?;
    let logged_starts = ["deleted", "kept", "static"].map(|name| starts(&cluster, name).join(" "));
    ensure!(logged_starts == ["api=10.96.0.1", "api=10.96.0.1", "api=10.96.0.1 api=10.96.0.1"], "{logged_starts:?}");

    cluster.start_server()?;
    let kept = wait_for_starts(&cluster, "kept", 2)?;
    ensure!(kept == ["api=10.96.0.1"; 2] && starts(&cluster, "deleted").len() == 1, "{kept:?}");
    Ok(())
}

#[test]
fn deleted_live_node_keeps_its_settings_and_pods() -> Result<()> {
    const ROLE: &str = "node-role.kubernetes.io/db";
    let mut cluster = Cluster::start("reregister", &["a"])?;
    cluster.kubectl(&["label", "node", "a", &format!("{ROLE}=yes")])?;
    let mut template = pod("daemon", IDLE);
    template["spec"]["nodeName"] = Value::Null;
    template["spec"]["nodeSelector"] = json!({ROLE: "yes"});
    let labels = &template["metadata"]["labels"];
    let spec = json!({"selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": template["spec"]}});
    cluster
        .create(&[json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "d"}, "spec": spec})])?;
    write_static_pod(&cluster, &pod("static", IDLE))?;
    let containers = |pods: &[Value]| -> Vec<Value> {
        let state = |pod: &Value| {
            json!([pod["metadata"]["deletionTimestamp"], pod["status"]["containerStatuses"][0]["containerID"]])
        };
        pods.iter().map(state).collect()
    };
    let running = containers(&cluster.pods_ready("test=recovery", 2, seconds(60))?);
    cluster.kubectl(&["annotate", "node", "a", "rack=7"])?;
    cluster.kubectl(&["taint", "node", "a", "dedicated=db:NoSchedule"])?;
    cluster.kubectl(&["cordon", "a"])?;
    let settings = |node: &Value| {
        [
            node["metadata"]["labels"][ROLE] == "yes",
            node["metadata"]["annotations"]["rack"] == "7",
            node["spec"]["taints"]
                .as_array()
                .is_some_and(|taints| taints.iter().any(|taint| taint["key"] == "dedicated")),
            node["spec"]["unschedulable"] == true,
        ]
    };
    let wait_recreated_node = |cluster: &Cluster, previous: &Value| {
        cluster.wait("a new Node that owns the mirror pod", seconds(60), || {
            let (node, mirror) = (get(cluster, "node a")?, get(cluster, "pod static-a")?);
            let owns = mirror["metadata"]["ownerReferences"][0]["uid"] == uid(&node);
            Ok((uid(&node) != uid(previous) && owns && condition(&node, "Ready") == "True").then_some(node))
        })
    };

    let first = get(&cluster, "node a")?;
    cluster.kubectl(&["delete", "node", "a", "--wait=false"])?;
    let second = wait_recreated_node(&cluster, &first)?;
    let (kept, after) = (settings(&second), containers(&cluster.get("pods")?));
    ensure!(kept == [true; 4] && after == running, "settings kept: {kept:?}; {running:?} became {after:?}");

    // An agent that starts after the deletion registers with its flags alone.
    cluster.stop_agent(0)?;
    cluster.kubectl(&["delete", "node", "a"])?;
    cluster.start_agent(0)?;
    let third = wait_recreated_node(&cluster, &second)?;
    ensure!(settings(&third) == [false; 4], "{third}");
    Ok(())
}

#[test]
fn toleration_counts_from_the_start_of_the_server() -> Result<()> {
    const LONG_AGO: &str = "2020-01-01T00:00:00Z";
    let cluster = Cluster::start("oldtaint", &[])?;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a"}});
    let mut tolerant = pod("tolerant", IDLE);
    tolerant["spec"]["tolerations"] =
        json!([{"key": "lost", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3600}]);
    cluster.create(&[node, tolerant])?;
    // The state that a server finds after a long downtime: an old pod on a node with an old taint.
    let scheduled = json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": LONG_AGO});
    let status = json!({"status": {"conditions": [scheduled]}}).to_string();
    cluster.kubectl(&["patch", "pod", "tolerant", "--subresource=status", "-p", &status])?;
    let taints = json!({"spec": {"taints": [{"key": "lost", "effect": "NoExecute", "timeAdded": LONG_AGO}]}});
    cluster.kubectl(&["patch", "node", "a", "-p", &taints.to_string()])?;
    // The eviction of a later pod shows that the controller has seen the taint.
    cluster.create(&[pod("intolerant", IDLE)])?;
    let is_evicted =
        |name: &str| get(&cluster, &format!("pod {name}")).map(|pod| !pod["metadata"]["deletionTimestamp"].is_null());
    cluster.wait("the eviction of a pod without a toleration", seconds(60), || {
        Ok(is_evicted("intolerant")?.then_some(()))
    })?;
    ensure!(!is_evicted("tolerant")?, "the toleration was counted from timeAdded");
    Ok(())
}
