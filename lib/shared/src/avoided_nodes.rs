//! The nodes that get no new connections, and the rule that keeps a Service's last endpoints. Pure.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

/// The names of the nodes that do not respond to this one. Never includes this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AvoidedNodes(Arc<BTreeSet<String>>);

impl AvoidedNodes {
    pub fn contains(&self, node: &str) -> bool {
        self.0.contains(node)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Removes the endpoints on avoided nodes, unless that would leave none: a verdict may be wrong.
    pub fn retain_reachable<T>(&self, endpoints: &mut Vec<T>, node_of: impl Fn(&T) -> Option<&str>) {
        let is_reachable = |endpoint: &T| node_of(endpoint).is_none_or(|node| !self.contains(node));
        if !self.is_empty() && endpoints.iter().any(is_reachable) {
            endpoints.retain(is_reachable);
        }
    }
}

impl FromIterator<String> for AvoidedNodes {
    fn from_iter<I: IntoIterator<Item = String>>(names: I) -> AvoidedNodes {
        AvoidedNodes(Arc::new(names.into_iter().collect()))
    }
}
