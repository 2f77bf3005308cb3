//! Keeps ListenerSets, which other namespaces may write, from changing the address of any Gateway. Pure.

use api::{
    meta,
    net::gateway::{Listener, Listeners, PortUsers},
};

use super::addresses::AddressInput;

/// Rejects the listeners of ListenerSets that do not fit on the node addresses, if their Gateway is there.
pub fn reject_unavailable(listeners: &mut Listeners<'_>, cluster: &AddressInput<'_>) {
    let accepted = listeners.all_mut().iter_mut().filter(|listener| listener.rejection.is_none());
    let mut on_nodes: Vec<_> = accepted.filter(|listener| cluster.is_on_node_addresses(listener.gateway)).collect();
    on_nodes.sort_by_cached_key(|listener| !cluster.has_port(listener));
    let mut users = PortUsers::default();
    for listener in on_nodes {
        let overlaps = || users.others(listener.port, listener).any(|other| other.overlaps(listener));
        if listener.is_of_set() && (cluster.is_taken(listener) || overlaps()) {
            listener.rejection = Some("PortUnavailable");
        } else {
            users.add(listener.port, *listener);
        }
    }
}

/// Returns the listeners for the Services of Gateways. Only its own listeners decide on a new Gateway's address.
pub fn to_expose<'a>(listeners: &Listeners<'a>, cluster: &AddressInput<'_>) -> Vec<Listener<'a>> {
    let all = listeners.all().iter().copied();
    all.filter(|listener| !listener.is_of_set() || cluster.services.contains_key(meta::uid(listener.gateway))).collect()
}
