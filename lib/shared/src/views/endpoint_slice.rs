//! A compact EndpointSlice with only the fields that nodes need for service routing and DNS.
//!
//! Every node caches all slices. A full endpoint decodes to about 600 bytes, mostly its pod reference; this one takes
//! 32.

use std::{collections::BTreeSet, iter, net::IpAddr, sync::Arc};

use api::{
    net::ip_family::Family,
    well_known::{LAST_CHANGE_ANNOTATION, SERVER_HINTS_ANNOTATION, SERVERS_ANNOTATION, SERVICE_NAME_LABEL},
};
use client::{
    Cached, IdentityRef,
    decode::ObjectIdentity,
    object::{self, Key},
};
use k8s_openapi::{
    api::discovery::v1::{self as full, EndpointConditions},
    jiff::Timestamp,
};
use parking_lot::Mutex;
use serde::Deserialize;

use crate::{
    network_policy::{INCOMPLETE, MANAGED_BY, MANAGER, PEER},
    views::service::{Protocol, port_number},
};

/// Marks the slice of a headless Service: it is used for DNS only, and no cluster IP routes to it.
pub const HEADLESS: &str = "service.kubernetes.io/headless";

/// The `managed-by` label value on the slices of Gateway Services.
pub const GATEWAY_MANAGER: &str = "gateway-controller.minik8s.io";

/// The `managed-by` label value on the slices that list the pods of a Service's selector.
pub const SELECTOR_MANAGER: &str = "endpointslice-controller.k8s.io";

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "full::EndpointSlice")]
pub struct EndpointSlice {
    pub identity: ObjectIdentity,
    /// The name of the Service, in the slice's namespace.
    service: Option<Box<str>>,
    /// Set if the slice lists the addresses of a NetworkPolicy peer.
    pub peer: Option<Box<PolicyPeerRef>>,
    /// Whether the slice has the [`HEADLESS`] label.
    pub is_headless: bool,
    /// Whether the slice lists a Gateway's ports on the nodes.
    pub is_of_gateway: bool,
    /// Whether the EndpointSlice controller maintains it. It then lists only pods of its own namespace. The
    /// controller deletes a forged slice, but a finalizer can keep that, so one that is being deleted does not count.
    pub is_of_selector: bool,
    /// `None` for FQDN slices. Their endpoints are dropped, so that a name such as `127.0.0.1` is not mistaken for an
    /// IP address.
    pub family: Option<Family>,
    pub endpoints: Box<[Endpoint]>,
    pub ports: Box<[Port]>,
    /// The last-change trigger time that the EndpointSlice controller recorded.
    pub last_change_time: Option<Timestamp>,
    /// On the `kubernetes` Service's slice: the comma-separated URLs of the API servers.
    pub servers: Option<Box<str>>,
    /// On the same slice: the value of [`SERVER_HINTS_ANNOTATION`].
    pub server_hints: Option<Box<str>>,
}

/// Identifies a peer of a NetworkPolicy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyPeerRef {
    /// The UID of the slice's namespace, or that of the policy whose copy it is.
    pub owner_uid: String,
    /// The value of [`PEER`].
    pub peer_id: String,
    /// Whether the slice has the [`INCOMPLETE`] label.
    pub is_incomplete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// Empty for an unnamed port.
    pub name: Box<str>,
    pub protocol: Protocol,
    pub number: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The first address. All addresses of an endpoint are interchangeable.
    pub ip: IpAddr,
    pub state: EndpointState,
    details: Arc<EndpointDetails>,
}

/// The fields that most endpoints on one node have in common. Interned.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct EndpointDetails {
    node: Option<String>,
    extra_ips: Vec<IpAddr>,
    hostname: Option<String>,
    for_nodes: Vec<String>,
    for_zones: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointState {
    Ready,
    /// Terminating but still serving.
    Terminating,
    NotReady,
}

impl EndpointSlice {
    pub fn service(&self) -> Option<Key> {
        Some(Key::new(&self.identity.key.namespace, self.service.as_deref()?))
    }

    /// Resolves a named port of the Service or NetworkPolicy to its number in this slice.
    pub fn port(&self, name: &str, protocol: Protocol) -> Option<u16> {
        self.ports.iter().find(|port| *port.name == *name && port.protocol == protocol)?.number
    }

    pub fn ready(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(|endpoint| endpoint.state == EndpointState::Ready)
    }
}

impl From<full::EndpointSlice> for EndpointSlice {
    fn from(full: full::EndpointSlice) -> EndpointSlice {
        let family = Family::parse(&full.address_type);
        let owner = object::controller(&full).filter(|_| object::label(&full, MANAGED_BY) == Some(MANAGER));
        let peer = owner.zip(object::label(&full, PEER));
        let port = |port: &full::EndpointPort| {
            let (name, number) = (port.name.as_deref().unwrap_or_default().into(), port.port.and_then(port_number));
            Some(Port { name, protocol: Protocol::parse(port.protocol.as_deref())?, number })
        };
        EndpointSlice {
            identity: ObjectIdentity::of(&full),
            service: object::label(&full, SERVICE_NAME_LABEL).map(Box::from),
            peer: peer.map(|(owner, name)| {
                let is_incomplete = object::label(&full, INCOMPLETE).is_some();
                Box::new(PolicyPeerRef { owner_uid: owner.uid.clone(), peer_id: name.to_owned(), is_incomplete })
            }),
            is_headless: object::label(&full, HEADLESS).is_some(),
            is_of_gateway: object::label(&full, MANAGED_BY) == Some(GATEWAY_MANAGER),
            is_of_selector: object::label(&full, MANAGED_BY) == Some(SELECTOR_MANAGER) && !object::is_deleting(&full),
            family,
            ports: full.ports.iter().flatten().filter_map(port).collect(),
            last_change_time: object::annotation(&full, LAST_CHANGE_ANNOTATION).and_then(|time| time.parse().ok()),
            servers: object::annotation(&full, SERVERS_ANNOTATION).map(Box::from),
            server_hints: object::annotation(&full, SERVER_HINTS_ANNOTATION).map(Box::from),
            endpoints: full.endpoints.iter().flatten().filter(|_| family.is_some()).filter_map(Endpoint::of).collect(),
        }
    }
}

impl Cached for EndpointSlice {
    type ApiType = full::EndpointSlice;

    fn compact(full: full::EndpointSlice) -> EndpointSlice {
        full.into()
    }

    fn identity(&self) -> IdentityRef<'_> {
        self.identity.as_identity_ref()
    }
}

impl Endpoint {
    /// Returns `None` if the endpoint has no IP address.
    fn of(full: &full::Endpoint) -> Option<Endpoint> {
        let mut ips = full.addresses.iter().filter_map(|text| text.parse().ok());
        let (ip, hints) = (ips.next()?, full.hints.iter());
        let details = EndpointDetails {
            node: full.node_name.clone(),
            extra_ips: ips.collect(),
            hostname: full.hostname.clone().filter(|name| !name.is_empty()),
            for_nodes: hints.clone().flat_map(|it| it.for_nodes.iter().flatten()).map(|it| it.name.clone()).collect(),
            for_zones: hints.flat_map(|it| it.for_zones.iter().flatten()).map(|it| it.name.clone()).collect(),
        };
        Some(Endpoint {
            ip,
            state: EndpointState::of(full.conditions.as_ref()),
            details: DETAILS.lock().intern(details),
        })
    }

    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        iter::once(self.ip).chain(self.details.extra_ips.iter().copied())
    }

    pub fn node(&self) -> Option<&str> {
        self.details.node.as_deref()
    }

    pub fn hostname(&self) -> Option<&str> {
        self.details.hostname.as_deref()
    }

    /// Returns the nodes and the zones in the endpoint's topology hints.
    pub fn hints(&self) -> [&[String]; 2] {
        [&self.details.for_nodes, &self.details.for_zones]
    }
}

impl EndpointState {
    /// An absent condition counts as ready.
    pub fn of(conditions: Option<&EndpointConditions>) -> EndpointState {
        match conditions {
            Some(EndpointConditions { ready: Some(false), serving: Some(true), terminating: Some(true) }) => {
                EndpointState::Terminating
            }
            Some(EndpointConditions { ready: Some(false), .. }) => EndpointState::NotReady,
            _ => EndpointState::Ready,
        }
    }
}

static DETAILS: Mutex<DetailsInterner> = Mutex::new(DetailsInterner::new());

/// Stores each distinct value once.
struct DetailsInterner {
    interned: BTreeSet<Arc<EndpointDetails>>,
    /// The size at which unreferenced entries are next dropped.
    prune_at: usize,
}

impl DetailsInterner {
    const MIN_PRUNE_SIZE: usize = 64;

    const fn new() -> DetailsInterner {
        DetailsInterner { interned: BTreeSet::new(), prune_at: DetailsInterner::MIN_PRUNE_SIZE }
    }

    fn intern(&mut self, details: EndpointDetails) -> Arc<EndpointDetails> {
        if let Some(interned) = self.interned.get(&details) {
            return Arc::clone(interned);
        }
        if self.interned.len() >= self.prune_at {
            self.interned.retain(|details| Arc::strong_count(details) > 1);
            self.prune_at = (2 * self.interned.len()).max(DetailsInterner::MIN_PRUNE_SIZE);
        }
        let details = Arc::new(details);
        self.interned.insert(Arc::clone(&details));
        details
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn endpoints(address_type: &str, endpoint: &Value) -> Box<[Endpoint]> {
        let slice = json!({"addressType": address_type, "endpoints": [endpoint]});
        from_value::<EndpointSlice>(slice).expect("a slice").endpoints
    }

    #[test]
    fn endpoint_is_compact_and_keeps_its_fields() {
        assert_eq!(size_of::<Endpoint>(), 32);
        let input = json!({"addresses": ["fd00::1", "fd00::2"], "hostname": "h", "nodeName": "n",
            "hints": {"forZones": [{"name": "z"}]}});
        let endpoint = &endpoints("IPv6", &input)[0];
        assert_eq!(endpoint.ips().map(|ip| ip.to_string()).collect::<Vec<_>>(), ["fd00::1", "fd00::2"]);
        assert_eq!((endpoint.hostname(), endpoint.node()), (Some("h"), Some("n")));
        assert_eq!(endpoint.hints(), [&[][..], &["z".to_owned()]]);
        assert_eq!(endpoints("IPv4", &json!({"addresses": ["10.0.0.1"], "hints": {}}))[0].details, Arc::default());
    }

    #[test]
    fn fqdn_endpoints_are_dropped() {
        assert_eq!(*endpoints("IPv4", &json!({"addresses": ["example.org"]})), []);
        assert_eq!(*endpoints("FQDN", &json!({"addresses": ["127.0.0.1"]})), []);
    }

    #[test]
    fn interned_details_live_while_referenced() {
        let (mut interner, on_node) = (DetailsInterner::new(), |node: &str| EndpointDetails {
            node: Some(node.to_owned()),
            ..EndpointDetails::default()
        });
        let retained = interner.intern(on_node("stays"));
        (0..10 * DetailsInterner::MIN_PRUNE_SIZE).for_each(|i| drop(interner.intern(on_node(&i.to_string()))));
        assert!(interner.interned.len() <= DetailsInterner::MIN_PRUNE_SIZE);
        assert!(Arc::ptr_eq(&retained, &interner.intern(on_node("stays"))));
    }
}
