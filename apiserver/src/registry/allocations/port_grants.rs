//! Keeps node ports apart from the ports that other namespaces are granted at the node addresses.
//!
//! Invariant: of two such claims to a port, only the first commits. A new grant is conditional on the allocations of
//! its ports and writes [`keys::PORT_GRANTS`], on which a new node port is conditional.

use std::{cell::OnceCell, collections::BTreeSet, net::IpAddr};

use api::{
    json::{int, items, non_empty_str, str_field},
    meta,
};
use bytes::Bytes;
use kinds::{
    built_in::core::service::{
        API_VIP_ANNOTATION,
        port_grant::{self, Grant, Port},
    },
    catalog::{built_in, core},
    status::Status,
};
use serde::Deserialize;
use serde_json::Value;
use store::{Compare, Op};

use crate::{
    NodePortRange,
    registry::service_allocator::{self, ALREADY_ALLOCATED, Claims},
    storage::{self, encryption::PlainSnapshot, keys},
};

/// The grants as one write to a Service sees them. Other objects are read only if the write needs them.
pub struct PortGrants<'a> {
    state: &'a PlainSnapshot<'a>,
    range: NodePortRange,
    /// The namespace of the written Service.
    namespace: &'a str,
    foreign_ports: OnceCell<BTreeSet<Port>>,
    node_addresses: OnceCell<BTreeSet<IpAddr>>,
}

impl<'a> PortGrants<'a> {
    pub fn new(state: &'a PlainSnapshot<'a>, range: NodePortRange, namespace: &'a str) -> PortGrants<'a> {
        PortGrants { state, range, namespace, foreign_ports: OnceCell::new(), node_addresses: OnceCell::new() }
    }

    /// Returns whether another namespace is granted a port number. As for node ports, any protocol counts.
    pub fn is_taken(&self, number: u16) -> bool {
        let is_granted = |protocol: &str| self.foreign_ports().contains(&Port { protocol: protocol.into(), number });
        ["TCP", "UDP", "SCTP"].into_iter().any(is_granted)
    }

    /// Checks the node ports and the granted ports that a write adds, and extends its transaction.
    pub fn guard(&self, old: &Value, new: &Value, claims: &mut Claims) -> Result<(), Status> {
        self.guard_node_ports(old, new, claims)?;
        self.guard_granted_ports(old, new, claims)
    }

    fn guard_node_ports(&self, old: &Value, new: &Value, claims: &mut Claims) -> Result<(), Status> {
        let previous: BTreeSet<Port> = node_ports(old).map(|(port, _)| port).collect();
        let added: Vec<(Port, String)> = node_ports(new).filter(|(port, _)| !previous.contains(port)).collect();
        if added.is_empty() {
            return Ok(());
        }
        // The allocator does not check a node port that only gains a protocol.
        if let Some((port, field)) = added.into_iter().find(|(port, _)| self.foreign_ports().contains(port)) {
            let cause = service_allocator::invalid_port(port.number.into(), ALREADY_ALLOCATED, field);
            return Err(Status::invalid(core("services"), meta::name(new), vec![cause]));
        }
        claims.compare.push(self.unchanged(Bytes::from_static(keys::PORT_GRANTS.as_bytes())));
        Ok(())
    }

    /// The controller decides from its cache, which may lack the latest node ports.
    fn guard_granted_ports(&self, old: &Value, new: &Value, claims: &mut Claims) -> Result<(), Status> {
        if old["status"] == new["status"] {
            return Ok(());
        }
        let added = &self.ports_at_nodes(&new["status"]) - &self.ports_at_nodes(&old["status"]);
        if added.is_empty() {
            return Ok(());
        }
        for port in added {
            claims.compare.push(self.unchanged(keys::node_port(port.number)));
            let Some(owner_key) = self.foreign_owner(port.number)? else { continue };
            if node_ports(&self.object(&owner_key)).any(|(node_port, _)| node_port == port) {
                let detail = format!("port {}/{} is a node port of another namespace", port.protocol, port.number);
                return Err(Status::conflict_because(core("services"), meta::name(new), &detail));
            }
            claims.compare.push(self.unchanged(owner_key));
        }
        let key = Bytes::from_static(keys::PORT_GRANTS.as_bytes());
        let value = format!("{}/{}", self.namespace, meta::name(new)).into();
        claims.ops.push(Op::Put { key, value, lease: None });
        Ok(())
    }

    /// Returns the key of the Service of another namespace that has a node port.
    fn foreign_owner(&self, number: u16) -> Result<Option<Bytes>, Status> {
        let Some(allocation) = self.state.get(&keys::node_port(number))? else { return Ok(None) };
        let owner = String::from_utf8_lossy(&allocation.value);
        let foreign = owner.split_once('/').filter(|(namespace, _)| *namespace != self.namespace);
        Ok(foreign.map(|(namespace, name)| keys::object(core("services"), namespace, name)))
    }

    fn foreign_ports(&self) -> &BTreeSet<Port> {
        self.foreign_ports.get_or_init(|| {
            let kind = core("services");
            let range = keys::collection(kind, "");
            let mut ports = BTreeSet::new();
            // An unreadable Service is not served either.
            for kv in self.state.range(&range.start, &range.end).flatten() {
                // Few Services have a grant, and a search is much cheaper than parsing.
                let may_have_grant = str::from_utf8(&kv.value).is_ok_and(|text| text.contains(port_grant::CONDITION));
                if may_have_grant && keys::names(kind, &kv.key).0 != self.namespace {
                    ports.extend(self.ports_at_nodes(&stored_status(&kv.value)));
                }
            }
            ports
        })
    }

    /// Returns the ports in the node port range that a Service's status grants at the address of any node.
    fn ports_at_nodes(&self, status: &Value) -> BTreeSet<Port> {
        let Grant { mut ports, at_nodes, external_ips } = Grant::from_status(status);
        ports.retain(|port| self.range.contains(port.number));
        if ports.is_empty() || at_nodes || external_ips.iter().any(|ip| self.node_addresses().contains(ip)) {
            ports
        } else {
            BTreeSet::new()
        }
    }

    /// Includes the API's virtual IPs, which move between servers.
    fn node_addresses(&self) -> &BTreeSet<IpAddr> {
        self.node_addresses.get_or_init(|| {
            let slices = built_in().by_plural("discovery.k8s.io", "v1", "endpointslices");
            let slice = self.object(&keys::object(slices.expect("a built-in kind"), "default", "kubernetes"));
            let vips = meta::annotation(&slice, API_VIP_ANNOTATION).unwrap_or_default().split(',');
            let mut addresses: BTreeSet<IpAddr> = vips.filter_map(|vip| vip.parse().ok()).collect();
            let range = keys::collection(core("nodes"), "");
            for kv in self.state.range(&range.start, &range.end).flatten() {
                let status = stored_status(&kv.value);
                let reported = items(&status, "addresses").iter();
                let ips = reported.filter(|it| matches!(str_field(it, "type"), "InternalIP" | "ExternalIP"));
                addresses.extend(ips.filter_map(|it| str_field(it, "address").parse::<IpAddr>().ok()));
            }
            addresses
        })
    }

    /// Returns null for an object that is absent or unreadable.
    fn object(&self, key: &[u8]) -> Value {
        let Ok(Some(kv)) = self.state.get(key) else { return Value::Null };
        storage::codec::decode_without_managed_fields(&kv.value, kv.mod_revision).unwrap_or_default()
    }

    fn unchanged(&self, key: Bytes) -> Compare {
        // Revision 0 means that the key does not exist.
        let equals = self.state.sealed(&key).map_or(0, |kv| kv.mod_revision);
        Compare::ModRevision { key, equals }
    }
}

/// Lists a Service's node ports, including that of its health check, each with its field.
fn node_ports(service: &Value) -> impl Iterator<Item = (Port, String)> {
    let port = |protocol: Option<&str>, number: Option<i64>| {
        let number = u16::try_from(number?).ok().filter(|number| *number != 0)?;
        Some(Port { protocol: protocol.unwrap_or("TCP").to_owned(), number })
    };
    let spec = &service["spec"];
    let health_check = port(None, int(spec, "healthCheckNodePort")).map(|it| (it, "spec.healthCheckNodePort".into()));
    let listed = items(spec, "ports").iter().enumerate().filter_map(move |(index, it)| {
        Some((port(non_empty_str(it, "protocol"), int(it, "nodePort"))?, format!("spec.ports[{index}].nodePort")))
    });
    listed.chain(health_check)
}

/// Parses only the status of a stored object.
fn stored_status(value: &[u8]) -> Value {
    #[derive(Deserialize)]
    struct Object {
        status: Value,
    }
    serde_json::from_slice::<Object>(value).map(|object| object.status).unwrap_or_default()
}
