//! Finds the files of the nodes that have no other source: imported images, manifests and static pods.
//!
//! They belong to no claim, and a node that is switched off must not make every backup incomplete. So what cannot be
//! saved of them is only named, and a restore takes it from an earlier backup.

use std::{collections::BTreeMap, time::Duration};

use admin_client::AdminClient;
use api::{
    cluster_api::{ClusterStatus, Member, paths},
    conditions, meta,
    util::hollow::HOLLOW_AGENT_LABEL,
    well_known::{CONTROL_PLANE_LABEL, LOCAL_PROVISIONER, VOLUME_NODE_LABEL},
};
use futures_util::{StreamExt, stream};
use node::volumes::backup::{
    handle::NodeDir,
    protocol::{NodeDirs, Request},
};
use reporting::{Context, Result, ensure, one_line};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::timeout;
use utils::text::printable;

use super::manifest::SavedVolume;
use crate::node_client::NodeClient;

const CONCURRENT_REQUESTS: usize = 16;
/// A node that has just failed is still Ready.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);
/// Of a text that a node has sent.
const MAX_MESSAGE_CHARS: usize = 400;

#[derive(Default)]
pub struct Found {
    /// One for each directory, so that each fails alone.
    pub groups: Vec<Vec<SavedVolume>>,
    pub installed_at: BTreeMap<String, i64>,
    /// See [`Manifest::missing_node_dirs`](super::manifest::Manifest::missing_node_dirs).
    pub missing: BTreeMap<String, Vec<String>>,
    /// What cannot be read this time, each with the reason.
    pub left_out: Vec<String>,
    /// See [`Manifest::unsaved_files`](super::manifest::Manifest::unsaved_files).
    pub unsaved_files: Vec<String>,
}

pub async fn find(server: &AdminClient, objects: &[Value]) -> Found {
    let nodes = objects.iter().filter(|it| it["kind"] == "Node" && meta::label(it, HOLLOW_AGENT_LABEL).is_none());
    let nodes = Vec::from_iter(nodes);
    let requests = Vec::from_iter(nodes.iter().map(|node| list(server, node)));
    let responses: Vec<_> = stream::iter(requests).buffered(CONCURRENT_REQUESTS).collect().await;
    let mut found = Found::default();
    match server.request_json::<ClusterStatus>(Method::GET, paths::STATUS, "list the servers").await {
        Ok(status) => found.unsaved_files.extend(status.members.iter().filter_map(|it| unsaved_manifests(it, &nodes))),
        Err(error) => found.left_out.push(format!("the manifests of any server without a node ({})", one_line(&error))),
    }
    for (node, response) in nodes.into_iter().map(meta::name).zip(responses) {
        match response {
            Ok(dirs) => found.add(node, &dirs),
            Err(error) => {
                found.missing.insert(node.to_owned(), NodeDir::ALL.map(|dir| dir.handle().to_owned()).into());
                let reason = printable(&one_line(&error), MAX_MESSAGE_CHARS);
                found.left_out.push(format!("the images, manifests and static pods of node {node} ({reason})"));
            }
        }
    }
    found
}

pub async fn list(server: &AdminClient, node: &Value) -> Result<NodeDirs> {
    ensure!(conditions::is_ready(node), "it is not Ready");
    let client = NodeClient { server, node: meta::name(node) };
    let listed = async {
        client.check_current().await?;
        client.ask(Request::ListNodeDirs).await
    };
    Ok(timeout(LIST_TIMEOUT, listed).await.ok().context("it does not respond")??.node_dirs)
}

/// Returns a node's directory in the form of a volume. No PersistentVolume can have its name.
pub fn as_volume(node: &str, dir: NodeDir) -> Value {
    json!({
        "metadata": {"name": format!("{node}/{}", dir.handle()), "labels": {VOLUME_NODE_LABEL: node}},
        "spec": {"csi": {"driver": LOCAL_PROVISIONER, "volumeHandle": dir.handle()}},
    })
}

/// Names the manifests of a server without a node: only nodes send files. A server has the name of its node.
fn unsaved_manifests(server: &Member, nodes: &[&Value]) -> Option<String> {
    let name = server.name.as_ref().unwrap_or(&server.id);
    let has_node =
        nodes.iter().any(|node| meta::name(node) == name && meta::label(node, CONTROL_PLANE_LABEL).is_some());
    let subject = match server.has_manifests {
        _ if has_node => return None,
        Some(false) => return None,
        Some(true) => "the manifests",
        None => "any manifests",
    };
    let name = printable(name, MAX_MESSAGE_CHARS);
    Some(format!("{subject} of server {name} (it has no node: keep a copy of `manifests` in its data directory)"))
}

impl Found {
    fn add(&mut self, node: &str, dirs: &NodeDirs) {
        for dir in NodeDir::ALL.into_iter().filter(|dir| dirs.handles.iter().any(|handle| handle == dir.handle())) {
            self.groups.push(vec![SavedVolume { persistent_volume: as_volume(node, dir), ..SavedVolume::default() }]);
        }
        self.installed_at.extend(dirs.installed_at.map(|time| (node.to_owned(), time)));
        if !dirs.unsaved_images.is_empty() {
            let names = printable(&dirs.unsaved_images.join(", "), MAX_MESSAGE_CHARS);
            self.unsaved_files.push(format!(
                "the images {names} of node {node} (it lacks their archives: keep them, or import them again through a \
                 server, with image sharing)"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests_of_a_server_without_a_node_are_named() {
        let of_server = json!({"metadata": {"name": "a", "labels": {CONTROL_PLANE_LABEL: "true"}}});
        let of_agent = json!({"metadata": {"name": "b"}});
        for (name, has_manifests, expected) in [
            ("a", Some(true), None),
            ("b", Some(true), Some("the manifests of server b")),
            ("c", Some(false), None),
            ("c", None, Some("any manifests of server c")),
        ] {
            let server = Member { name: Some(name.to_owned()), has_manifests, ..Member::default() };
            let named = unsaved_manifests(&server, &[&of_server, &of_agent]);
            assert_eq!(named.as_deref().and_then(|text| text.split(" (").next()), expected);
        }
    }
}
