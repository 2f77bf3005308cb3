//! Chooses the nodes for a drain's moves, so that all of them fit together.

use std::collections::BTreeMap;

use admin_client::AdminClient;
use reporting::{Result, bail};

use crate::{
    local_volume::{capacity_bytes, local_handle, node_of},
    volume::{
        mover,
        state::{ClusterState, Group},
        transfer::{self, Space},
    },
};

pub struct Targets<'a> {
    admin: &'a AdminClient,
    state: ClusterState,
    options: &'a mover::Options,
    /// What the groups so far leave on their nodes.
    space: BTreeMap<String, Space>,
}

impl<'a> Targets<'a> {
    pub fn new(admin: &'a AdminClient, state: ClusterState, options: &'a mover::Options) -> Targets<'a> {
        Targets { admin, state, options, space: BTreeMap::new() }
    }

    pub async fn choose(&mut self, group: &Group, to: Option<&str>) -> Result<String> {
        let mut node = mover::check(self.admin, &self.state, group, to, self.options).await?;
        // An unfinished move keeps its target, which has some of the data already.
        if group.record().is_none() {
            node = self.reserve_best(group, to).await?;
        }
        self.state.assume(group, &node);
        Ok(node)
    }

    async fn reserve_best(&mut self, group: &Group, to: Option<&str>) -> Result<String> {
        let mut reasons = Vec::new();
        for node in self.state.fitting_nodes(group, to)? {
            match self.reserve(group, &node).await {
                Ok(()) => return Ok(node),
                Err(error) => reasons.push(format!("node {node}: {error:#}")),
            }
        }
        bail!("with the other volumes, it does not fit on {}", reasons.join("; "))
    }

    async fn reserve(&mut self, group: &Group, node: &str) -> Result<()> {
        let mut space = match self.space.get(node) {
            Some(space) => *space,
            None => transfer::space(self.admin, node).await?,
        };
        for volume in &group.volumes {
            let usage = transfer::usage(self.admin, node_of(volume), local_handle(volume).unwrap_or_default()).await?;
            space.take(usage, capacity_bytes(volume))?;
        }
        self.space.insert(node.to_owned(), space);
        Ok(())
    }
}
