//! Finds the EndpointSlices of a policy's peer. Nodes do not watch each other's pods: a controller resolves the peer's
//! selectors, and publishes the matching pod IPs. Pure.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use api::net::ip_family::Family;
use shared::{
    network_policy::{PeerSetId, Rule},
    views::endpoint_slice::EndpointSlice,
};

/// A policy's namespace and UID.
pub type Owner<'s> = (&'s str, &'s str);

/// Identifies the slices that list one peer. Slices in other namespaces cannot add to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerSource {
    Set {
        namespace: String,
        id: PeerSetId,
    },
    /// A policy's own copy of a set, which servers write for nodes that read no peer sets. See `api::release_0_3_0`.
    Copy {
        namespace: String,
        policy_uid: String,
        peer_id: String,
    },
}

impl PeerSource {
    pub fn of_slice(slice: &EndpointSlice) -> Option<PeerSource> {
        let peer = slice.peer.as_ref()?;
        let namespace = slice.identity.key.namespace.clone();
        Some(match PeerSetId::parse(&peer.peer_id) {
            Some(id) => PeerSource::Set { namespace, id },
            None => PeerSource::Copy { namespace, policy_uid: peer.owner_uid.clone(), peer_id: peer.peer_id.clone() },
        })
    }
}

pub struct PeerSlices<'s> {
    /// Those of one IP family. A source that has slices only in the other has an empty entry.
    by_source: HashMap<PeerSource, Vec<&'s EndpointSlice>>,
    /// The copies that are being created or deleted.
    incomplete: HashSet<PeerSource>,
    /// What [`PeerSlices::source`] has looked for.
    pub consulted: BTreeSet<PeerSource>,
}

impl<'s> PeerSlices<'s> {
    pub fn new(family: Family, slices: &'s [Arc<EndpointSlice>]) -> PeerSlices<'s> {
        let mut by_source: HashMap<PeerSource, Vec<&EndpointSlice>> = HashMap::new();
        let mut incomplete = HashSet::new();
        for slice in slices {
            if let Some(source) = PeerSource::of_slice(slice) {
                if slice.peer.as_ref().is_some_and(|peer| peer.is_incomplete) {
                    incomplete.insert(source.clone());
                }
                by_source.entry(source).or_default().extend((slice.family == Some(family)).then_some(&**slice));
            }
        }
        PeerSlices { by_source, incomplete, consulted: BTreeSet::new() }
    }

    /// Returns where a rule's peer is listed, or `None` for an `ipBlock`. A copy comes first: while a server of 0.3.0
    /// leads, every peer has one, and the sets are stale. Only an incomplete copy yields to an existing set.
    /// See `api::release_0_3_0`.
    pub fn source(&mut self, (namespace, uid): Owner<'_>, rule: &Rule<'_>, index: usize) -> Option<PeerSource> {
        let id = rule.peer_set(index)?;
        let set = PeerSource::Set { namespace: id.slice_namespace(namespace).to_owned(), id };
        let copy = PeerSource::Copy {
            namespace: namespace.to_owned(),
            policy_uid: uid.to_owned(),
            peer_id: rule.peer_id(index),
        };
        self.consulted.extend([set.clone(), copy.clone()]);
        let yields_to_set = self.incomplete.contains(&copy) && self.by_source.contains_key(&set);
        Some(if self.by_source.contains_key(&copy) && !yields_to_set { copy } else { set })
    }

    pub fn of(&self, source: &PeerSource) -> impl Iterator<Item = &'s EndpointSlice> {
        self.by_source.get(source).into_iter().flatten().copied()
    }
}
