//! Replaces the decisions on the hosts of some namespaces, without deciding on the others again. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::net::gateway::GatewayGraph;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use super::{HostKey, HostOwners, claims, key, record_or_copy};

impl HostOwners {
    /// Like [`HostOwners::current`], if no two namespaces name overlapping hosts. It then matters only whether there is
    /// a record, so that is not parsed.
    pub fn uncontested(
        ingresses: &[Arc<Ingress>],
        classes: &[Arc<IngressClass>],
        graph: GatewayGraph<'_>,
    ) -> HostOwners {
        let empty_record = record_or_copy(classes, graph.namespaces).map(|_| "{}");
        let decided = HostOwners::parse(empty_record, classes).updated(&claims(ingresses, classes, graph));
        decided.with_ingresses(ingresses, classes)
    }

    /// Whether both share the same hosts and namespaces.
    pub fn has_same_sharing(&self, other: &HostOwners) -> bool {
        self.is_enforced == other.is_enforced && self.sharing == other.sharing
    }

    /// Returns a copy with `part` in place of `namespaces`, which named `hosts` so far. Neither those nor the hosts of
    /// `part` may overlap with one of another namespace.
    pub fn with_replaced(
        &self,
        namespaces: &BTreeSet<String>,
        hosts: &BTreeSet<String>,
        part: &HostOwners,
    ) -> HostOwners {
        let keys: BTreeSet<HostKey> = hosts.iter().map(|host| key(host)).collect();
        HostOwners {
            is_enforced: self.is_enforced,
            sharing: self.sharing.clone(),
            owners: replaced(&self.owners, &keys, &part.owners),
            shared_owners: replaced(&self.shared_owners, &keys, &part.shared_owners),
            users: replaced(&self.users, &keys, &part.users),
            ingress_hosts: replaced(&self.ingress_hosts, namespaces, &part.ingress_hosts),
        }
    }
}

fn replaced<K: Clone + Ord, V: Clone>(
    all: &BTreeMap<K, V>,
    removed: &BTreeSet<K>,
    added: &BTreeMap<K, V>,
) -> BTreeMap<K, V> {
    let mut result = all.clone();
    for key in removed {
        result.remove(key);
    }
    result.extend(added.clone());
    result
}
