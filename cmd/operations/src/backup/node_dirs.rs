//! Finds the files of the nodes that have no other source: imported images, manifests and static pods.
//!
//! They belong to no claim, and a node that is switched off must not make every backup incomplete. So what cannot be
//! saved of them is only named, and a restore takes it from an earlier backup.

use std::{collections::BTreeMap, time::Duration};

use admin_client::AdminClient;
use api::{
    conditions, meta,
    util::hollow::HOLLOW_AGENT_LABEL,
    well_known::{LOCAL_PROVISIONER, VOLUME_NODE_LABEL},
};
use futures_util::{StreamExt, stream};
use reporting::{Context, Result, ensure, one_line};
use serde_json::{Value, json};
use tokio::time::timeout;
use utils::text::printable;
use volume_protocol::{NodeDirs, Request, handle::NodeDir};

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
