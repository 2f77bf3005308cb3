//! Enforces NetworkPolicies in nftables, and holds new pods until their rules are applied.

pub(crate) mod budget;
mod chain;
pub mod compile;
mod dns_peer;
mod drops;
pub mod ingress_peer;
pub mod peer_slices;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::{
    cluster_api::observations::PolicyDrop,
    components::Component,
    meta::selector::Labels,
    metrics::{MetricType, MetricsPage},
    net::ip_family::{Dual, Family},
    pod::is_terminal_phase,
};
use client::{Cache, CacheUpdate, Client, Heartbeat, Key, ListParams, Subscription, Undecodable, object, watchdog};
use futures_util::FutureExt;
use k8s_openapi::{
    api::{
        core::v1::{Namespace, Node, Pod},
        networking::v1::NetworkPolicy,
    },
    jiff::Timestamp,
};
use parking_lot::Mutex;
use shared::{
    components,
    network_policy::{self, Direction, SYSTEM_NAMESPACE},
    views::endpoint_slice::EndpointSlice,
};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use self::{
    compile::{CompiledPolicies, CounterOwners, LocalPod, PolicyVerdict},
    dns_peer::DnsPeer,
    drops::{DropLog, Drops},
    ingress_peer::IngressPeer,
    peer_slices::PeerSource,
};
use crate::{
    dns::{
        self,
        egress::{DnsEgress, Transport},
    },
    error::{Error, Result},
    host::monitor,
    names::Names,
    nft::{self, batch::Table, counters, frontend::Protocol, netlink::AddressFamily},
    podnet::{cni::NetworkMode, routes},
    status::{NetworkComponent, NetworkHealth},
    trace::Packet,
};

/// Batches changes: a rollout causes many, and each runs nft.
const DEBOUNCE: Duration = Duration::from_millis(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Fallback check for a deleted table, in case the notification was missed.
const TABLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a new pod waits for its rules.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Blocks new pods until their policy rules are applied.
#[derive(Clone)]
pub struct PolicyGate {
    /// Pod IPs by UID, known before they appear in the pod status.
    pod_ips: Arc<Mutex<HashMap<String, Dual<IpAddr>>>>,
    /// The latest ticket issued. Each waiting pod takes the next number.
    requested: watch::Sender<u64>,
    /// The latest ticket whose rules are applied.
    enforced: watch::Sender<u64>,
    timeout: Duration,
    /// Current for a pod by the time that it passes the gate.
    dns: Arc<DnsEgress>,
}

impl PolicyGate {
    pub fn new(dns: Arc<DnsEgress>) -> PolicyGate {
        PolicyGate {
            dns,
            pod_ips: Arc::default(),
            requested: watch::Sender::new(0),
            enforced: watch::Sender::new(0),
            timeout: ADMIT_TIMEOUT,
        }
    }

    /// Waits until the pod's rules are applied, or times out.
    async fn wait(&self, pod_uid: &str, ips: Dual<IpAddr>) -> Result<()> {
        self.pod_ips.lock().insert(pod_uid.to_owned(), ips);
        let mut ticket = 0;
        self.requested.send_modify(|requested| {
            *requested += 1;
            ticket = *requested;
        });
        let mut enforced = self.enforced.subscribe();
        let is_enforced = timeout(self.timeout, enforced.wait_for(|enforced| *enforced >= ticket)).await.is_ok();
        if is_enforced { Ok(()) } else { Err(Error::PoliciesNotEnforced) }
    }

    pub fn remove(&self, pod_uid: &str) {
        self.pod_ips.lock().remove(pod_uid);
    }
}

/// The NetworkPolicy controller.
pub struct PolicyController {
    names: Names,
    network_mode: NetworkMode,
    families: Vec<Family>,
    policies: Arc<Cache<NetworkPolicy>>,
    slices: Arc<Cache<EndpointSlice>>,
    nodes: Arc<Cache<Node>>,
    namespaces: Arc<Cache<Namespace>>,
    /// Pods on this node.
    pods: Arc<Cache<Pod>>,
    gate: PolicyGate,
    heartbeat: Arc<Heartbeat>,
    health: NetworkHealth,
    dropped: Mutex<DropCounts>,
    drop_log: Mutex<DropLog>,
}

/// Dropped packet counts by direction and policy.
#[derive(Default)]
struct DropCounts {
    /// Totals from replaced tables.
    carried_over: PacketCounts,
    /// The policies behind each current counter, per IP family.
    current: Vec<(Family, BTreeMap<String, CounterOwners>)>,
}

type PacketCounts = BTreeMap<(Direction, Key), u64>;

struct Changes {
    policies: Subscription<NetworkPolicy>,
    slices: Subscription<EndpointSlice>,
    pods: Subscription<Pod>,
    nodes: Subscription<Node>,
    namespaces: Subscription<Namespace>,
    requested: watch::Receiver<u64>,
    local_pods: Arc<Cache<Pod>>,
    /// The slices that the current rules depend on.
    sources: BTreeSet<PeerSource>,
}

impl PolicyController {
    pub fn new(
        client: &Client,
        names: Names,
        network_mode: NetworkMode,
        node: &str,
        families: Vec<Family>,
        gate: PolicyGate,
        health: NetworkHealth,
    ) -> PolicyController {
        // The same selector as the kubelet's, so the informer is shared.
        let on_node = ListParams::fields(format!("spec.nodeName={node}"));
        PolicyController {
            names,
            network_mode,
            families,
            policies: client.cache(),
            slices: client.cache(),
            nodes: client.cache(),
            namespaces: client.cache(),
            pods: client.cache_with_selectors(on_node),
            gate,
            heartbeat: client.watchdog().register("loop/policies", watchdog::CONTROLLER_STALL_TIMEOUT),
            health,
            dropped: Mutex::default(),
            drop_log: Mutex::default(),
        }
    }

    /// Runs until dropped. Existing rules stay in place until the caches have synced.
    pub async fn run(self: Arc<PolicyController>) {
        client::supervise(&self.heartbeat, || self.run_loop()).await;
    }

    /// Waits until the rules for a new pod are applied. On timeout, the pod may start only if no policy selects it; the
    /// last known policies are used while the API server is unreachable.
    pub async fn admit(&self, pod: &Pod, ips: Dual<IpAddr>) -> Result<()> {
        let Err(error) = self.gate.wait(object::uid(pod), ips).await else { return Ok(()) };
        // A cache is at revision 0 until it has synced with a server.
        let is_offline = self.pods.revision() == 0;
        // While the API server is reachable, wait for its policies instead of trusting the saved ones.
        let policies_known = self.policies.revision() > 0 || is_offline && self.policies.is_preloaded();
        if policies_known && !compile::is_isolated(pod, &self.enforced_policies()) { Ok(()) } else { Err(error) }
    }

    /// Evaluates the policies for a connection to or from a local pod.
    pub fn evaluate(&self, direction: Direction, packet: &Packet) -> PolicyVerdict {
        let (pod_ip, peer) = match direction {
            Direction::Ingress => (packet.to.ip(), packet.from),
            Direction::Egress => (packet.from, packet.to.ip()),
        };
        let local_pods = self.local_pods(Family::of(pod_ip));
        let policies = self.enforced_policies();
        let mut groups = budget::groups(&local_pods, &policies);
        groups.retain(|group| group.profile.direction == direction && group.pods.iter().any(|it| it.ip == pod_ip));
        let Some(group) = groups.pop() else { return PolicyVerdict::default() };
        if direction == Direction::Egress && packet.to == SocketAddr::new(self.gate.dns.server, dns::PORT) {
            let transport = if packet.protocol == Protocol::Tcp { Transport::Tcp } else { Transport::Udp };
            return self.dns_peer().evaluate(&group, transport, &policies);
        }
        if group.is_over_budget {
            return PolicyVerdict { selecting: group.profile.policies, allowed_by: None };
        }
        let connection = compile::Connection { direction, peer, protocol: packet.protocol, port: packet.to.port() };
        let ingress = self.ingress_peer(Family::of(pod_ip));
        compile::evaluate(group.pods[0], connection, &policies, &self.slices.list(), &ingress)
    }

    /// Returns by pod UID the connections that were recently dropped, and would still be.
    pub fn drops(&self) -> Result<BTreeMap<String, Vec<PolicyDrop>>> {
        let now = Timestamp::now().as_second();
        // The lock delays a replacement of the tables, after which a chain's name may belong to other pods.
        let current = self.drop_log.lock();
        if current.is_unsupported {
            return Err(Error::DropsNotRecorded);
        }
        let mut log = current.clone();
        log.carry_over(&self.names.policy_table(), now)?;
        drop(current);
        self.retain_denied(&mut log.carried_over, now);
        Ok(drops::report(log.carried_over, now))
    }

    /// Forgets the drops that are old, of deleted pods, or allowed by now, as are the first packets of a new peer.
    fn retain_denied(&self, drops: &mut Drops, now: i64) {
        if drops.is_empty() {
            return;
        }
        let mut pods = self.pods.list();
        pods.retain(|pod| drops.contains_key(object::uid(&**pod)));
        let policies = self.enforced_policies();
        let slices = self.slices.list();
        let connections = |uid: &str| drops[uid].iter(now).map(|(connection, _)| *connection).collect();
        let mut denied = BTreeSet::new();
        for &family in &self.families {
            denied.extend(compile::denied(family, &pods, connections, &policies, &slices, &self.ingress_peer(family)));
        }
        drops.retain(|uid, recent| {
            recent.retain(|connection| denied.contains(&(uid.clone(), *connection)));
            recent.last(now).is_some()
        });
    }

    pub fn write_metrics(&self, page: &mut MetricsPage) {
        let name = "minik8s_network_policy_dropped_packets_total";
        let help = "Packets dropped for pods that the NetworkPolicy selects because no policy allows them.";
        page.family(name, MetricType::Counter, help);
        for ((direction, policy), packets) in self.dropped_packets() {
            let direction = match direction {
                Direction::Ingress => "ingress",
                Direction::Egress => "egress",
            };
            let labels = [("namespace", &*policy.namespace), ("policy", &*policy.name), ("direction", direction)];
            page.sample(name, &labels, packets as f64);
        }
    }

    fn dropped_packets(&self) -> PacketCounts {
        let dropped = self.dropped.lock();
        let mut totals = dropped.carried_over.clone();
        for (family, counters) in &dropped.current {
            // A missing table has dropped nothing.
            let counted =
                counters::counters(AddressFamily::Ip(*family), &self.names.policy_table()).unwrap_or_default();
            for (name, (direction, policies)) in counters {
                let packets = counted.get(name).copied().unwrap_or_default();
                for policy in policies {
                    *totals.entry((*direction, policy.clone())).or_default() += packets;
                }
            }
        }
        totals
    }

    /// Changes only the addresses of peers if nothing else differs, and otherwise replaces the tables.
    async fn update(&self, applied: Option<&[CompiledPolicies]>, desired: &[CompiledPolicies]) -> Result<()> {
        let name = self.names.policy_table();
        let update = |((family, old), new): ((&Family, &CompiledPolicies), &CompiledPolicies)| {
            new.update_of(old, Table { family: *family, name: &name })
        };
        let commands: Option<String> =
            applied.and_then(|applied| self.families.iter().zip(applied).zip(desired).map(update).collect());
        let Some(commands) = commands else { return self.replace(desired).await };
        if commands.is_empty() {
            return Ok(());
        }
        // The first packets of a new peer were dropped. Once it is gone, nothing would show that they were allowed.
        let recording = self.drop_log.lock().chains.clone();
        let flush = self.carry_over_drops();
        if let Err(error) = nft::apply_text(&(commands + &flush)).await {
            tracing::debug!(%error, "failed to update the peers of NetworkPolicies; replacing the table");
            return self.replace(desired).await;
        }
        self.drop_log.lock().chains = recording;
        Ok(())
    }

    /// Replaces the tables, carrying over the counts of policies that still exist.
    async fn replace(&self, tables: &[CompiledPolicies]) -> Result<()> {
        let mut carried_over = self.dropped_packets();
        carried_over.retain(|(_, policy), _| self.policies.exists(policy));
        let store_counts = |current| *self.dropped.lock() = DropCounts { carried_over: carried_over.clone(), current };
        // The old counters are now in `carried_over`, so a scrape during the replacement must not add them again.
        store_counts(Vec::new());
        self.carry_over_drops();
        self.apply(tables).await?;
        let counters = tables.iter().map(|table| table.counters.clone());
        store_counts(self.families.iter().copied().zip(counters).collect());
        Ok(())
    }

    /// Returns the commands that make the kernel forget those drops.
    fn carry_over_drops(&self) -> String {
        let now = Timestamp::now().as_second();
        let mut log = self.drop_log.lock();
        let flush = log.carry_over(&self.names.policy_table(), now);
        self.retain_denied(&mut log.carried_over, now);
        flush.inspect_err(|error| tracing::debug!(%error, "failed to read dropped connections")).unwrap_or_default()
    }

    /// Applies the tables with the rules that record drops, or without them if nft rejects that.
    async fn apply(&self, tables: &[CompiledPolicies]) -> Result<()> {
        let families = self.families.iter().copied().zip(tables);
        let script: String = families.clone().map(|(family, table)| drops::with_recording(table, family)).collect();
        if let Err(error) = nft::apply_text(&script).await {
            let script: String = tables.iter().map(|table| &*table.script).collect();
            nft::apply_text(&script).await?;
            if !std::mem::replace(&mut self.drop_log.lock().is_unsupported, true) {
                tracing::warn!(%error, "NetworkPolicies are enforced, but the doctor cannot see what they drop");
            }
            return Ok(());
        }
        let mut log = self.drop_log.lock();
        log.is_unsupported = false;
        log.chains = families.map(|(family, table)| (family, table.chains.clone())).collect();
        Ok(())
    }

    async fn run_loop(&self) {
        let synced = async {
            tokio::join!(self.policies.synced(), self.slices.synced(), self.pods.synced());
            tokio::join!(self.nodes.synced(), self.namespaces.synced());
        };
        self.heartbeat.while_waiting(synced).await;
        let mut changes = Changes {
            policies: self.policies.subscribe(),
            slices: self.slices.subscribe(),
            pods: self.pods.subscribe(),
            nodes: self.nodes.subscribe(),
            namespaces: self.namespaces.subscribe(),
            requested: self.gate.requested.subscribe(),
            local_pods: Arc::clone(&self.pods),
            sources: BTreeSet::new(),
        };
        // A fixed interval, so that other events do not postpone the check.
        let mut table_check = interval(TABLE_CHECK_INTERVAL);
        table_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut table_deletions = monitor::watch_table_deletion(self.names.policy_table());
        let mut applied: Option<Vec<CompiledPolicies>> = None;
        loop {
            self.heartbeat.beat();
            let requested = *changes.requested.borrow_and_update();
            let undecodable = self.policies.undecodable();
            let policies = self.local_policies();
            let slices = if policies.is_empty() { Vec::new() } else { self.slices.list() };
            let dns = self.dns_peer();
            let dns_clients = if policies.is_empty() { Vec::new() } else { self.local_pods(Family::of(dns.ip)) };
            self.gate.dns.set(dns.denied_queries(&dns_clients, &policies)).await;
            let compile_family = |family| {
                let ingress = if policies.is_empty() { IngressPeer::default() } else { self.ingress_peer(family) };
                let local_pods = if policies.is_empty() { Vec::new() } else { self.local_pods(family) };
                compile::compile(&self.names, self.network_mode, family, &local_pods, &policies, &slices, &ingress)
            };
            let desired: Vec<CompiledPolicies> = self.families.iter().copied().map(compile_family).collect();
            changes.sources = desired.iter().flat_map(|table| &table.sources).cloned().collect();
            if applied.as_ref() != Some(&desired) {
                if let Some(pod) = desired.iter().find_map(|table| table.over_budget.first()) {
                    let limit = budget::MAX_COMBINATIONS_PER_NAMESPACE;
                    tracing::warn!(%pod, limit, "a namespace's NetworkPolicies have too many peers and ports; isolating pods");
                }
                let result = self.update(applied.as_deref(), &desired).await;
                self.health.record(NetworkComponent::Policies, &result);
                applied = result.is_ok().then_some(desired);
            }
            if applied.is_some() {
                self.gate.enforced.send_replace(requested);
            }
            let woken = tokio::select! {
                woken = next_change(&mut changes) => woken,
                () = self.undecodable_changed(&undecodable) => Some(Wake::Changed),
                _ = table_check.tick() => Some(Wake::CheckTable),
                Some(()) = table_deletions.recv() => Some(Wake::CheckTable),
                () = sleep(RETRY_INTERVAL), if applied.is_none() => Some(Wake::Retry),
            };
            match woken {
                None => return,
                // Without policies there is nothing to batch, so do not delay new pods.
                Some(Wake::Changed) if self.enforced_policies().is_empty() => {}
                Some(Wake::Changed) => {
                    sleep(DEBOUNCE).await;
                    while next_change(&mut changes).now_or_never().flatten().is_some() {}
                }
                Some(Wake::Retry) => {}
                Some(Wake::CheckTable) => {
                    if let Some(tables) = applied.as_deref()
                        && self.is_table_missing(tables).await
                    {
                        tracing::warn!("the NetworkPolicy table was deleted by another process; restoring it");
                        applied = None;
                    }
                }
            }
        }
    }

    /// Subscribers get no event when a policy becomes undecodable, but the revision advances.
    async fn undecodable_changed(&self, known: &[Undecodable]) {
        loop {
            let revision = self.policies.revision();
            if self.policies.undecodable() != known {
                return;
            }
            self.policies.wait_for(revision + 1).await;
        }
    }

    fn enforced_policies(&self) -> Vec<Arc<NetworkPolicy>> {
        let is_disabled = components::disabled(&self.namespaces).contains(Component::NetworkPolicy);
        if is_disabled { Vec::new() } else { network_policy::list(&self.policies, &self.namespaces) }
    }

    /// Returns the enforced policies of the namespaces that have pods on this node.
    fn local_policies(&self) -> Vec<Arc<NetworkPolicy>> {
        let mut policies = self.enforced_policies();
        let pods = if policies.is_empty() { Vec::new() } else { self.pods.list() };
        let namespaces: HashSet<&str> = pods.iter().map(|pod| object::namespace(&**pod)).collect();
        policies.retain(|policy| namespaces.contains(object::namespace(&**policy)));
        policies
    }

    fn ingress_peer(&self, family: Family) -> IngressPeer {
        IngressPeer::new(family, self.network_mode, &self.nodes.list(), &self.slices.list(), self.system_labels())
    }

    fn dns_peer(&self) -> DnsPeer {
        DnsPeer { ip: self.gate.dns.server, namespace_labels: self.system_labels() }
    }

    fn system_labels(&self) -> Option<Labels> {
        self.namespaces.get("", SYSTEM_NAMESPACE).and_then(|it| it.metadata.labels.clone())
    }

    fn local_pods(&self, family: Family) -> Vec<LocalPod> {
        let pod_ips = self.gate.pod_ips.lock();
        // Prefer the IPs allocated by this agent. An IP from a pod's status may predate the node's last restart, so
        // ignore it if it is now allocated to another pod.
        let taken: HashSet<IpAddr> = pod_ips.values().filter_map(|ips| ips.get(family)).collect();
        let local_pod = |pod: Arc<Pod>| {
            let allocated_ip = pod_ips.get(object::uid(&*pod)).and_then(|ips| ips.get(family));
            let status_ips = labels_and_ips(&pod).1;
            let mut family_ips =
                status_ips.iter().filter_map(|ip| ip.parse().ok()).filter(|ip| Family::of(*ip) == family);
            let from_status = || family_ips.next().filter(|ip| !taken.contains(ip));
            let ip = allocated_ip.or_else(from_status)?;
            let is_host_network = pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true);
            (!is_host_network).then_some(LocalPod { ip, pod })
        };
        let mut local_pods: Vec<LocalPod> = self.pods.list().into_iter().filter_map(local_pod).collect();
        local_pods.sort_by_key(|local_pod| local_pod.ip);
        local_pods
    }

    /// Returns whether a table that should have rules is missing.
    async fn is_table_missing(&self, applied: &[CompiledPolicies]) -> bool {
        let name = self.names.policy_table();
        let with_rules = self.families.iter().zip(applied).filter(|(_, table)| compile::has_rules(&table.script));
        let table_names: Vec<String> =
            with_rules.map(|(family, _)| Table { family: *family, name: &name }.to_string()).collect();
        !table_names.is_empty()
            && nft::tables().await.is_ok_and(|tables| table_names.iter().any(|table| !tables.contains(table)))
    }
}

enum Wake {
    Changed,
    CheckTable,
    Retry,
}

/// Waits for a relevant change. Returns `None` when the caches are dropped.
async fn next_change(changes: &mut Changes) -> Option<Wake> {
    let addresses = |node: &Node| [Family::V4, Family::V6].map(|family| routes::peer(node, family));
    loop {
        let is_relevant = tokio::select! {
            update = changes.policies.next() => update.map(|update| {
                update.change().is_none_or(|it| !changes.local_pods.list_in(&it.key.namespace).is_empty())
            }),
            update = changes.slices.next() => update.map(|update| match update {
                CacheUpdate::Resync => true,
                // Only the slices that list the peers of local pods or a Gateway's ports matter.
                CacheUpdate::Change(change) => change.old.iter().chain(&change.new).any(|it| {
                    it.is_of_gateway || PeerSource::of_slice(it).is_some_and(|source| changes.sources.contains(&source))
                }),
            }),
            update = changes.pods.next() => update.map(|update| match update {
                CacheUpdate::Resync => true,
                // Only labels and IPs matter.
                CacheUpdate::Change(change) => change.old.as_deref().map(labels_and_ips) != change.new.as_deref().map(labels_and_ips),
            }),
            update = changes.nodes.next() => update.map(|update| {
                update.change().is_none_or(|it| it.old.as_deref().map(addresses) != it.new.as_deref().map(addresses))
            }),
            update = changes.namespaces.next() => update.map(|update| {
                update.change().is_none_or(|it| &*it.key.name == SYSTEM_NAMESPACE)
            }),
            requested = changes.requested.changed() => requested.ok().map(|()| true),
        };
        if is_relevant? {
            return Some(Wake::Changed);
        }
    }
}

/// Returns a pod's labels, and its IPs unless it has terminated.
fn labels_and_ips(pod: &Pod) -> (Option<&std::collections::BTreeMap<String, String>>, Vec<&str>) {
    let status = pod.status.as_ref().filter(|status| !status.phase.as_deref().is_some_and(is_terminal_phase));
    let ips = status.into_iter().flat_map(|status| status.pod_ips.iter().flatten());
    (pod.metadata.labels.as_ref(), ips.map(|ip| &*ip.ip).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[tokio::test]
    async fn gate_blocks_pod_until_rules_are_applied() {
        let gate = PolicyGate::new(DnsEgress::unrestricted());
        let waiter = tokio::spawn({
            let gate = gate.clone();
            async move { gate.wait("u", IpAddr::from([10, 244, 1, 2]).into()).await }
        });
        let mut requested = gate.requested.subscribe();
        requested.wait_for(|requested| *requested == 1).await.unwrap();
        assert!(!waiter.is_finished());
        assert_eq!(gate.pod_ips.lock()["u"].first(), IpAddr::from([10, 244, 1, 2]));
        gate.enforced.send_replace(1);
        waiter.await.unwrap().unwrap();
        gate.remove("u");
        assert!(gate.pod_ips.lock().is_empty());
    }

    struct Unreachable;

    impl client::Transport for Unreachable {
        fn send(&self, _: http::Request<bytes::Bytes>) -> client::transport::ResponseFuture {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn isolated_pods_are_not_admitted_while_offline() {
        let gate = PolicyGate { timeout: Duration::from_millis(1), ..PolicyGate::new(DnsEgress::unrestricted()) };
        let policies = PolicyController::new(
            &Client::new(Unreachable),
            Names::new("0000000a"),
            NetworkMode::Bridge,
            "a",
            vec![Family::V4],
            gate,
            NetworkHealth::default(),
        );
        let is_admitted = async |app: &str| {
            let pod: Pod = from_value(json!({"metadata": {"namespace": "n", "labels": {"app": app}}})).unwrap();
            policies.admit(&pod, IpAddr::from([10, 244, 1, 2]).into()).await.is_ok()
        };
        assert!(!is_admitted("web").await, "the policies are unknown");
        let spec = json!({"podSelector": {"matchLabels": {"app": "db"}}, "policyTypes": ["Egress"]});
        policies.policies.preload(vec![from_value(json!({"metadata": {"namespace": "n"}, "spec": spec})).unwrap()]);
        assert_eq!((is_admitted("web").await, is_admitted("db").await), (true, false));
    }
}
