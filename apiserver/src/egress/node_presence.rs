//! Tells whether a node is connected to this cluster. A restored or cloned copy has the original's CA and Nodes, so
//! the original's kubelets would accept its requests.
//!
//! Invariant: a Lease that was copied with the store counts for nothing, and no timestamp is compared.

use std::{collections::HashMap, time::Duration};

use api::conditions;
use kinds::catalog::{built_in, core};
use parking_lot::Mutex;
use store::{Revision, member_key};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    authz::node::NODE_LEASE_NAMESPACE,
    storage::{Storage, keys},
    util::clock,
};

/// How long a request counts: the duration of a node's Lease, in which it is renewed four times.
const REQUEST_VALIDITY: Duration = Duration::from_secs(40);
/// An agent renews its Lease within this time after a server has started.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct NodePresence {
    last_requests: Mutex<HashMap<String, Instant>>,
}

impl NodePresence {
    /// Records a node's request for a resource. Those go only to the server that the agent has selected, unlike its
    /// probes and control streams. It counts before admission, since a webhook may run on that very node.
    pub fn record_request(&self, node: &str, now: Instant) {
        let mut requests = self.last_requests.lock();
        if let Some(last) = requests.get_mut(node) {
            *last = now;
            return;
        }
        requests.retain(|_, last| now - *last < REQUEST_VALIDITY);
        requests.insert(node.to_owned(), now);
    }

    pub fn is_connected(&self, storage: &Storage, node: &str, now: Instant) -> bool {
        let is_client = self.last_requests.lock().get(node).is_some_and(|last| now - *last < REQUEST_VALIDITY);
        is_client || Evidence::read(storage, node).is_some_and(Evidence::shows_connection)
    }

    /// Returns false if the node does not connect in time.
    pub async fn wait_until_connected(&self, storage: &Storage, node: &str) -> bool {
        let connected = async {
            while !self.is_connected(storage, node, clock::instant()) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(RECONNECT_TIMEOUT, connected).await.is_ok()
    }
}

/// What the store says about a node that sends no requests to this server.
#[derive(Clone, Copy, Debug)]
struct Evidence {
    /// When the oldest member record was created. A restore or recovery deletes them all.
    generation_start: Revision,
    node_created: Revision,
    lease_renewed: Option<Revision>,
    /// The node lifecycle controller has seen the Lease expire.
    is_lost: bool,
    /// A clone of an only server keeps the generation, so there a Lease proves nothing.
    has_other_servers: bool,
}

impl Evidence {
    fn read(storage: &Storage, name: &str) -> Option<Evidence> {
        let store = storage.store.raw();
        let snapshot = store.snapshot();
        let members = snapshot.members().into_keys().filter_map(|id| snapshot.get(&member_key(id)));
        let leases = built_in().by_plural("coordination.k8s.io", "v1", "leases")?;
        let node = storage.find(core("nodes"), "", name).ok()??;
        let ready = conditions::find(conditions::of(&node), conditions::READY);
        let has_other_servers = store.membership().borrow().ids().count() > 1;
        Some(Evidence {
            generation_start: members.map(|record| record.create_revision).min().unwrap_or_default(),
            node_created: snapshot.get(&keys::object(core("nodes"), "", name))?.create_revision,
            lease_renewed: snapshot.get(&keys::object(leases, NODE_LEASE_NAMESPACE, name)).map(|kv| kv.mod_revision),
            is_lost: ready.is_some_and(|condition| condition["status"] == "Unknown"),
            has_other_servers,
        })
    }

    fn shows_connection(self) -> bool {
        match self.lease_renewed {
            _ if self.is_lost => false,
            Some(renewed) => self.has_other_servers && renewed > self.generation_start,
            None => self.node_created > self.generation_start,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_node_wrote_in_this_generation_counts() {
        let base = Evidence {
            generation_start: 10,
            node_created: 5,
            lease_renewed: Some(11),
            is_lost: false,
            has_other_servers: true,
        };
        for (evidence, expected) in [
            (base, true),
            (Evidence { lease_renewed: Some(9), ..base }, false),
            (Evidence { has_other_servers: false, ..base }, false),
            (Evidence { is_lost: true, ..base }, false),
            (Evidence { lease_renewed: None, ..base }, false),
            (Evidence { lease_renewed: None, node_created: 11, ..base }, true),
        ] {
            assert_eq!(evidence.shows_connection(), expected, "{evidence:?}");
        }
    }
}
