//! Layer 2 announcement of LoadBalancer IPs from the address pool, like MetalLB's L2 mode. For each IP, one node
//! responds to ARP or neighbor solicitations.
//!
//! `plan` (which IPs concern this node), `election` and `packets` are pure; `interfaces` and `sockets` do the I/O.
//! `vip` runs the same election for the API server's virtual IP.
//!
//! Invariants:
//! - Pool IPs are not assigned to any interface, so they expose no host process. Every node has the rules for them;
//!   holding one only means responding for it.
//! - While no Service has such an IP, no socket is open and no timer runs.

mod election;
mod interfaces;
mod packets;
mod plan;
mod sockets;
pub mod vip;

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    future::poll_fn,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use api::{
    metrics::{MetricType, MetricsPage},
    net::ip_family::Family,
};
use client::{
    Cache, CacheUpdate, Client, Heartbeat, Key,
    events::{EventNote, Recorder},
    object, watchdog,
};
use election::{Election, NodeId, TICK};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use plan::{Host, Input, Link};
use shared::views::{
    endpoint_slice::EndpointSlice,
    service::{Service, TrafficPolicy},
};
use sockets::{LinkSockets, Received};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};

use crate::{
    Config,
    error::{Error, Result},
    podnet::links::Links,
    status::{NetworkComponent, NetworkHealth},
    trace::{NextHop, Target, TraceRequest, TraceResult},
};

/// Name and only key of the index of Services with pool IPs.
const POOL_IP_INDEX: &str = "pooled";

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub struct Announcer {
    config: Arc<Config>,
    node_id: NodeId,
    client: Client,
    links: Arc<Links>,
    services: Arc<Cache<Service>>,
    slices: Arc<Cache<EndpointSlice>>,
    nodes: Arc<Cache<Node>>,
    /// Written only by the control loop; metrics and traces read it.
    elections: Mutex<BTreeMap<Link, Election>>,
    heartbeat: Arc<Heartbeat>,
    network_health: NetworkHealth,
}

type SocketsByLink = BTreeMap<Link, LinkSockets>;

impl Announcer {
    pub fn new(client: &Client, config: Arc<Config>, links: Arc<Links>, network_health: NetworkHealth) -> Announcer {
        let services = client.cache::<Service>();
        services.add_index(POOL_IP_INDEX, |it| {
            if it.pool_ips.is_empty() { Vec::new() } else { vec![POOL_IP_INDEX.to_owned()] }
        });
        Announcer {
            node_id: NodeId::of(&config.node_name),
            config,
            client: client.clone(),
            links,
            services,
            slices: client.cache(),
            nodes: client.cache(),
            elections: Mutex::default(),
            heartbeat: client.watchdog().register("loop/announce", watchdog::CONTROLLER_STALL_TIMEOUT),
            network_health,
        }
    }

    /// Runs until dropped. IPs are not released on exit, so an agent that restarts quickly keeps them.
    pub async fn run(self: Arc<Announcer>) {
        client::supervise(&self.heartbeat, || self.run_loop()).await;
    }

    /// Call it after [`Announcer::run`] has been dropped. If the message is lost, the IPs move as after a crash.
    pub async fn pause(&self) {
        let elections = std::mem::take(&mut *self.elections.lock());
        for (link, election) in elections {
            if let Ok(sockets) = LinkSockets::open(link) {
                sockets.send_tick(&election.pause()).await;
            }
        }
    }

    pub fn write_metrics(&self, page: &mut MetricsPage) {
        let name = "minik8s_load_balancer_announced";
        page.family(name, MetricType::Gauge, "Load balancer IPs that this node announces.");
        for service in self.services_with_pool_ips() {
            for ip in service.pool_ips.iter().filter(|ip| self.holder(**ip) == Some(Some(self.node_id))) {
                let (Key { namespace, name: service }, ip) = (&service.identity.key, ip.to_string());
                page.sample(name, &[("namespace", namespace), ("service", service), ("ip", &ip)], 1.0);
            }
        }
    }

    /// Traces external traffic to a pool IP to the announcing node, unless that is this node.
    pub fn trace(&self, query: &TraceRequest) -> Option<TraceResult> {
        let Target::Address(ip) = query.to else { return None };
        let is_outside = |from: &IpAddr| self.config.cluster_cidr.iter().all(|cidr| !cidr.contains(*from));
        let from = query.from?.get(Family::of(ip)).filter(is_outside)?;
        // `holder` is `None` if no node holds the IP, which is reported as a failure below.
        let holder = Some(self.holder(ip)?).filter(|holder| *holder != Some(self.node_id))?;
        let nodes = self.nodes.list();
        let Some(node) = nodes.iter().map(|node| object::name(&**node)).find(|name| Some(NodeId::of(name)) == holder)
        else {
            let reason =
                "no node on its subnet is Ready, not excluded and (for externalTrafficPolicy Local) has an endpoint";
            return Some(TraceResult::failure(format!("no node announces {ip}: {reason}")));
        };
        let onward = NextHop { node: node.to_owned(), from, to: SocketAddr::new(ip, query.port) };
        Some(TraceResult {
            lines: vec![format!("node {node} announces {ip}")],
            next_nodes: vec![onward],
            ..TraceResult::default()
        })
    }

    /// Returns the holder of an IP, if any. The outer `None` means that the IP is on none of this node's links.
    fn holder(&self, ip: IpAddr) -> Option<Option<NodeId>> {
        self.elections.lock().values().find(|election| election.contains(ip)).map(|election| election.holder(ip))
    }

    fn services_with_pool_ips(&self) -> Vec<Arc<Service>> {
        self.services.by_index(POOL_IP_INDEX, POOL_IP_INDEX)
    }

    async fn run_loop(&self) {
        let synced = async { tokio::join!(self.services.synced(), self.slices.synced(), self.nodes.synced()) };
        self.heartbeat.while_waiting(synced).await;
        loop {
            self.elections.lock().clear();
            let mut services = self.services.subscribe();
            while self.services_with_pool_ips().is_empty() {
                self.heartbeat.beat();
                if self.heartbeat.while_waiting(services.next()).await.is_none() {
                    return;
                }
            }
            drop(services);
            let (recorder, recording) = Recorder::new(self.client.clone(), Some(self.config.node_name.clone()));
            let (observed, host) = watch::channel(Ok(Host::default()));
            // Run concurrently so that a slow API server or netlink call cannot delay a tick.
            tokio::select! {
                () = self.run_elections(host, &recorder) => {}
                () = interfaces::observe(&self.links, self.config.cluster_cidr.families(), observed) => {}
                () = recording => {}
            }
        }
    }

    /// Runs the elections until no Service has a pool IP.
    async fn run_elections(&self, mut host: watch::Receiver<Result<Host>>, recorder: &Recorder) {
        let (mut services, mut slices, mut nodes) =
            (self.services.subscribe(), self.slices.subscribe(), self.nodes.subscribe());
        let has_pool_ips = |service: &Service| !service.pool_ips.is_empty();
        let is_of_local_policy_service = |slice: &EndpointSlice| {
            let service = slice.service().and_then(|key| self.services.by_key(&key));
            service.is_some_and(|service| service.external_traffic == TrafficPolicy::Local && has_pool_ips(&service))
        };
        let (mut all_sockets, mut off_subnet, mut is_stale) = (SocketsByLink::new(), BTreeSet::new(), true);
        let (mut ticks, mut retries, mut has_failed) = (interval(TICK), interval(RETRY_INTERVAL), false);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        retries.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(update) = services.next() => is_stale |= affects(&update, has_pool_ips),
                Some(update) = slices.next() => is_stale |= affects(&update, is_of_local_policy_service),
                Some(update) = nodes.next() => is_stale |= affects(&update, |it| object::name(it) == self.config.node_name),
                Ok(()) = host.changed() => is_stale = true,
                _ = retries.tick(), if has_failed => is_stale = true,
                (link, received) = receive(&all_sockets) => self.handle_packet(&all_sockets, link, received),
                _ = ticks.tick() => {
                    self.heartbeat.beat();
                    // Replan at most once per tick.
                    if std::mem::take(&mut is_stale) {
                        let services = self.services_with_pool_ips();
                        if services.is_empty() {
                            self.network_health.record(NetworkComponent::Announcements, &Ok(()));
                            return;
                        }
                        let result = host.borrow().clone().and_then(|host| {
                            off_subnet = self.warn_off_subnet(&host, &services, &off_subnet, recorder);
                            self.sync_links(&host, &services, &mut all_sockets)
                        });
                        self.network_health.record(NetworkComponent::Announcements, &result);
                        has_failed = result.is_err();
                    }
                    self.tick(&all_sockets, recorder).await;
                }
            }
        }
    }

    /// Syncs sockets and elections to the current state. A failure on one link does not affect the others.
    fn sync_links(&self, host: &Host, services: &[Arc<Service>], all_sockets: &mut SocketsByLink) -> Result<()> {
        let node = self.nodes.get("", &self.config.node_name);
        let slices = if services.iter().any(|it| it.external_traffic == TrafficPolicy::Local) {
            self.slices.list()
        } else {
            Vec::new()
        };
        let desired = plan::plan(&Input { host, node: node.as_deref(), services, slices: &slices });
        all_sockets.retain(|link, _| desired.contains_key(link));
        self.elections.lock().retain(|link, _| desired.contains_key(link));
        let mut results = Vec::new();
        for (link, roles) in &desired {
            let sockets = match all_sockets.entry(*link) {
                Entry::Occupied(entry) => Ok(entry.into_mut()),
                Entry::Vacant(entry) => LinkSockets::open(*link).map(|sockets| entry.insert(sockets)),
            };
            let listening = sockets.and_then(|sockets| {
                self.elections.lock().entry(*link).or_insert_with(|| Election::new(self.node_id)).set_roles(roles);
                sockets.listen_for(roles.keys().copied())
            });
            results.push(listening.map_err(Error::system("listen on interface", link.index.to_string())));
        }
        results.into_iter().collect()
    }

    fn handle_packet(&self, all_sockets: &SocketsByLink, link: Link, received: Received) {
        let mut elections = self.elections.lock();
        let (Some(election), Some(sockets)) = (elections.get_mut(&link), all_sockets.get(&link)) else { return };
        sockets.handle(received, election);
    }

    async fn tick(&self, all_sockets: &SocketsByLink, recorder: &Recorder) {
        for (link, sockets) in all_sockets {
            let actions = self.elections.lock().get_mut(link).map(Election::tick).unwrap_or_default();
            sockets.send_tick(&actions).await;
            self.record_events(&actions.acquired, recorder, |node, ip| {
                EventNote::normal("Announcing", format!("Node {node} announces {ip}"))
            });
        }
    }

    /// Records an event for each newly off-subnet IP. Returns all off-subnet IPs.
    fn warn_off_subnet(
        &self,
        host: &Host,
        services: &[Arc<Service>],
        reported: &BTreeSet<IpAddr>,
        recorder: &Recorder,
    ) -> BTreeSet<IpAddr> {
        let off_subnet = plan::off_subnet(host, services, &self.config.node_name, &self.nodes.list());
        self.record_events(&(&off_subnet - reported), recorder, |node, ip| {
            EventNote::warning(
                "NotAnnouncing",
                format!("Node {node} cannot announce {ip}, which is in none of its subnets"),
            )
        });
        off_subnet
    }

    /// Records an event on the Service of each address.
    fn record_events(&self, addresses: &BTreeSet<IpAddr>, recorder: &Recorder, note: fn(&str, IpAddr) -> EventNote) {
        if addresses.is_empty() {
            return;
        }
        for service in self.services_with_pool_ips() {
            for ip in service.pool_ips.iter().filter(|ip| addresses.contains(ip)) {
                recorder.record("load-balancer", object::reference(&*service), note(&self.config.node_name, *ip));
            }
        }
    }
}

async fn receive(all_sockets: &SocketsByLink) -> (Link, Received) {
    poll_fn(|context| {
        let mut polls =
            all_sockets.iter().map(|(link, sockets)| sockets.poll_packet(context).map(|received| (*link, received)));
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

/// Returns whether the old or new object matches the predicate. Always true for a resync, which may change anything.
fn affects<K>(update: &CacheUpdate<K>, predicate: impl Fn(&K) -> bool) -> bool {
    update.change().is_none_or(|change| change.old.iter().chain(&change.new).any(|object| predicate(object)))
}
