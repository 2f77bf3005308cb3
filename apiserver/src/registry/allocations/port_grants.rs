//! Keeps node ports apart from the ports that other namespaces are granted at the node addresses, from those of all
//! Gateways there, and from those on which programs of the machines listen.
//!
//! Invariant: of two such claims to a port, only the first commits: see [`port_fence`].

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use api::{
    json::{int, items, non_empty_str, str_field},
    meta,
    validation::names,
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
use store::Compare;

use super::{ProgramPorts, port_fence};
use crate::{
    registry::{
        node_port_range::NodePortRange,
        service_allocator::{self, ALREADY_ALLOCATED, Claims},
    },
    storage::{self, encryption::PlainSnapshot, keys},
};

/// Per address type. The load balancer controller ignores the rest, and would retry a grant that is rejected for one.
const MAX_ADDRESSES_PER_NODE: usize = 8;

/// The grants as one write to a Service sees them. Other objects are read only if the write needs them.
pub struct PortGrants<'a> {
    state: &'a PlainSnapshot<'a>,
    programs: &'a ProgramPorts,
    range: NodePortRange,
    /// The namespace of the written Service.
    namespace: &'a str,
    foreign_ports: OnceCell<BTreeSet<Port>>,
    /// Each with the name of a node that reports it.
    program_ports: OnceCell<BTreeMap<Port, String>>,
    node_addresses: OnceCell<BTreeSet<IpAddr>>,
}

impl<'a> PortGrants<'a> {
    pub fn new(
        state: &'a PlainSnapshot<'a>,
        programs: &'a ProgramPorts,
        range: NodePortRange,
        namespace: &'a str,
    ) -> PortGrants<'a> {
        PortGrants {
            state,
            programs,
            range,
            namespace,
            foreign_ports: OnceCell::new(),
            program_ports: OnceCell::new(),
            node_addresses: OnceCell::new(),
        }
    }

    /// Returns whether another namespace or a Gateway is granted a port, or a program listens on it.
    pub fn is_taken(&self, protocol: &str, number: u16) -> bool {
        let port = Port { protocol: protocol.to_owned(), number };
        self.foreign_ports().contains(&port) || self.program_ports().contains_key(&port)
    }

    /// Checks the node ports and the granted ports that a write adds, and extends the allocator's `claims`.
    pub fn guard(&self, old: &Value, new: &Value, claims: &mut Claims) -> Result<(), Status> {
        let revision = self.state.revision();
        let mut fenced = self.check_node_ports(old, new)?;
        // Widening the allocator's conditions keeps their number, which etcd limits.
        for compare in &mut claims.compare {
            if let Compare::ModRevision { key, .. } = compare
                && let Some(number) = keys::node_port_number(key)
            {
                *compare = port_fence::number_unclaimed_since(number, revision);
                fenced.remove(&number);
            }
        }
        fenced.extend(self.check_granted_ports(old, new)?);
        claims.compare.extend(port_fence::unclaimed_since(&fenced, revision));
        claims.ops.extend(port_fence::claim(&fenced));
        Ok(())
    }

    /// Returns the numbers of the added node ports. The allocator does not check one that only gains a protocol, and
    /// does not know why a port is taken.
    pub fn check_node_ports(&self, old: &Value, new: &Value) -> Result<BTreeSet<u16>, Status> {
        let previous: BTreeSet<Port> = node_ports(old).map(|(port, _)| port).collect();
        let mut added = BTreeSet::new();
        for (port, field) in node_ports(new).filter(|(port, _)| !previous.contains(port)) {
            if self.is_taken(&port.protocol, port.number) {
                let reason = match self.program_ports().get(&port) {
                    Some(node) => format!(
                        "{ALREADY_ALLOCATED}: node {node} reports that a program on its machine listens on it; stop \
                         that program, or choose another port"
                    ),
                    None => ALREADY_ALLOCATED.to_owned(),
                };
                let cause = service_allocator::invalid_port(port.number.into(), &reason, field);
                return Err(Status::invalid(core("services"), meta::name(new), vec![cause]));
            }
            added.insert(port.number);
        }
        Ok(added)
    }

    /// Returns the numbers of the added granted ports. The controller's cache may lack the latest node ports.
    fn check_granted_ports(&self, old: &Value, new: &Value) -> Result<BTreeSet<u16>, Status> {
        if old["status"] == new["status"] {
            return Ok(BTreeSet::new());
        }
        let added = &self.ports_at_nodes(&new["status"]) - &self.ports_at_nodes(&old["status"]);
        let numbers: BTreeSet<u16> = added.iter().map(|port| port.number).collect();
        let mut owner_keys = BTreeSet::new();
        for number in &numbers {
            owner_keys.extend(self.foreign_owner(*number)?);
        }
        for owner in owner_keys.iter().map(|key| self.object(key)) {
            if let Some((port, _)) = node_ports(&owner).find(|(port, _)| added.contains(port)) {
                let detail = format!("port {}/{} is a node port of another namespace", port.protocol, port.number);
                return Err(Status::conflict_because(core("services"), meta::name(new), &detail));
            }
        }
        Ok(numbers)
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
                let Some(status) = may_have_grant.then(|| stored_status(&kv.value)) else { continue };
                if keys::names(kind, &kv.key).0 != self.namespace || Grant::from_status(&status).at_listeners {
                    ports.extend(self.ports_at_nodes(&status));
                }
            }
            ports
        })
    }

    fn program_ports(&self) -> &BTreeMap<Port, String> {
        self.program_ports.get_or_init(|| self.programs.in_range(self.state, self.range))
    }

    /// Returns the ports in the node port range that a Service's status grants at the address of any node.
    fn ports_at_nodes(&self, status: &Value) -> BTreeSet<Port> {
        let Grant { mut ports, at_nodes, at_listeners, external_ips } = Grant::from_status(status);
        ports.retain(|port| self.range.contains(port.number));
        let at_all_nodes = at_nodes || at_listeners;
        if ports.is_empty() || at_all_nodes || external_ips.iter().any(|ip| self.node_addresses().contains(ip)) {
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
                addresses.extend(node_ips(&status, "InternalIP").chain(node_ips(&status, "ExternalIP")));
            }
            addresses
        })
    }

    /// Returns null for an object that is absent or unreadable.
    fn object(&self, key: &[u8]) -> Value {
        let Ok(Some(kv)) = self.state.get(key) else { return Value::Null };
        storage::codec::decode_without_managed_fields(&kv.value, kv.mod_revision).unwrap_or_default()
    }
}

/// Lists the addresses in a Node's status that the load balancer controller counts.
fn node_ips(status: &Value, address_type: &str) -> impl Iterator<Item = IpAddr> {
    let listed = items(status, "addresses").iter().filter(move |it| str_field(it, "type") == address_type);
    let valid = listed.map(|it| str_field(it, "address")).filter(|address| names::ip(address).is_empty());
    let ips = valid.filter_map(|address| address.parse::<IpAddr>().ok());
    ips.filter(|ip| !ip.is_unspecified() && !ip.is_multicast()).take(MAX_ADDRESSES_PER_NODE)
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
