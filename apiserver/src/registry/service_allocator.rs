//! Allocates ClusterIPs and node ports. Pure: the caller reports what is taken and commits the result with the Service,
//! so no address is allocated twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use api::{
    json::{int, items, non_empty_str, str_field},
    meta::{
        self,
        cause::{Cause, CauseReason},
    },
    net::{
        cidr::Cidr,
        ip_family::{Family, HasIpFamily},
    },
};
use bytes::Bytes;
use kinds::{kind::Kind, status::Status};
use serde_json::{Value, json};
use store::{Compare, Op};

use crate::{registry::node_port_range::NodePortRange, storage::keys};

/// Bounds on the number of low addresses in a range (the static band). They are allocated last, so that static IPs
/// rarely collide.
const MAX_STATIC_BAND: u32 = 256;
const MIN_STATIC_BAND: u32 = 16;

/// What Services are allocated from: the service CIDRs and the node port range.
#[derive(Debug)]
pub struct Pool {
    pub networks: Vec<Cidr>,
    /// Allocated only on explicit request.
    pub dns: IpAddr,
    pub node_ports: NodePortRange,
}

impl Pool {
    fn cidrs_of(&self, family: Family) -> impl Iterator<Item = Cidr> {
        self.networks.iter().copied().filter(move |network| network.family() == family)
    }
}

/// What a Service cannot be allocated.
#[derive(Clone, Copy)]
pub struct Taken<'a> {
    /// Whether the key of an allocation exists.
    pub is_allocated: &'a dyn Fn(&[u8]) -> bool,
    /// Whether another namespace or a program has a protocol and port number at the node addresses.
    pub is_granted: &'a dyn Fn(&str, u16) -> bool,
}

impl Taken<'_> {
    fn has_port(self, number: u16, protocols: &BTreeSet<String>) -> bool {
        (self.is_allocated)(&keys::node_port(number)) || protocols.iter().any(|it| (self.is_granted)(it, number))
    }
}

/// Extra conditions and operations for a write's transaction.
#[derive(Debug, Default, PartialEq)]
pub struct Claims {
    pub compare: Vec<Compare>,
    pub ops: Vec<Op>,
}

/// A Service's allocations.
#[derive(Debug, Default, PartialEq)]
struct Allocated {
    ips: BTreeSet<IpAddr>,
    ports: BTreeSet<u16>,
}

/// Allocates for `new` (`None` on delete) and returns what to claim and release. Reports only the first failure, as
/// Kubernetes does.
pub fn allocate(
    kind: &Kind,
    pool: &Pool,
    old: Option<&Value>,
    new: Option<&mut Value>,
    taken: Taken<'_>,
    random: u64,
) -> Result<Claims, Status> {
    let previous = old.map(allocated).unwrap_or_default();
    let Some(new) = new else { return Ok(claims(&previous, &Allocated::default(), "")) };
    // The addresses that the Service already has are not checked below, since validation rejects changes to them.
    let existing_count = old.map_or(0, |old| items(&old["spec"], "clusterIPs").len());
    let allocation = cluster_ips(pool, existing_count, new, taken.is_allocated, random)
        .and_then(|()| node_ports(pool.node_ports, &previous, new, taken, random))
        .and_then(|()| health_check_port(pool.node_ports, &previous, new, taken, random));
    allocation.map_err(|cause| Status::invalid(kind, meta::name(new), vec![cause]))?;
    let owner = format!("{}/{}", meta::namespace(new), meta::name(new));
    Ok(claims(&previous, &allocated(new), &owner))
}

fn claims(previous: &Allocated, current: &Allocated, owner: &str) -> Claims {
    let keys = |allocated: &Allocated| -> BTreeSet<Bytes> {
        let ips = allocated.ips.iter().map(|ip| keys::cluster_ip(*ip));
        ips.chain(allocated.ports.iter().map(|port| keys::node_port(*port))).collect()
    };
    let (previous, current) = (keys(previous), keys(current));
    let mut out = Claims::default();
    for key in current.difference(&previous) {
        // Revision 0 means that the key does not exist.
        out.compare.push(Compare::ModRevision { key: key.clone(), equals: 0 });
        out.ops.push(Op::Put { key: key.clone(), value: Bytes::copy_from_slice(owner.as_bytes()), lease: None });
    }
    for key in previous.difference(&current) {
        out.ops.push(Op::Delete { start: key.clone(), end: None });
    }
    out
}

fn allocated(service: &Value) -> Allocated {
    let spec = &service["spec"];
    let ips = items(spec, "clusterIPs").iter().chain([&spec["clusterIP"]]);
    let ips = ips.filter(|_| has_addresses(spec.get("type"))).filter_map(|ip| ip.as_str()?.parse().ok()).collect();
    let ports =
        items(spec, "ports").iter().map(|port| int(port, "nodePort")).chain([int(spec, HEALTH_CHECK_PORT_FIELD)]);
    let ports = ports.filter_map(|port| u16::try_from(port?).ok()).filter(|port| *port != 0);
    Allocated { ips, ports: ports.filter(|_| may_have_node_ports(service)).collect() }
}

fn service_type(service: &Value) -> &str {
    service["spec"]["type"].as_str().unwrap_or("ClusterIP")
}

/// Whether a Service of this type has ClusterIPs. ExternalName has none, and validation rejects any that it sets.
fn has_addresses(service_type: Option<&Value>) -> bool {
    service_type.is_none_or(|kind| kind != "ExternalName")
}

fn may_have_node_ports(service: &Value) -> bool {
    matches!(service_type(service), "NodePort" | "LoadBalancer")
}

/// Whether unset node ports are allocated.
fn gets_node_ports(service: &Value) -> bool {
    match service_type(service) {
        "NodePort" => true,
        "LoadBalancer" => service["spec"]["allocateLoadBalancerNodePorts"] != false,
        _ => false,
    }
}

const HEALTH_CHECK_PORT_FIELD: &str = "healthCheckNodePort";

fn needs_health_check(service: &Value) -> bool {
    service_type(service) == "LoadBalancer" && service["spec"]["externalTrafficPolicy"] == "Local"
}

/// Allocates an address for each IP family that lacks one.
fn cluster_ips(
    pool: &Pool,
    existing_count: usize,
    new: &mut Value,
    taken: &dyn Fn(&[u8]) -> bool,
    random: u64,
) -> Result<(), Cause> {
    let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
    if !has_addresses(spec.get("type")) {
        return Ok(());
    }
    let strings = |key: &str| -> Vec<String> {
        let values = spec.get(key).and_then(Value::as_array).into_iter().flatten();
        values.filter_map(|text| Some(text.as_str()?.to_owned())).collect()
    };
    let single = spec.get("clusterIP").and_then(Value::as_str).filter(|ip| !ip.is_empty()).map(str::to_owned);
    let mut requested = strings("clusterIPs");
    if requested.is_empty() {
        requested.extend(single);
    }
    if requested.first().is_some_and(|first| first == "None") {
        spec.insert("clusterIPs".into(), json!(["None"]));
        spec.insert("clusterIP".into(), "None".into());
        return Ok(());
    }
    let reject = |ip: &str, reason: String| {
        let message = format!("Invalid value: [\"{ip}\"]: failed to allocate IP {ip}: {reason}");
        Err(Cause { reason: CauseReason::FieldValueInvalid, message, field: "spec.clusterIPs".into() })
    };
    for text in requested.iter().skip(existing_count) {
        // Validation rejects malformed addresses.
        let Ok(ip) = text.parse::<IpAddr>() else { continue };
        let mut networks = pool.cidrs_of(Family::of(ip)).peekable();
        if let Some(first) = networks.peek().copied()
            && !networks.any(|network| is_allocatable(network, ip))
        {
            return reject(text, format!("the provided IP is not in the valid range {first}"));
        }
        if taken(&keys::cluster_ip(ip)) {
            return reject(text, "provided IP is already allocated".into());
        }
    }
    let families = strings("ipFamilies");
    for family in families.iter().skip(requested.len()).filter_map(|name| Family::parse(name)) {
        match pick_ip(pool, family, taken, random) {
            Some(ip) => requested.push(ip.to_string()),
            None => return reject("", "range is full".into()),
        }
    }
    if let Some(first) = requested.first() {
        spec.insert("clusterIP".into(), first.as_str().into());
        spec.insert("clusterIPs".into(), requested.into());
    }
    Ok(())
}

/// Whether an address is in the range and is neither its network nor its broadcast address.
fn is_allocatable(network: Cidr, ip: IpAddr) -> bool {
    network.contains(ip) && ip != network.base() && (ip.is_ipv6() || ip != network.last())
}

/// Finds a free address from a random start, so that concurrent allocations rarely collide.
fn pick_ip(pool: &Pool, family: Family, taken: &dyn Fn(&[u8]) -> bool, random: u64) -> Option<IpAddr> {
    let is_free = |ip: &IpAddr| *ip != pool.dns && !taken(&keys::cluster_ip(*ip));
    pool.cidrs_of(family).find_map(|network| {
        let size = network.len();
        let band = (size / 16).clamp(MIN_STATIC_BAND.min(size / 2), MAX_STATIC_BAND);
        // Search the upper part of the range first and the static band last. Both exclude the network and broadcast
        // addresses.
        let (upper, lower) = (band..size - 1, 1..band);
        // The smallest ranges have no usable address.
        let start = random.checked_rem(u64::from(upper.end - upper.start))? as u32 + upper.start;
        let order = (start..upper.end).chain(upper.start..start).chain(lower);
        order.filter_map(|n| network.nth(n)).find(is_free)
    })
}

fn node_ports(
    range: NodePortRange,
    previous: &Allocated,
    new: &mut Value,
    taken: Taken<'_>,
    random: u64,
) -> Result<(), Cause> {
    let gets_ports = gets_node_ports(new);
    if !may_have_node_ports(new) {
        return Ok(());
    }
    let mut own_ports: BTreeSet<u16> = allocated(new).ports;
    let mut seen_ports = BTreeSet::new();
    let Some(ports) = new.pointer_mut("/spec/ports").and_then(Value::as_array_mut) else { return Ok(()) };
    // In a new Service, the protocols of one port share a node port.
    let is_new = *previous == Allocated::default();
    let request = |port: &Value| Some((int(port, "port"), int(port, "nodePort").filter(|number| *number != 0)?));
    let mut by_port: BTreeMap<Option<i64>, i64> = ports.iter().rev().filter_map(request).collect();
    let protocol = |port: &Value| non_empty_str(port, "protocol").unwrap_or("TCP").to_owned();
    let mut sharing_protocols: BTreeMap<Option<i64>, BTreeSet<String>> = BTreeMap::new();
    for port in ports.iter().filter(|_| is_new) {
        sharing_protocols.entry(int(port, "port")).or_default().insert(protocol(port));
    }
    for (i, port) in ports.iter_mut().enumerate() {
        let requested = int(port, "nodePort").unwrap_or_default();
        if requested == 0 && !gets_ports {
            continue;
        }
        let is_duplicate = requested != 0 && !seen_ports.insert((requested, str_field(port, "protocol").to_owned()));
        let shared = by_port.get(&int(port, "port")).filter(|_| is_new && requested == 0);
        let requested = shared.copied().unwrap_or(requested);
        let own_protocol = BTreeSet::from([protocol(port)]);
        let protocols = sharing_protocols.get(&int(port, "port")).filter(|_| requested == 0).unwrap_or(&own_protocol);
        let is_free = |number: u16| !taken.has_port(number, protocols);
        let allocated_port = node_port(range, requested, previous, &own_ports, &is_free, random.wrapping_add(i as u64));
        let allocated_port = if is_duplicate { Err(ALREADY_ALLOCATED.to_owned()) } else { allocated_port };
        let allocated_port =
            allocated_port.map_err(|reason| invalid_port(requested, &reason, format!("spec.ports[{i}].nodePort")))?;
        own_ports.insert(allocated_port);
        by_port.entry(int(port, "port")).or_insert(allocated_port.into());
        port["nodePort"] = allocated_port.into();
    }
    Ok(())
}

fn health_check_port(
    range: NodePortRange,
    previous: &Allocated,
    new: &mut Value,
    taken: Taken<'_>,
    random: u64,
) -> Result<(), Cause> {
    if !needs_health_check(new) {
        return Ok(());
    }
    let (requested, own_ports) = (int(&new["spec"], HEALTH_CHECK_PORT_FIELD).unwrap_or_default(), allocated(new).ports);
    let protocols = BTreeSet::from(["TCP".to_owned()]);
    let is_free = |number: u16| !taken.has_port(number, &protocols);
    // Offset the search past the Service's own node ports.
    let allocated_port =
        node_port(range, requested, previous, &own_ports, &is_free, random.wrapping_add(own_ports.len() as u64));
    new["spec"][HEALTH_CHECK_PORT_FIELD] = allocated_port
        .map_err(|reason| invalid_port(requested, &reason, format!("spec.{HEALTH_CHECK_PORT_FIELD}")))?
        .into();
    Ok(())
}

pub fn invalid_port(requested: i64, reason: &str, field: String) -> Cause {
    Cause { reason: CauseReason::FieldValueInvalid, message: format!("Invalid value: {requested}: {reason}"), field }
}

pub const ALREADY_ALLOCATED: &str = "provided port is already allocated";

/// Returns the requested port, or a free one for 0.
fn node_port(
    range: NodePortRange,
    requested: i64,
    previous: &Allocated,
    own_ports: &BTreeSet<u16>,
    is_free: &dyn Fn(u16) -> bool,
    random: u64,
) -> Result<u16, String> {
    match u16::try_from(requested) {
        Ok(0) => {
            let mut candidates = range.candidates(random);
            candidates
                .find(|port| !own_ports.contains(port) && is_free(*port))
                .ok_or("every node port is taken".to_owned())
        }
        Ok(requested) if previous.ports.contains(&requested) => Ok(requested),
        Ok(requested) if range.contains(requested) => {
            Some(requested).filter(|port| is_free(*port)).ok_or(ALREADY_ALLOCATED.to_owned())
        }
        _ => Err(format!("provided port is not in the valid range. The range of valid ports is {range}")),
    }
}

#[cfg(test)]
mod tests {
    use kinds::kind::{Context, UpdateScope};

    use super::*;

    fn pool() -> Pool {
        let networks = ["10.96.0.0/24", "fd00:96::/120", "10.97.0.0/28"].map(|network| network.parse().unwrap());
        Pool { networks: networks.into(), dns: "10.96.0.10".parse().unwrap(), node_ports: NodePortRange::default() }
    }

    fn without_grants(is_allocated: &dyn Fn(&[u8]) -> bool) -> Taken<'_> {
        Taken { is_allocated, is_granted: &|_, _| false }
    }

    /// Allocates with 5 as the random number, so searches start at node port 30091 and at address 21 of a range: 5 past
    /// their static bands of 86 and 16.
    fn run(old: Option<&Value>, mut new: Option<&mut Value>, taken: &[&str]) -> Result<Claims, Status> {
        let kind = kinds::catalog::core("services");
        if let (Some(old), Some(new)) = (old, &mut new) {
            let context = Context { now: 0, user: "", uid: "", groups: &[], extra: &[] };
            kind.strategy.prepare_update(new, old, UpdateScope::Main, &context);
        }
        allocate(kind, &pool(), old, new, without_grants(&|key| taken.iter().any(|t| t.as_bytes() == key)), 5)
    }

    fn service(service_type: &str, ip: &str, ports: Value) -> Value {
        json!({"metadata": {"name": "s", "namespace": "n"},
            "spec": {"type": service_type, "clusterIP": ip, "ipFamilies": ["IPv4"], "ports": ports}})
    }

    /// Lists the keys that are claimed (`+`) and released (`-`).
    fn written(claims: &Claims) -> Vec<String> {
        let key = |op: &Op| match op {
            Op::Put { key, .. } => format!("+{}", String::from_utf8_lossy(key)),
            Op::Delete { start, .. } => format!("-{}", String::from_utf8_lossy(start)),
            Op::Range { .. } | Op::Update { .. } | Op::Txn(_) => String::new(),
        };
        claims.ops.iter().map(key).collect()
    }

    #[test]
    fn local_load_balancer_gets_health_check_port() {
        let local = |port: Value| {
            let mut s = service("LoadBalancer", "10.96.0.30", json!([{"port": 80, "nodePort": 30080}]));
            s["spec"]["externalTrafficPolicy"] = "Local".into();
            s["spec"][HEALTH_CHECK_PORT_FIELD] = port;
            s
        };
        // The Service's one node port moves the start of the search to 30092, which is taken.
        let mut new = local(json!(0));
        let claims = run(None, Some(&mut new), &["/allocations/nodeport/30092"]).unwrap();
        assert_eq!(new["spec"][HEALTH_CHECK_PORT_FIELD], 30093);
        assert!(written(&claims).contains(&"+/allocations/nodeport/30093".to_owned()), "{claims:?}");
        // An update keeps it; changing the policy releases it.
        let mut unchanged = local(json!(0));
        assert_eq!(run(Some(&new), Some(&mut unchanged), &["/allocations/nodeport/30093"]).unwrap(), Claims::default());
        assert_eq!(unchanged["spec"][HEALTH_CHECK_PORT_FIELD], 30093);
        let mut cluster = new.clone();
        cluster["spec"]["externalTrafficPolicy"] = "Cluster".into();
        assert_eq!(written(&run(Some(&new), Some(&mut cluster), &[]).unwrap()), ["-/allocations/nodeport/30093"]);
        assert_eq!(cluster["spec"].get(HEALTH_CHECK_PORT_FIELD), None);
        for (port, taken_key) in [(80, ""), (-1, ""), (30009, "/allocations/nodeport/30009")] {
            let mut invalid = local(json!(port));
            let status = run(None, Some(&mut invalid), &[taken_key]).unwrap_err();
            assert_eq!(status.details.causes[0].field, "spec.healthCheckNodePort", "{invalid}");
        }
    }

    #[test]
    fn rejects_taken_or_out_of_range_values() {
        for (ip, port, field) in [
            ("10.96.0.9", 0, "spec.clusterIPs"),
            ("10.98.0.9", 0, "spec.clusterIPs"),
            ("10.98.0.9", 80, "spec.clusterIPs"),
            ("10.96.0.0", 0, "spec.clusterIPs"),
            ("10.96.0.255", 0, "spec.clusterIPs"),
            ("", 30009, "spec.ports[0].nodePort"),
            ("", 80, "spec.ports[0].nodePort"),
            ("", -1, "spec.ports[0].nodePort"),
        ] {
            let mut s = service("NodePort", ip, json!([{"port": 80, "nodePort": port}]));
            let taken = ["/allocations/clusterip/10.96.0.9", "/allocations/nodeport/30009"];
            let status = run(None, Some(&mut s), &taken).unwrap_err();
            let fields: Vec<&str> = status.details.causes.iter().map(|cause| &*cause.field).collect();
            assert_eq!((status.code, fields), (422, vec![field]), "{ip} {port}");
        }
        for (protocol, is_valid) in [("UDP", true), ("TCP", false)] {
            let port = |protocol: &str| json!({"port": 80, "nodePort": 30080, "protocol": protocol});
            let mut s = service("NodePort", "", json!([port("TCP"), port(protocol)]));
            assert_eq!(run(None, Some(&mut s), &[]).is_ok(), is_valid, "duplicate node port: {protocol}");
        }
    }

    #[test]
    fn updates_keep_and_release() {
        let old = service("NodePort", "10.96.0.30", json!([{"port": 80, "nodePort": 30080}]));
        let mut same = service("NodePort", "", json!([{"port": 80}]));
        assert_eq!(run(Some(&old), Some(&mut same), &[]).unwrap(), Claims::default());
        assert_eq!(
            (&same["spec"]["clusterIP"], &same["spec"]["ports"]),
            (&old["spec"]["clusterIP"], &old["spec"]["ports"])
        );
        let mut plain = service("ClusterIP", "10.96.0.30", json!([{"port": 80, "nodePort": 30080}]));
        assert_eq!(written(&run(Some(&old), Some(&mut plain), &[]).unwrap()), ["-/allocations/nodeport/30080"]);
        let mut external = service("ExternalName", "10.96.0.30", json!([]));
        let released = ["-/allocations/clusterip/10.96.0.30", "-/allocations/nodeport/30080"];
        assert_eq!(written(&run(Some(&old), Some(&mut external), &[]).unwrap()), released);
        assert_eq!(written(&run(Some(&old), None, &[]).unwrap()), released);
    }

    #[test]
    fn load_balancer_without_allocation_keeps_explicit_ports() {
        let balancer = |ports: Value| {
            let mut s = service("LoadBalancer", "10.96.0.30", ports);
            s["spec"]["allocateLoadBalancerNodePorts"] = false.into();
            s
        };
        let (explicit, unset) = (json!([{"port": 80, "nodePort": 30080}]), json!([{"port": 80}]));
        assert_eq!(
            run(None, Some(&mut balancer(explicit.clone())), &["/allocations/nodeport/30080"]).unwrap_err().code,
            422
        );
        let old = service("NodePort", "10.96.0.30", explicit.clone());
        for (ports, is_released) in [(explicit, false), (unset, true)] {
            let mut new = balancer(ports.clone());
            let released = written(&run(Some(&old), Some(&mut new), &[]).unwrap());
            assert_eq!((&new["spec"]["ports"], released.len()), (&ports, usize::from(is_released)));
        }
    }

    #[test]
    fn allocates_one_cluster_ip_per_family() {
        let mut dual_stack = service("ClusterIP", "", json!([]));
        (dual_stack["spec"]["ipFamilies"], dual_stack["spec"]["ipFamilyPolicy"]) =
            (json!(["IPv6", "IPv4"]), "RequireDualStack".into());
        let claims = run(None, Some(&mut dual_stack), &[]).unwrap();
        assert_eq!(dual_stack["spec"]["clusterIPs"], json!(["fd00:96::15", "10.96.0.21"]));
        assert_eq!(dual_stack["spec"]["clusterIP"], "fd00:96::15");
        let expected = ["+/allocations/clusterip/10.96.0.21", "+/allocations/clusterip/fd00:96::15"];
        assert_eq!(written(&claims), expected);
        // Removing the second family releases its address, adding it allocates one, and the first stays.
        let mut single = dual_stack.clone();
        (single["spec"]["ipFamilies"], single["spec"]["clusterIPs"]) = (json!(["IPv6"]), json!(["fd00:96::15"]));
        single["spec"]["ipFamilyPolicy"] = "SingleStack".into();
        assert_eq!(written(&run(Some(&dual_stack), Some(&mut single), &[]).unwrap()), [expected[0].replace('+', "-")]);
        let mut dual_again = single.clone();
        for key in ["ipFamilies", "ipFamilyPolicy"] {
            dual_again["spec"][key] = dual_stack["spec"][key].clone();
        }
        assert_eq!(written(&run(Some(&single), Some(&mut dual_again), &[]).unwrap()), [expected[0]]);
        assert_eq!(dual_again["spec"], dual_stack["spec"]);
        assert_eq!(written(&run(Some(&dual_stack), None, &[]).unwrap()).len(), 2);
    }

    #[test]
    fn protocols_of_one_port_share_a_node_port() {
        for requested in [0, 30053] {
            let ports = json!([{"port": 53}, {"port": 53, "protocol": "UDP", "nodePort": requested}, {"port": 54}]);
            let mut dns = service("NodePort", "", ports);
            run(None, Some(&mut dns), &[]).unwrap();
            let [tcp, udp, other] = [0, 1, 2].map(|index| &dns["spec"]["ports"][index]["nodePort"]);
            assert!(tcp == udp && tcp != other && (requested == 0 || tcp == requested), "{dns}");
        }
    }

    #[test]
    fn skips_ports_that_are_granted_for_the_same_protocol() {
        let taken = Taken { is_allocated: &|_| false, is_granted: &|protocol, port| protocol == "UDP" && port < 31000 };
        for (ports, expected) in [
            (json!([{"port": 53}]), Some(30091)),
            (json!([{"port": 53, "protocol": "UDP"}]), Some(31000)),
            (json!([{"port": 53}, {"port": 53, "protocol": "UDP"}]), Some(31000)),
            (json!([{"port": 80, "nodePort": 30080}, {"port": 53, "protocol": "UDP"}]), Some(30080)),
            (json!([{"port": 53, "protocol": "UDP", "nodePort": 30080}]), None),
        ] {
            let mut new = service("NodePort", "", ports);
            let claims = allocate(kinds::catalog::core("services"), &pool(), None, Some(&mut new), taken, 5);
            assert_eq!(claims.ok().and(int(&new["spec"]["ports"][0], "nodePort")), expected, "{new}");
        }
    }

    #[test]
    fn full_range_falls_back_to_next() {
        let first: Cidr = "10.96.0.0/24".parse().unwrap();
        let taken = |key: &[u8]| (0..256).any(|n| keys::cluster_ip(first.nth(n).unwrap()) == key);
        let mut s = service("ClusterIP", "", json!([]));
        allocate(kinds::catalog::core("services"), &pool(), None, Some(&mut s), without_grants(&taken), 0).unwrap();
        assert!(s["spec"]["clusterIP"].as_str().unwrap().starts_with("10.97.0."), "{s}");
    }

    #[test]
    fn skips_ranges_without_usable_addresses() {
        for (small, random) in [("10.98.0.0/31", 5), ("10.98.0.0/32", 0), ("fd00:98::/127", 7), ("fd00:98::/128", 5)] {
            let mut pool = pool();
            pool.networks.insert(0, small.parse().unwrap());
            let mut dual_stack = service("ClusterIP", "", json!([]));
            dual_stack["spec"]["ipFamilies"] = json!(["IPv4", "IPv6"]);
            allocate(
                kinds::catalog::core("services"),
                &pool,
                None,
                Some(&mut dual_stack),
                without_grants(&|_| false),
                random,
            )
            .unwrap();
            let requested = dual_stack["spec"]["clusterIPs"].to_string();
            assert!(requested.contains("10.96.0.") && requested.contains("fd00:96::"), "{small} {requested}");
        }
    }

    #[test]
    fn dns_address_is_allocated_only_on_request() {
        let all_but_dns = |key: &[u8]| key != b"/allocations/clusterip/10.96.0.10";
        let kind = kinds::catalog::core("services");
        let mut s = service("ClusterIP", "", json!([]));
        assert_eq!(allocate(kind, &pool(), None, Some(&mut s), without_grants(&all_but_dns), 0).unwrap_err().code, 422);
        let mut dns = service("ClusterIP", "10.96.0.10", json!([]));
        assert!(allocate(kind, &pool(), None, Some(&mut dns), without_grants(&all_but_dns), 0).is_ok());
    }
}
