//! Runs the connectivity self-test by pinging other nodes' bridges over the pod network.
//!
//! The peer's kernel replies, so no port or agent version is required.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::net::ip_family::Family;
use client::{Cache, CacheUpdate, Client, Heartbeat, Subscription, events::EventNote};
use futures_util::{TryFutureExt, future::join_all};
use k8s_openapi::api::core::v1::Node;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use tokio::{
    net::{TcpStream, UdpSocket},
    time::{Instant, interval, sleep_until, timeout},
};
use utils::with_causes;

use crate::{
    connectivity::plan::{self, Fallback, ProbeResult, Target},
    host::kernel_route::{self, MAIN_TABLE},
    podnet::{
        self,
        links::{DEFAULT_MTU, Links},
        route_sync::RouteSyncer,
        routes, vxlan,
        wireguard::selection::Scope,
    },
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PING_INTERVAL: Duration = Duration::from_millis(300);

/// A packet size that fits every link.
const SMALL_PACKET_BYTES: u32 = 64;

/// Each probe needs up to two sockets at a time.
const MAX_CONCURRENT_PROBES: usize = 64;

pub struct Prober<'a> {
    pub client: &'a Client,
    pub node_name: &'a str,
    pub nodes: &'a Cache<Node>,
    pub links: &'a Links,
    /// Records an event.
    pub record_event: &'a (dyn Fn(EventNote) + Sync),
}

/// Probe state of one target.
#[derive(Clone, Copy)]
struct ProbeState {
    /// Consecutive failed probes.
    failures: u32,
    /// When to probe next.
    due: Instant,
}

impl Prober<'_> {
    /// Runs until dropped.
    #[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
    pub async fn run(&self, heartbeat: &Heartbeat) {
        let mut changes = self.nodes.subscribe();
        heartbeat.while_waiting(self.nodes.synced()).await;
        let mut targets: BTreeMap<Target, ProbeState> = BTreeMap::new();
        // The last reported result per peer. Retained while the peer is NotReady.
        let mut reported: BTreeMap<(String, Family), ProbeResult> = BTreeMap::new();
        // By node IP, how often VXLAN has failed as a fallback since the peer was last reached.
        let mut withdrawals: BTreeMap<IpAddr, u32> = BTreeMap::new();
        loop {
            heartbeat.beat();
            changes.skip();
            let initial = ProbeState { failures: 0, due: Instant::now() };
            let with_state = |target: Target| (target.clone(), targets.get(&target).copied().unwrap_or(initial));
            targets = self.targets().await.into_iter().map(with_state).collect();
            reported.retain(|(node, _), _| self.nodes.get("", node).is_some());
            withdrawals.retain(|ip, _| targets.keys().any(|target| target.peer.ip == *ip));
            let mut fallbacks = Vec::new();
            // `initial.due` is the time at which this pass began.
            let due = targets.iter_mut().filter(|(_, state)| state.due <= initial.due);
            let due = due.take(MAX_CONCURRENT_PROBES);
            let probes = due.map(|(target, state)| async move { (self.probe(target).await, target, state) });
            for (result, target, state) in join_all(probes).await {
                let failures = if result == ProbeResult::Reached { 0 } else { state.failures.saturating_add(1) };
                let delay = if failures == 0 { plan::MAX_BACKOFF } else { plan::backoff(failures) };
                *state = ProbeState { failures, due: Instant::now() + delay };
                let ip = target.peer.ip;
                if result == ProbeResult::Reached {
                    withdrawals.remove(&ip);
                }
                let fallback = target.fallback(result, failures, withdrawals.get(&ip).copied().unwrap_or_default());
                let fallback = fallback.filter(|it| *it != Fallback::Cancel || self.is_request_pending(target));
                fallbacks.extend(fallback.map(|fallback| (ip, fallback)));
                let last_reported =
                    reported.entry((target.node.clone(), Family::of(target.peer.ip))).or_insert(ProbeResult::Reached);
                if let Some(note) = target.event(result, failures, *last_reported) {
                    *last_reported = result;
                    tracing::warn!("{}", note.message);
                    (self.record_event)(note);
                }
            }
            for ip in heartbeat.while_waiting(self.publish(fallbacks)).await {
                *withdrawals.entry(ip).or_default() += 1;
            }
            let next = targets.values().map(|state| state.due).min();
            let is_due = async {
                match next {
                    Some(next) => sleep_until(next).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = is_due => {}
                is_open = changed(&mut changes, heartbeat) => if !is_open { return },
            }
        }
    }

    /// Returns whether this node has asked for VXLAN to the peer, without agreement so far. A tunnel that was agreed
    /// during a probe of the direct route may have carried that probe.
    fn is_request_pending(&self, target: &Target) -> bool {
        let (Some(local_node), Some(node)) = (self.nodes.get("", self.node_name), self.nodes.get("", &target.node))
        else {
            return false;
        };
        let ip = target.peer.ip;
        vxlan::has_requested(&local_node, ip) && !vxlan::is_agreed(&local_node, &node, Family::of(ip))
    }

    /// Updates the Node annotation that lists the peers for which this node asks for VXLAN. Returns the peers whose
    /// request was withdrawn. A failed update is not retried here, because the next probe yields the same `Fallback`.
    async fn publish(&self, fallbacks: Vec<(IpAddr, Fallback)>) -> Vec<IpAddr> {
        let Some(local_node) = self.nodes.get("", self.node_name).filter(|_| !fallbacks.is_empty()) else {
            return Vec::new();
        };
        let mut node_ips = BTreeSet::new();
        for node in self.nodes.list() {
            node_ips.extend([Family::V4, Family::V6].into_iter().filter_map(|it| Some(routes::peer(&node, it)?.ip)));
        }
        let mut peers: BTreeSet<IpAddr> =
            vxlan::requested_peers(&local_node).filter(|ip| node_ips.contains(ip)).collect();
        let mut withdrawn = Vec::new();
        for (ip, fallback) in fallbacks {
            match fallback {
                Fallback::Request => _ = peers.insert(ip),
                Fallback::Withdraw => withdrawn.extend(peers.take(&ip)),
                Fallback::Cancel => _ = peers.remove(&ip),
            }
        }
        let value = vxlan::format_peers(&peers);
        if let Err(error) = podnet::annotate(self.client, &local_node, vxlan::PEERS_ANNOTATION, value.as_deref()).await
        {
            tracing::warn!(error = with_causes(&error), "failed to switch between direct routes and VXLAN; retrying");
            return Vec::new();
        }
        withdrawn
    }

    async fn targets(&self) -> Vec<Target> {
        let (Some(local_node), Ok(local_networks)) =
            (self.nodes.get("", self.node_name), RouteSyncer::local_networks(self.links).await)
        else {
            return Vec::new();
        };
        let scope = Scope::of_cluster_or_node(&self.client.cache(), &local_node);
        plan::targets(&local_node, self.nodes.list().iter().map(Arc::as_ref), &local_networks, scope)
    }

    async fn probe(&self, target: &Target) -> ProbeResult {
        let gateway = target.gateway();
        if !ping_succeeds(gateway, SMALL_PACKET_BYTES).await {
            if let Ok(route) = kernel_route::lookup(self.links, gateway, None).await
                && route.table != MAIN_TABLE
                && !route.leads_to_pods(Some(target.peer.ip))
            {
                return ProbeResult::Diverted(route.table);
            }
            let result = self.probe_tcp(target).await;
            // If TCP gets through, ping again, because the route may only just have come up. If that fails too, the
            // peer ignores pings: count it as reached and skip the MTU check.
            if result != ProbeResult::Reached || !ping_succeeds(gateway, SMALL_PACKET_BYTES).await {
                return result;
            }
        }
        let size =
            target.max_packet_bytes(self.links.mtu_of(target.local.ip).await.ok().flatten().unwrap_or(DEFAULT_MTU));
        if ping_succeeds(gateway, size).await { ProbeResult::Reached } else { ProbeResult::TooLarge(size) }
    }

    /// Connects to the peer's kubelet port on its bridge and on its node IP. On the bridge, a refused connection also
    /// proves reachability.
    async fn probe_tcp(&self, target: &Target) -> ProbeResult {
        let Some(agent) = self.nodes.get("", &target.node).as_deref().and_then(kubelet_endpoint) else {
            return ProbeResult::Unresponsive;
        };
        let connect = |to: SocketAddr| timeout(PROBE_TIMEOUT, TcpStream::connect(to).map_err(|error| error.kind()));
        match tokio::join!(connect((target.gateway(), agent.port()).into()), connect(agent)) {
            (Ok(Ok(_) | Err(io::ErrorKind::ConnectionRefused)), _) => ProbeResult::Reached,
            (_, Ok(Ok(_))) => ProbeResult::Blocked,
            _ => ProbeResult::Unresponsive,
        }
    }
}

/// Waits for a relevant node change. Returns false when the cache is dropped.
async fn changed(changes: &mut Subscription<Node>, heartbeat: &Heartbeat) -> bool {
    fn relevant(node: &Option<Arc<Node>>) -> Option<impl PartialEq> {
        node.as_deref().filter(|node| plan::is_eligible(node)).map(podnet::routing_fields)
    }
    loop {
        heartbeat.beat();
        match heartbeat.while_waiting(changes.next()).await {
            None => return false,
            Some(CacheUpdate::Change(change)) if relevant(&change.old) == relevant(&change.new) => {}
            Some(CacheUpdate::Change(_) | CacheUpdate::Resync) => return true,
        }
    }
}

/// Returns the node's kubelet endpoint.
fn kubelet_endpoint(node: &Node) -> Option<SocketAddr> {
    let status = node.status.as_ref()?;
    let address = status.addresses.as_ref()?.iter().find(|address| address.type_ == "InternalIP")?;
    let port = status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
    Some(SocketAddr::new(address.address.parse().ok()?, u16::try_from(port).ok()?))
}

async fn ping_succeeds(to: IpAddr, size: u32) -> bool {
    matches!(timeout(PROBE_TIMEOUT, ping(to, size)).await, Ok(Ok(())))
}

/// Sends echo requests until one gets a reply (RFC 792, RFC 4443). Path MTU discovery applies, as it does for pods.
async fn ping(to: IpAddr, size: u32) -> io::Result<()> {
    // IP header length, header bytes returned by `recv` (IPv4 only), and the ICMP request and reply types.
    let (domain, protocol, header, received_header, request, reply) = match Family::of(to) {
        Family::V4 => (AddressFamily::Inet, SockProtocol::Icmp, 20, 20, 8, 0),
        Family::V6 => (AddressFamily::Inet6, SockProtocol::IcmpV6, 40, 0, 128, 129),
    };
    let raw = socket(domain, SockType::Raw, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, protocol)?;
    let socket = UdpSocket::from_std(raw.into())?;
    socket.connect((to, 0)).await?;
    let mut message = vec![0; size.max(SMALL_PACKET_BYTES) as usize - header];
    // The rest is zero, so the checksum is the complement of the first word. The kernel fills it in for IPv6.
    message[..4].copy_from_slice(&[request, 0, !request, !0]);
    let (mut ticker, mut buffer) = (interval(PING_INTERVAL), vec![0; received_header + message.len() + 1]);
    loop {
        tokio::select! {
            // A failed send is retried on the next tick.
            _ = ticker.tick() => drop(socket.send(&message).await),
            length = socket.recv(&mut buffer) => {
                if length.is_ok_and(|length| length == received_header + message.len()) && buffer[received_header] == reply {
                    return Ok(());
                }
            }
        }
    }
}
