//! Chooses for each group of claims a node that fits its pods and has room for its data.

use std::collections::BTreeMap;

use admin_client::AdminClient;
use reporting::{Context, Result, bail, one_line};

use super::plan::{self, LostGroup};
use crate::{
    backup::manifest::SavedVolume,
    node_client::NodeClient,
    volume::{
        state::ClusterState,
        transfer::{self, Space, Usage},
    },
};

pub struct Targets<'a> {
    admin: &'a AdminClient,
    state: ClusterState,
    /// What the groups so far leave on their nodes.
    space: BTreeMap<String, Space>,
}

struct Candidate {
    node: String,
    volumes: Vec<SavedVolume>,
    /// An interrupted run has restored some of them there.
    has_data: bool,
    space_left: Space,
}

impl<'a> Targets<'a> {
    pub fn new(admin: &'a AdminClient, state: ClusterState) -> Targets<'a> {
        Targets { admin, state, space: BTreeMap::new() }
    }

    /// Returns the group's volumes as they will be on the chosen node.
    pub async fn choose(&mut self, lost: &LostGroup, to: Option<&str>) -> Result<Vec<SavedVolume>> {
        let required = lost.required_node(&self.state);
        if let Some(node) = required.filter(|node| to.is_some_and(|to| to != *node)) {
            bail!("--to: other claims of the same pod are on node {node} already");
        }
        let to = required.or(to);
        let mut candidates = Vec::new();
        let mut refusals = Vec::new();
        for node in self.state.fitting_nodes(&lost.group, to)? {
            match self.examine(lost, &node).await {
                Ok(candidate) => candidates.push(candidate),
                Err(error) => refusals.push(format!("node {node}: {}", one_line(&error))),
            }
        }
        let Some(best) = candidates.into_iter().min_by_key(|candidate| !candidate.has_data) else {
            bail!("no node can take the data: {}", refusals.join("; "));
        };
        self.state.assume(&lost.group, &best.node);
        self.space.insert(best.node, best.space_left);
        Ok(best.volumes)
    }

    async fn examine(&self, lost: &LostGroup, node: &str) -> Result<Candidate> {
        let object = self.state.node(node).context("it does not exist")?;
        let volumes = Vec::from_iter(lost.saved.iter().map(|saved| plan::recovered(saved, object)));
        let mut space_left = match self.space.get(node) {
            Some(space) => *space,
            None => transfer::space(self.admin, node).await?,
        };
        let client = NodeClient { server: self.admin, node };
        let mut has_data = false;
        for volume in &volumes {
            if client.status(volume).await?.exists {
                has_data = true;
            } else {
                // A backup does not record the number of files in a volume.
                space_left.take(Usage { bytes: volume.bytes, inodes: 0 }, volume.restore_request(false).quota_bytes)?;
            }
        }
        Ok(Candidate { node: node.to_owned(), volumes, has_data, space_left })
    }
}
