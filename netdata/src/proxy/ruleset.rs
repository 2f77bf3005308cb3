//! The desired Service rules as plain data, and the minimal batch for each change. Pure.
//!
//! The layout makes a change cost the same for any number of Services. A verdict map sends `address . protocol . port`
//! to a chain shared by all Services with the same endpoint count (`vip-of-3`). That picks a random index and goes to a
//! shared chain (`vip-pick-1`), which looks up the endpoint under the same key in that index's map (`vip-1`). A Service
//! is thus only map elements; only session affinity and source ranges need their own chains.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    iter,
    net::{IpAddr, SocketAddr},
};

use api::net::cidr::Cidr;
use client::Key;

use crate::{
    nft::{
        batch::{
            ADDED_CLUSTER_IPS_SET, Batch, CLOSED_IPS_SET, DROP_CHAIN, EXTERNAL_ENDPOINTS_SET, ElementKey, HAIRPIN_SET,
            HOST_PORTS_SET, Items, KNOWN_CLIENTS_SET, LISTENED_PORTS_SET, MapValue, PUBLISHED_ENDPOINTS_SET,
            REJECT_CHAIN, Rule,
        },
        frontend::{Frontend, FrontendKind, Protocol, ip_label},
    },
    proxy::healthcheck::HealthCheck,
};

/// How many owners or frontends a full sync converts to commands at a time. Commands take five times the memory of the
/// rules that they come from.
pub const CHUNK_SIZE: usize = 200;

/// How a frontend handles new connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrontendAction {
    /// There are no endpoints.
    Reject,
    /// All endpoints are on other nodes and the traffic policy is Local; the client may try another node.
    Drop,
    /// Picks a random endpoint. Invariant: not empty, no duplicates.
    Balance(Vec<SocketAddr>),
    Dedicated(Dedicated),
}

/// A frontend that needs a chain of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dedicated {
    /// Invariant: not empty, no duplicates.
    pub endpoints: Vec<SocketAddr>,
    /// The session affinity timeout, counted from the client's last new connection.
    pub affinity_seconds: Option<u32>,
    /// Allowed source ranges; empty allows all.
    pub sources: Vec<Cidr>,
}

impl FrontendAction {
    pub fn endpoints(&self) -> &[SocketAddr] {
        match self {
            FrontendAction::Reject | FrontendAction::Drop => &[],
            FrontendAction::Balance(endpoints) | FrontendAction::Dedicated(Dedicated { endpoints, .. }) => endpoints,
        }
    }
}

/// The object that rules belong to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Owner {
    Service(Key),
    /// A pod of this node that has host ports.
    Pod(Key),
    /// Owns [`Rules::known_clients`], and no frontend.
    Clients,
}

/// The rules of one owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    pub frontends: BTreeMap<Frontend, FrontendAction>,
    /// Local endpoint IPs, which need hairpin masquerading.
    pub local_endpoint_ips: BTreeSet<IpAddr>,
    /// Endpoint IPs outside the cluster CIDR. Traffic to them is masqueraded so that replies return through this node.
    pub external_endpoint_ips: BTreeSet<IpAddr>,
    /// UDP endpoints that still serve. Existing flows to them are kept even if they get no new ones.
    pub serving_udp: BTreeSet<SocketAddr>,
    /// IPs allocated to the owner. On these it takes precedence over `externalIPs` claims.
    pub allocated_ips: BTreeSet<IpAddr>,
    /// Allocated IPs outside the initial service CIDR: from the load balancer pool or an additional ServiceCIDR.
    /// Traffic to a port that no Service has on such an IP is refused, so that it reaches neither the host nor the
    /// network.
    pub closed_ips: BTreeSet<IpAddr>,
    /// Those of `closed_ips` that are cluster IPs.
    pub added_cluster_ips: BTreeSet<IpAddr>,
    /// Addresses outside the cluster CIDR that may connect to pods and cluster IPs.
    pub known_clients: BTreeSet<IpAddr>,
    /// The endpoints that another Service proxy serves to hosts outside the cluster, as keys of the kind `Vip`.
    pub published_endpoints: BTreeSet<Frontend>,
    /// The frontends that are host ports, and so are served at the addresses that `--nodeport-addresses` excludes too.
    pub host_ports: BTreeSet<Frontend>,
    /// Node ports that a socket serves if no rule applies: those of a Gateway, and the health check node port. At an
    /// address that `--nodeport-addresses` excludes, they must be rejected.
    pub listened_ports: BTreeSet<Frontend>,
    pub health: Option<HealthCheck>,
}

impl Rules {
    /// Returns the owner's elements in the shared sets.
    fn members(&self) -> impl Iterator<Item = Member> {
        let local = self.local_endpoint_ips.iter().map(|ip| (HAIRPIN_SET, ElementKey::Hairpin(*ip)));
        let closed = self.closed_ips.iter().map(|ip| (CLOSED_IPS_SET, ElementKey::Address(*ip)));
        local
            .chain(self.external_endpoint_ips.iter().map(|ip| (EXTERNAL_ENDPOINTS_SET, ElementKey::Address(*ip))))
            .chain(closed)
            .chain(self.added_cluster_ips.iter().map(|ip| (ADDED_CLUSTER_IPS_SET, ElementKey::Address(*ip))))
            .chain(self.known_clients.iter().map(|ip| (KNOWN_CLIENTS_SET, ElementKey::Address(*ip))))
            .chain(self.published_endpoints.iter().map(|it| (PUBLISHED_ENDPOINTS_SET, ElementKey::Frontend(*it))))
            .chain(self.host_ports.iter().map(|port| (HOST_PORTS_SET, ElementKey::Frontend(*port))))
            .chain(self.listened_ports.iter().map(|port| (LISTENED_PORTS_SET, ElementKey::Frontend(*port))))
    }
}

/// The name of a set that all owners share, such as `HAIRPIN_SET`, and an element of it.
type Member = (&'static str, ElementKey);

/// Destinations whose conntrack entries may be stale, each with its valid endpoints. A destination with an unspecified
/// address is a NodePort, and stands for all of this host's addresses.
///
/// Tracked UDP flows bypass the rules and would keep going to a removed endpoint, or to the host itself. For TCP, only
/// flows that were never DNATed are stale.
pub type EndpointsByFrontend = BTreeMap<(Protocol, SocketAddr), BTreeSet<SocketAddr>>;

/// The kernel updates for a ruleset change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    pub batch: Batch,
    /// The valid endpoints of each UDP frontend that the change touches. Conntrack entries that lead elsewhere must be
    /// deleted.
    pub flows: EndpointsByFrontend,
}

/// The precedence of an owner's claim to a frontend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    /// The IP is allocated to the owner. Sorts first, and so wins.
    Allocated,
    /// Only a privileged namespace may have a host port, while any may choose a node port.
    HostPort,
    Unallocated,
}

/// What is retained of an owner's rules besides its claims. There is one per Service, so the fields are boxed slices to
/// save memory.
#[derive(Clone, Debug, Default)]
struct OwnerState {
    /// The frontends that the owner claims.
    frontends: Box<[Frontend]>,
    members: Box<[Member]>,
    serving_udp: Box<[SocketAddr]>,
}

/// The previous state of everything that a change touches.
#[derive(Default)]
struct PreviousState {
    /// `None` if the frontend had no claim.
    actions: BTreeMap<Frontend, Option<FrontendAction>>,
    /// Whether each was in its set.
    members: BTreeMap<Member, bool>,
}

/// An owner's rule for a frontend.
#[derive(Clone, Debug)]
struct Claim {
    precedence: Precedence,
    owner: Owner,
    action: FrontendAction,
}

/// The desired state for one IP family.
#[derive(Clone, Debug, Default)]
pub struct Ruleset {
    owners: HashMap<Owner, OwnerState>,
    // Two owners may claim the same external IP and port, but the kernel accepts only one. The first in sort order
    // wins, so all nodes and restarts agree, and an allocated IP always wins.
    // Invariant: each list is non-empty and sorted by precedence, then owner.
    claims: HashMap<Frontend, Vec<Claim>>,
    /// The number of frontends with each endpoint count. Invariant: no count is zero.
    endpoint_counts: BTreeMap<(FrontendKind, usize), usize>,
    /// Reference counts of shared set elements. Invariant: no count is zero.
    members: BTreeMap<Member, usize>,
    /// The health checks of the owners that have a health check port.
    health: BTreeMap<Owner, HealthCheck>,
}

impl Ruleset {
    pub fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }

    pub fn owners(&self) -> impl Iterator<Item = &Owner> {
        self.owners.keys()
    }

    /// Returns whether `ip` is in [`Rules::closed_ips`]: allocated from the pool or an additional ServiceCIDR. Its
    /// Service ports are open; only the other ports are refused.
    pub fn is_closed(&self, ip: IpAddr) -> bool {
        self.members.contains_key(&(CLOSED_IPS_SET, ElementKey::Address(ip)))
    }

    pub fn is_added_cluster_ip(&self, ip: IpAddr) -> bool {
        self.members.contains_key(&(ADDED_CLUSTER_IPS_SET, ElementKey::Address(ip)))
    }

    pub fn is_known_client(&self, ip: IpAddr) -> bool {
        self.members.contains_key(&(KNOWN_CLIENTS_SET, ElementKey::Address(ip)))
    }

    /// Returns whether a frontend is in [`Rules::host_ports`].
    pub fn is_host_port(&self, frontend: Frontend) -> bool {
        self.members.contains_key(&(HOST_PORTS_SET, ElementKey::Frontend(frontend)))
    }

    pub fn health(&self) -> impl Iterator<Item = &HealthCheck> {
        self.health.values()
    }

    /// Updates or, for `None`, removes the owners' rules. Returns the kernel updates.
    pub fn apply(&mut self, changes: impl IntoIterator<Item = (Owner, Option<Rules>)>) -> Change {
        let shape = self.shape();
        let mut previous = PreviousState::default();
        for (owner, rules) in changes {
            self.replace(owner, rules, &mut previous);
        }

        let (mut old, mut new) = (Items::default(), Items::default());
        let mut flows = EndpointsByFrontend::new();
        for (frontend, old_action) in &previous.actions {
            self.keep_endpoint_order(frontend, old_action.as_ref());
            if frontend.protocol == Protocol::Udp {
                let destination = SocketAddr::new(frontend.ip, frontend.port);
                flows.insert((frontend.protocol, destination), self.serving_udp(frontend));
            }
            let new_action = self.action(frontend).cloned();
            if *old_action == new_action {
                continue;
            }
            self.update_endpoint_counts(frontend.kind, old_action.as_ref(), new_action.as_ref());
            old_action.iter().for_each(|action| expand(frontend, action, &mut old));
            new_action.iter().for_each(|action| expand(frontend, action, &mut new));
        }
        expand_members(
            previous.members.iter().filter(|(_, was_member)| **was_member).map(|(member, _)| *member),
            &mut old,
        );
        expand_members(previous.members.keys().copied().filter(|member| self.members.contains_key(member)), &mut new);
        if self.shape() != shape {
            expand_shared(&shape, &mut old);
            expand_shared(&self.shape(), &mut new);
        }
        Change { batch: Items::diff(&old, &new), flows }
    }

    /// Returns the batches that fill an empty table. Each depends only on earlier ones.
    pub fn full(&self) -> impl Iterator<Item = Batch> {
        let mut shared = Items::default();
        expand_shared(&self.shape(), &mut shared);
        expand_members(self.members.keys().copied(), &mut shared);
        let mut frontends = self.claims.keys().collect::<BTreeSet<_>>().into_iter().peekable();
        let chunks = iter::from_fn(move || {
            frontends.peek()?;
            let mut items = Items::default();
            for frontend in frontends.by_ref().take(CHUNK_SIZE) {
                self.action(frontend).into_iter().for_each(|action| expand(frontend, action, &mut items));
            }
            Some(items)
        });
        iter::once(shared).chain(chunks).map(|items| Items::diff(&Items::default(), &items))
    }

    /// Returns the TCP destinations where connections may have started while there were no rules.
    pub fn tcp_destinations(&self) -> EndpointsByFrontend {
        let frontends = self.claims.keys().filter(|frontend| frontend.protocol == Protocol::Tcp);
        frontends
            .map(|tcp_frontend| {
                ((tcp_frontend.protocol, SocketAddr::new(tcp_frontend.ip, tcp_frontend.port)), BTreeSet::new())
            })
            .collect()
    }

    pub fn action(&self, frontend: &Frontend) -> Option<&FrontendAction> {
        self.winning_claim(frontend).map(|(_, action)| action)
    }

    /// Returns a frontend's winning owner and action. Clients outside the cluster reach the same owner as those inside.
    pub fn winning_claim(&self, frontend: &Frontend) -> Option<(&Owner, &FrontendAction)> {
        let claims = self.claims.get(frontend)?;
        let inside = self.claims.get(&Frontend { kind: frontend.kind.inside(), ..*frontend }).unwrap_or(claims);
        let winner = &inside.first()?.owner;
        claims.iter().find(|claim| claim.owner == *winner).map(|claim| (&claim.owner, &claim.action))
    }

    /// Returns the valid endpoints for a frontend's flows, from inside or outside the cluster.
    fn serving_udp(&self, frontend: &Frontend) -> BTreeSet<SocketAddr> {
        let kinds = [frontend.kind.inside(), frontend.kind.outside()];
        let mut serving_udp = BTreeSet::new();
        for (owner, action) in kinds.into_iter().filter_map(|kind| self.winning_claim(&Frontend { kind, ..*frontend }))
        {
            serving_udp.extend(action.endpoints());
            serving_udp.extend(self.owners.get(owner).into_iter().flat_map(|state| &state.serving_udp));
        }
        serving_udp
    }

    /// Returns the combinations of frontend kind and endpoint count in use, which determine the shared chains and maps.
    fn shape(&self) -> BTreeSet<(FrontendKind, usize)> {
        self.endpoint_counts.keys().copied().collect()
    }

    /// Replaces one owner's claims, recording the old state in `previous`.
    fn replace(&mut self, owner: Owner, rules: Option<Rules>, previous: &mut PreviousState) {
        let state = |rules: &Rules| OwnerState {
            frontends: rules.frontends.keys().copied().collect(),
            members: rules.members().collect(),
            serving_udp: rules.serving_udp.iter().copied().collect(),
        };
        let old = match &rules {
            Some(rules) => self.owners.insert(owner.clone(), state(rules)),
            None => self.owners.remove(&owner),
        }
        .unwrap_or_default();
        let new = rules.unwrap_or_default();
        match &new.health {
            Some(check) => self.health.insert(owner.clone(), check.clone()),
            None => self.health.remove(&owner),
        };
        for frontend in old.frontends.iter().chain(new.frontends.keys()) {
            previous.actions.entry(*frontend).or_insert_with(|| self.action(frontend).cloned());
            // Its winner follows that of this frontend.
            let outside = Frontend { kind: frontend.kind.outside(), ..*frontend };
            if self.claims.contains_key(&outside) {
                previous.actions.entry(outside).or_insert_with(|| self.action(&outside).cloned());
            }
        }
        for member in old.members.iter().copied().chain(new.members()) {
            previous.members.entry(member).or_insert_with(|| self.members.contains_key(&member));
        }
        for frontend in &old.frontends {
            if let Some(claims) = self.claims.get_mut(frontend) {
                claims.retain(|claim| claim.owner != owner);
                if claims.is_empty() {
                    self.claims.remove(frontend);
                }
            }
        }
        for member in new.members() {
            *self.members.entry(member).or_default() += 1;
        }
        for member in old.members {
            decrement(&mut self.members, member);
        }
        for (frontend, action) in new.frontends {
            let precedence = match owner {
                Owner::Pod(_) => Precedence::HostPort,
                Owner::Service(_) if new.allocated_ips.contains(&frontend.ip) => Precedence::Allocated,
                Owner::Service(_) | Owner::Clients => Precedence::Unallocated,
            };
            // Reserve room for only one claim, since two owners rarely claim the same frontend.
            let claims = self.claims.entry(frontend).or_insert_with(|| Vec::with_capacity(1));
            let position = claims.partition_point(|other| (other.precedence, &other.owner) < (precedence, &owner));
            claims.insert(position, Claim { precedence, owner: owner.clone(), action });
        }
    }

    /// Keeps remaining endpoints at their indexes, so that one endpoint change updates one element.
    fn keep_endpoint_order(&mut self, frontend: &Frontend, old_action: Option<&FrontendAction>) {
        let Some(Claim { action, .. }) = self.claims.get_mut(frontend).and_then(|claims| claims.first_mut()) else {
            return;
        };
        if let (Some(FrontendAction::Balance(old)), FrontendAction::Balance(new)) = (old_action, action) {
            *new = stable_order(old, std::mem::take(new));
        }
    }

    fn update_endpoint_counts(
        &mut self,
        kind: FrontendKind,
        old_action: Option<&FrontendAction>,
        new_action: Option<&FrontendAction>,
    ) {
        if let Some(FrontendAction::Balance(endpoints)) = new_action {
            *self.endpoint_counts.entry((kind, endpoints.len())).or_default() += 1;
        }
        if let Some(FrontendAction::Balance(endpoints)) = old_action {
            decrement(&mut self.endpoint_counts, (kind, endpoints.len()));
        }
    }
}

fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&key);
        }
    }
}

/// Orders `new` as close to `old` as possible.
fn stable_order(old: &[SocketAddr], new: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let desired: BTreeSet<SocketAddr> = new.iter().copied().collect();
    let existing: BTreeSet<SocketAddr> = old.iter().copied().collect();
    let mut added = new.into_iter().filter(|e| !existing.contains(e));
    let mut slots: Vec<Option<SocketAddr>> =
        old.iter().map(|e| if desired.contains(e) { Some(*e) } else { added.next() }).collect();
    slots.extend(added.map(Some));
    // Fill holes from the end to keep the indexes contiguous.
    let mut endpoints = Vec::with_capacity(desired.len());
    let (mut index, mut end) = (0, slots.len());
    while index < end {
        match slots[index] {
            Some(endpoint) => {
                endpoints.push(endpoint);
                index += 1;
            }
            None => {
                end -= 1;
                slots.swap(index, end);
            }
        }
    }
    endpoints
}

/// Adds the chains and maps shared by frontends with the same endpoint count.
fn expand_shared(shape: &BTreeSet<(FrontendKind, usize)>, items: &mut Items) {
    for (kind, endpoint_count) in shape {
        for index in 0..*endpoint_count {
            let (map, chain) = (kind.index_map(index), kind.pick_chain(index));
            items.chains.insert(chain, vec![Rule::Count, Rule::DnatByMap { kind: *kind, map: map.clone() }]);
            items.maps.insert(map, *kind);
        }
        if *endpoint_count > 1 {
            let picks = (0..*endpoint_count).map(|index| kind.pick_chain(index)).collect();
            items.chains.insert(kind.spread_chain(*endpoint_count), vec![Rule::GotoRandom { chains: picks }]);
        }
    }
}

fn expand_members(members: impl IntoIterator<Item = Member>, items: &mut Items) {
    for (set, element_key) in members {
        items.elements.insert((set.to_owned(), element_key), None);
    }
}

/// Adds one frontend's elements and chains.
fn expand(frontend: &Frontend, action: &FrontendAction, items: &mut Items) {
    let kind = frontend.kind;
    let element_key = ElementKey::Frontend(*frontend);
    let chain = match action {
        FrontendAction::Reject => REJECT_CHAIN.to_owned(),
        FrontendAction::Drop => DROP_CHAIN.to_owned(),
        FrontendAction::Balance(endpoints) => {
            for (index, endpoint) in endpoints.iter().enumerate() {
                items.elements.insert((kind.index_map(index), element_key), Some(MapValue::Endpoint(*endpoint)));
            }
            kind.spread_chain(endpoints.len())
        }
        FrontendAction::Dedicated(dedicated) => expand_dedicated(frontend, dedicated, items),
    };
    items.elements.insert((kind.name().to_owned(), element_key), Some(MapValue::Chain(chain)));
}

/// Adds a frontend's dedicated chain and returns its name.
fn expand_dedicated(frontend: &Frontend, dedicated: &Dedicated, items: &mut Items) -> String {
    let protocol = frontend.protocol;
    // Kernel-side names: `own-...` is a frontend's dedicated chain, and `seen-...` an endpoint's affinity set.
    let chain = frontend.object_name("own");
    let mut rules = Vec::new();
    if !dedicated.sources.is_empty() {
        rules.push(Rule::RestrictSources { sources: dedicated.sources.clone() });
    }
    rules.push(Rule::Count);
    match dedicated.affinity_seconds {
        None => rules.push(Rule::DnatRandom { protocol, endpoints: dedicated.endpoints.clone() }),
        Some(seconds) => {
            let mut endpoint_chains = Vec::new();
            for endpoint in &dedicated.endpoints {
                let endpoint_chain = format!("{}-{}-{}", chain, ip_label(endpoint.ip()), endpoint.port());
                let set = format!("seen-{seconds}-{endpoint_chain}");
                rules.push(Rule::GotoIfAffine { set: set.clone(), chain: endpoint_chain.clone() });
                let affinity_rules = vec![
                    Rule::RecordAffinity { set: set.clone(), seconds },
                    Rule::Dnat { protocol, endpoint: *endpoint },
                ];
                items.sets.insert(set, seconds);
                items.chains.insert(endpoint_chain.clone(), affinity_rules);
                endpoint_chains.push(endpoint_chain);
            }
            rules.push(Rule::GotoRandom { chains: endpoint_chains });
        }
    }
    items.chains.insert(chain.clone(), rules);
    chain
}

#[cfg(test)]
mod tests;
