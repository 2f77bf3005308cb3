//! Collects a cluster's state from the API, the network and the hosts.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, Result};
use e2e::{Cluster, cluster::condition};
use serde_json::Value;

use super::invariants::{Deployment, Node, ObservedState, Pod};

fn string_at<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn u64_at(object: &Value, pointer: &str) -> u64 {
    object.pointer(pointer).and_then(Value::as_u64).unwrap_or_default()
}

pub fn observe_cluster(cluster: &Cluster) -> Result<ObservedState> {
    let objects = cluster.get("deployments,pods,services,nodes -A")?;
    let of_kind = |kind: &str| objects.iter().filter(|o| string_at(o, "/kind") == kind).collect::<Vec<_>>();
    let mut observed = ObservedState { failing_checks: failing_checks(cluster)?, ..ObservedState::default() };
    for deployment in of_kind("Deployment") {
        observed.deployments.push(Deployment {
            name: string_at(deployment, "/metadata/name").to_owned(),
            desired: u64_at(deployment, "/spec/replicas"),
            available: u64_at(deployment, "/status/availableReplicas"),
        });
    }
    for pod in of_kind("Pod") {
        observed.pods.push(Pod {
            name: string_at(pod, "/metadata/name").to_owned(),
            uid: string_at(pod, "/metadata/uid").to_owned(),
            node: string_at(pod, "/spec/nodeName").to_owned(),
            is_active: !["Succeeded", "Failed"].contains(&string_at(pod, "/status/phase")),
        });
    }
    for (index, worker) in cluster.workers.iter().enumerate() {
        let object = of_kind("Node").into_iter().find(|n| string_at(n, "/metadata/name") == worker.node);
        let mut node = observe_host(cluster, index)?;
        node.ready = object.is_some_and(|n| condition(n, "Ready") == "True");
        node.pods_with_empty_root = pods_with_empty_root(cluster, &worker.node, &of_kind("Pod"))?;
        observed.nodes.push(node);
    }
    for service in of_kind("Service").into_iter().filter(|s| has_pods(s, &observed.deployments)) {
        let (name, address) = (string_at(service, "/metadata/name"), string_at(service, "/spec/clusterIP"));
        let url = format!("http://{address}:{}/", u64_at(service, "/spec/ports/0/port"));
        for worker in &cluster.workers {
            if let Err(error) = worker.host.curl(&url) {
                let message = format!("{error:#}");
                let reason =
                    message.lines().rev().find(|line| line.starts_with("curl")).unwrap_or("no response").to_owned();
                observed.unreachable.insert((name.to_owned(), worker.node.clone()), reason);
            }
        }
    }
    Ok(observed)
}

/// Whether the Service selects a Deployment that should have pods.
fn has_pods(service: &Value, deployments: &[Deployment]) -> bool {
    let app = string_at(service, "/spec/selector/app");
    deployments.iter().any(|d| d.name == app && d.desired > 0)
}

/// Returns the server's failing readyz checks.
fn failing_checks(cluster: &Cluster) -> Result<Vec<String>> {
    let response = cluster.kubectl(&["get", "--raw", "/readyz?verbose"])?;
    Ok(response.lines().filter(|line| line.starts_with("[-]")).map(str::to_owned).collect())
}

/// Collects the pod resources on a node's host.
fn observe_host(cluster: &Cluster, index: usize) -> Result<Node> {
    let worker = &cluster.workers[index];
    let (data, run) = (cluster.path(&worker.name), cluster.path(&format!("{}-run", worker.name)));
    let cgroup = fs::read_to_string(data.join("agent/id")).context("read the node's cgroup name")?;
    // The host end of a pod's veth pair is named `mk8` and 12 hex digits.
    let links = worker.host.sh("ip -o link | grep -cE ' mk8[0-9a-f]{12}[@:]' || true")?;
    let (data, run) = (data.display(), run.display());
    let mut pod_resources = BTreeSet::new();
    for (resource, line) in [
        ("cgroup", format!("find /sys/fs/cgroup -type d -path '*/minik8s/{}*' 2>/dev/null || true", cgroup.trim())),
        (
            "mount",
            format!("awk -v d={data}/ -v r={run}/ 'index($2, d) == 1 || index($2, r) == 1 {{print $2}}' /proc/mounts"),
        ),
        ("directory", format!("ls {run}/pods {data}/pods {data}/containers 2>/dev/null || true")),
        ("process", format!("cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' '\\n' | grep -F {run}/pods/ || true")),
    ] {
        let found = worker.host.sh(&line)?;
        pod_resources.extend(uids(&found).into_iter().map(|uid| (resource, uid)));
    }
    let links = links.trim().parse().context("a number of links")?;
    Ok(Node { name: worker.node.clone(), links, pod_resources, ..Node::default() })
}

/// Checks one Ready pod on the node, and returns it if its root directory is empty.
fn pods_with_empty_root(cluster: &Cluster, node: &str, pods: &[&Value]) -> Result<Vec<String>> {
    let is_local =
        |p: &&&Value| string_at(p, "/spec/nodeName") == node && string_at(p, "/metadata/namespace") == "default";
    let ready = |p: &&&Value| condition(p, "Ready") == "True" && p.pointer("/metadata/deletionTimestamp").is_none();
    let Some(pod) = pods.iter().filter(is_local).find(ready) else { return Ok(Vec::new()) };
    let name = string_at(pod, "/metadata/name");
    let listed = cluster.kubectl(&["exec", name, "--", "ls", "/"])?;
    Ok(if listed.trim().is_empty() { vec![name.to_owned()] } else { Vec::new() })
}

/// Extracts all UIDs from a text.
fn uids(text: &str) -> BTreeSet<String> {
    const UID_GROUP_LENGTHS: [usize; 5] = [8, 4, 4, 4, 12];
    let words = text.split(|c: char| !c.is_ascii_hexdigit() && c != '-');
    let is_uid = |word: &str| {
        let mut parts = word.split('-');
        UID_GROUP_LENGTHS.iter().all(|length| parts.next().is_some_and(|part| part.len() == *length))
            && parts.next().is_none()
    };
    // A UID has 36 characters, and may follow other hex digits, such as the `d` of `pod<UID>`.
    words
        .filter_map(|word| word.get(word.len().saturating_sub(36)..))
        .filter(|w| is_uid(w))
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_uids_from_paths() {
        let uid = "11111111-2222-3333-4444-555555555555";
        for text in [uid.to_owned(), format!("/a/pod{uid}/b"), format!("x {uid}\n"), format!("d-{uid}")] {
            assert_eq!(uids(&text).into_iter().collect::<Vec<_>>(), [uid], "{text}");
        }
        assert!(uids("11111111-2222-3333-4444").is_empty());
    }
}
