//! The versions of the cluster's nodes and servers. Pure.

use std::collections::BTreeSet;

use api::cluster_api::ClusterStatus;
use operations::status::text;
use serde_json::{Value, json};

use crate::cli::output;

/// Reduces a Node to its entry in the status. Returns `None` for a hollow node, which is not a machine.
///
/// Without a quorum, nothing updates a Node, so its conditions count only if it `is_current`.
pub fn summarize(node: &Value, is_current: bool) -> Option<Value> {
    let runtime = node["status"]["nodeInfo"]["containerRuntimeVersion"].as_str().unwrap_or_default();
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    let is_ready =
        is_current && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    let status = match (is_current, is_ready) {
        (false, _) => "Unknown",
        (true, true) => "Ready",
        (true, false) => "NotReady",
    };
    let version = runtime.strip_prefix("minik8s://");
    (!runtime.starts_with("hollow://"))
        .then(|| json!({"name": node["metadata"]["name"], "ready": is_ready, "status": status, "version": version}))
}

/// Formats one row per node, and a warning if the machines' versions differ.
pub fn describe(status: &ClusterStatus, nodes: &[Value]) -> String {
    let row = |node: &Value| ["name", "status", "version"].map(|key| text(node[key].as_str()));
    let mut out = String::new();
    if !nodes.is_empty() {
        out = format!("\n{}", output::table(["NODE", "STATUS", "VERSION"], nodes.iter().map(row)));
    }
    let of_servers = status.members.iter().filter_map(|member| member.version.as_deref());
    let of_nodes = nodes.iter().filter_map(|node| node["version"].as_str());
    let versions: BTreeSet<&str> = of_servers.chain(of_nodes).collect();
    if versions.len() > 1 {
        out += &format!("the machines run {} versions: upgrade the servers first, then the agents\n", versions.len());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::status::tests::decode;

    #[test]
    fn lists_real_nodes_and_warns_about_mixed_versions() {
        let node = |runtime: &str| {
            let info = json!({"containerRuntimeVersion": runtime});
            json!({"metadata": {"name": "a"}, "status": {"nodeInfo": info}})
        };
        let nodes: Vec<Value> =
            ["minik8s://0.1.0", "hollow://0.1.0"].map(node).iter().filter_map(|node| summarize(node, true)).collect();
        let with_server = |version: &str| describe(&decode(json!({"members": [{"version": version}, {}]})), &nodes);
        assert_eq!(with_server("0.1.0"), "\nNODE   STATUS     VERSION\na      NotReady   0.1.0\n");
        assert!(with_server("0.1.0+ab12").contains("the machines run 2 versions"));
    }

    #[test]
    fn calls_no_node_ready_without_a_current_read() {
        let node = json!({"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        for (is_current, status) in [(true, "Ready"), (false, "Unknown")] {
            let expected = json!({"name": "a", "ready": is_current, "status": status, "version": null});
            assert_eq!(summarize(&node, is_current), Some(expected));
        }
    }
}
