//! Merges the listeners of ListenerSets into those of their Gateways. <https://gateway-api.sigs.k8s.io/geps/gep-1713/>

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    ptr,
};

use serde_json::Value;

use super::{GROUP, GatewayGraph, Listener, Reference, listeners};
use crate::{json::non_empty_str, meta};

/// How many ports the ListenerSets of one namespace may add to a Gateway: as many as a Gateway can have itself. Each
/// may take a node port for the Gateway's Service.
const MAX_ADDED_PORTS: usize = 64;

/// The listeners of all built-in Gateways, and of the ListenerSets that they allow.
#[derive(Default)]
pub struct Listeners<'a> {
    /// In the order of precedence: those of Gateways, then those of ListenerSets, each oldest first.
    all: Vec<Listener<'a>>,
    /// Positions in `all`, by the [`identity`] of the owner.
    by_owner: BTreeMap<usize, Range<usize>>,
}

/// The accepted listeners of one Gateway so far.
#[derive(Default)]
struct Merged<'a> {
    /// The first listener and all hostnames of each port.
    ports: BTreeMap<(u16, &'static str), (Listener<'a>, BTreeSet<&'a str>)>,
    /// By the namespace of the ListenerSets.
    added_ports: BTreeMap<&'a str, usize>,
}

impl<'a> GatewayGraph<'a> {
    pub fn listeners(self) -> Listeners<'a> {
        let gateways = self.gateways().into_iter().map(|gateway| (gateway, gateway));
        let sets = self.list_objects("listenersets").into_iter().filter(|set| self.is_allowed_set(set));
        let mut by_gateway: BTreeMap<usize, Merged<'a>> = BTreeMap::new();
        let mut result = Listeners::default();
        for (owner, gateway) in gateways.chain(sets.filter_map(|set| Some((set, self.parent_of_set(set)?)))) {
            let merged = by_gateway.entry(identity(gateway)).or_default();
            let start = result.all.len();
            // A listener that loses to an earlier object does not conflict with its neighbors.
            let mut remaining = listeners(owner);
            remaining.retain(|listener| merged.conflict(listener).is_none());
            for mut listener in listeners(owner) {
                listener.gateway = gateway;
                listener.rejection = merged.conflict(&listener).or_else(|| listener.rejection_reason(&remaining));
                if listener.rejection.is_none() {
                    listener.rejection = merged.add(listener).err();
                }
                result.all.push(listener);
            }
            result.by_owner.insert(identity(owner), start..result.all.len());
        }
        result
    }

    /// Returns the built-in Gateway that a ListenerSet names, whether or not it allows the set.
    pub fn parent_of_set(self, set: &Value) -> Option<&'a Value> {
        let to = Reference::parse(&set["spec"]["parentRef"], (GROUP, "Gateway"), meta::namespace(set));
        self.built_in_gateway(&to).filter(|gateway| meta::deletion_timestamp(gateway).is_none())
    }

    /// Whether a built-in Gateway's `allowedListeners` admits a ListenerSet. By default it admits none.
    pub fn is_allowed_set(self, set: &Value) -> bool {
        self.parent_of_set(set).is_some_and(|gateway| {
            let from = &gateway["spec"]["allowedListeners"]["namespaces"];
            non_empty_str(from, "from").is_some() && self.selects(from, gateway, meta::namespace(set))
        })
    }
}

impl<'a> Listeners<'a> {
    pub fn all(&self) -> &[Listener<'a>] {
        &self.all
    }

    pub fn all_mut(&mut self) -> &mut [Listener<'a>] {
        &mut self.all
    }

    /// Returns the listeners in the spec of a Gateway or ListenerSet of the same graph.
    pub fn of(&self, owner: &Value) -> &[Listener<'a>] {
        &self.all[self.by_owner.get(&identity(owner)).cloned().unwrap_or_default()]
    }
}

impl<'a> Merged<'a> {
    fn conflict(&self, listener: &Listener<'a>) -> Option<&'static str> {
        listener.protocol?;
        let (first, hosts) = self.ports.get(&(listener.port, listener.transport()))?;
        if !first.is_compatible(listener) {
            return Some("ProtocolConflict");
        }
        hosts.contains(listener.host).then_some("HostnameConflict")
    }

    fn add(&mut self, listener: Listener<'a>) -> Result<(), &'static str> {
        let port = (listener.port, listener.transport());
        if listener.is_of_set() && !self.ports.contains_key(&port) {
            let added = self.added_ports.entry(meta::namespace(listener.owner)).or_default();
            if *added == MAX_ADDED_PORTS {
                return Err("TooManyListeners");
            }
            *added += 1;
        }
        let (_, hosts) = self.ports.entry(port).or_insert((listener, BTreeSet::new()));
        hosts.insert(listener.host);
        Ok(())
    }
}

/// Identifies an object within its graph. Manifests that have not been applied have no UID.
fn identity(object: &Value) -> usize {
    ptr::from_ref(object).addr()
}
