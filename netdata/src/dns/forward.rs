//! Forwards DNS queries upstream, with caching and deduplication of in-flight queries.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher, RandomState},
    net::{IpAddr, SocketAddr, SocketAddrV6},
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{Name, RecordType},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    sync::Semaphore,
    time::{Instant, timeout},
};
use utils::connection_limits::{Limiter, Limits, Slot};

use super::{
    PORT,
    cache::{Cache, CacheHit, ID_LEN},
    corefile::{Corefile, RuleOutcome, Upstreams},
    metrics::DnsMetrics,
};

/// Pod resolvers time out after five seconds by default, which leaves time to try two upstreams.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an unresponsive upstream is tried last, so that not every query waits for it.
const UNRESPONSIVE_PENALTY: Duration = Duration::from_secs(30);

/// Matches libc's resolver.
const MAX_NAMESERVERS: usize = 3;

/// Larger responses arrive over TCP.
const UDP_BUFFER_BYTES: usize = 4096;

/// Upstream queries beyond this limit are rejected, not queued.
const MAX_IN_FLIGHT: usize = 1024;

/// Limits waiting queries, several of which may share one upstream query. No client can take all of [`MAX_IN_FLIGHT`].
const WAITER_LIMITS: Limits = Limits { total: 4096, per_client: MAX_IN_FLIGHT / 2 };

/// How long to wait for a fresh response before serving a stale one. Clients usually time out after five seconds.
const STALE_FALLBACK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Transport {
    Udp,
    Tcp,
}

/// Where a query comes from.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    pub transport: Transport,
    pub client: IpAddr,
}

/// Resolves names outside the cluster domain.
pub struct Forwarder {
    /// This server's address; excluded from the upstreams to avoid a loop.
    own_ip: IpAddr,
    /// The file that lists the upstream servers.
    resolv_conf: PathBuf,
    /// One permit per upstream query in flight.
    permits: Semaphore,
    /// One slot per query that waits for an upstream response.
    waiters: Limiter,
    corefile: Mutex<Corefile>,
    /// When each currently unresponsive upstream last failed.
    unresponsive: Mutex<BTreeMap<SocketAddr, Instant>>,
    cache: Mutex<Cache>,
    /// Identical queries share one pending response.
    in_flight: Mutex<HashMap<QueryKey, PendingResponse>>,
    /// Whether the last query failed on every upstream.
    upstreams_down: AtomicBool,
    /// In a development cluster, the addresses at which pods reach the machine.
    pub dev_host_ips: OnceLock<Vec<IpAddr>>,
    pub metrics: DnsMetrics,
}

/// A query without its ID. Includes the transport because TCP allows larger responses.
type QueryKey = (Transport, Box<[u8]>);
type PendingResponse = Shared<BoxFuture<'static, Option<Arc<Message>>>>;

/// Removes a query from the in-flight map on drop.
struct InFlightGuard {
    forwarder: Arc<Forwarder>,
    key: QueryKey,
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.forwarder.in_flight.lock().remove(&self.key);
    }
}

impl Forwarder {
    pub fn new(own_ip: IpAddr, resolv_conf: PathBuf) -> Forwarder {
        Forwarder {
            own_ip,
            resolv_conf,
            permits: Semaphore::new(MAX_IN_FLIGHT),
            waiters: Limiter::new(WAITER_LIMITS),
            corefile: Mutex::default(),
            unresponsive: Mutex::default(),
            cache: Mutex::default(),
            in_flight: Mutex::default(),
            upstreams_down: AtomicBool::new(false),
            dev_host_ips: OnceLock::new(),
            metrics: DnsMetrics::default(),
        }
    }

    pub fn configure(&self, corefile: Corefile) {
        *self.corefile.lock() = corefile;
        // Cached responses may come from upstreams that no longer apply.
        *self.cache.lock() = Cache::default();
    }

    /// Applies the `rewrite` and `template` rules.
    pub fn apply_rules(&self, name: &Name, kind: RecordType) -> RuleOutcome {
        self.corefile.lock().apply_rules(name, kind)
    }

    /// Returns the static `hosts` addresses for `name`.
    pub fn static_hosts(&self, name: &Name) -> Option<Vec<IpAddr>> {
        self.corefile.lock().addresses(&name.to_ascii()).map(<[IpAddr]>::to_vec)
    }

    pub fn cache_len(&self) -> usize {
        self.cache.lock().len()
    }

    /// Returns the host's search domains, which pods inherit.
    pub async fn search_domains(&self) -> Vec<Name> {
        parse_search_domains(&tokio::fs::read_to_string(&self.resolv_conf).await.unwrap_or_default())
    }

    /// Resolves a query from the cache or upstream. Falls back to a stale response if upstream is slow or fails.
    /// `question` is the whole query message in wire format, starting with its ID.
    pub async fn resolve(self: &Arc<Forwarder>, question: &[u8], origin: Origin) -> Option<Message> {
        let count = |counter: &AtomicU64| counter.fetch_add(1, Ordering::Relaxed);
        let found = self.cache.lock().get(question.get(ID_LEN..)?, now().into_std());
        let stale = match found {
            Some(CacheHit::Fresh(response)) => {
                count(&self.metrics.hits);
                return Some(response);
            }
            Some(CacheHit::Stale(response)) => Some(response),
            None => None,
        };
        count(&self.metrics.misses);
        let Some(_waiter) = self.admit_waiter(origin.client) else { return stale };
        let pending = self.start_query(question, origin.transport);
        let Some(stale) = stale else { return pending.await.map(Arc::unwrap_or_clone) };
        // After a timeout the query continues and refreshes the cache.
        let wait = if self.upstreams_down.load(Ordering::Relaxed) { Duration::ZERO } else { STALE_FALLBACK_TIMEOUT };
        match timeout(wait, pending).await {
            Ok(Some(response)) if !is_upstream_error(response.metadata.response_code) => {
                Some(Arc::unwrap_or_clone(response))
            }
            _ => {
                count(&self.metrics.stale);
                Some(stale)
            }
        }
    }

    fn admit_waiter(&self, client: IpAddr) -> Option<Slot> {
        // Eviction would not end the upstream query.
        self.waiters.try_admit(client.into())
    }

    /// Starts an upstream query or joins an identical one in flight.
    fn start_query(self: &Arc<Forwarder>, question: &[u8], transport: Transport) -> PendingResponse {
        let key: QueryKey = (transport, question[ID_LEN..].into());
        let mut in_flight = self.in_flight.lock();
        if let Some(response) = in_flight.get(&key) {
            return response.clone();
        }
        let (guard, question) = (InFlightGuard { forwarder: Arc::clone(self), key: key.clone() }, question.to_vec());
        let exchange = async move {
            // The task owns the guard, so the query leaves `in_flight` when the task ends.
            let InFlightGuard { forwarder, .. } = &guard;
            forwarder.exchange(&question, transport).await.map(Arc::new)
        };
        // Spawned, so that one cancelled client does not cancel the query for the others.
        let response = async move { tokio::spawn(exchange).await.ok().flatten() }.boxed().shared();
        in_flight.insert(key, response.clone());
        response
    }

    /// Returns the first usable response, an error response if all upstreams fail, or `None` if none responds in time.
    async fn exchange(&self, question: &[u8], transport: Transport) -> Option<Message> {
        let _permit = self.permits.try_acquire().ok()?;
        let queries = Message::from_vec(question).ok()?.queries;
        let name = queries.first().map(|query| query.name.to_ascii()).unwrap_or_default();
        let upstreams = self.corefile.lock().upstreams(&name).clone();
        let servers = match upstreams {
            Upstreams::Servers(servers) => servers.into_iter().filter(|server| server.ip() != self.own_ip).collect(),
            // Read on every query: the file is small, and DHCP may change it at any time.
            Upstreams::Host => {
                parse_resolv_conf(&tokio::fs::read_to_string(&self.resolv_conf).await.ok()?, self.own_ip)
            }
            Upstreams::Closed => return None,
        };
        let servers = order_upstreams(servers, &mut self.unresponsive.lock(), now());
        let mut error_response = None;
        for server in servers {
            let exchange = async {
                match transport {
                    Transport::Udp => query_udp(server, question).await,
                    Transport::Tcp => query_tcp(server, question).await,
                }
            };
            let Ok(Some(response)) = timeout(UPSTREAM_TIMEOUT, exchange).await else {
                self.unresponsive.lock().insert(server, now());
                continue;
            };
            self.unresponsive.lock().remove(&server);
            if !is_upstream_error(response.metadata.response_code) {
                self.upstreams_down.store(false, Ordering::Relaxed);
                // Do not cache a response whose question section differs from the query's.
                if queries == response.queries {
                    self.cache.lock().put(&question[ID_LEN..], &response, now().into_std());
                }
                return Some(response);
            }
            error_response = error_response.or(Some(response));
        }
        self.upstreams_down.store(true, Ordering::Relaxed);
        error_response
    }
}

#[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
pub fn now() -> Instant {
    Instant::now()
}

pub(super) fn parse_search_domains(resolv_conf: &str) -> Vec<Name> {
    let lines = resolv_conf.lines().filter_map(|line| line.trim().strip_prefix("search"));
    let absolute = |domain: &str| Name::from_ascii(format!("{}.", domain.trim_end_matches('.'))).ok();
    lines.flat_map(str::split_whitespace).filter_map(absolute).collect()
}

/// Returns whether to try the next upstream, following libc's resolver.
fn is_upstream_error(code: ResponseCode) -> bool {
    matches!(code, ResponseCode::ServFail | ResponseCode::Refused | ResponseCode::NotImp)
}

/// Orders recently unresponsive upstreams last and expires old failures.
fn order_upstreams(
    mut servers: Vec<SocketAddr>,
    unresponsive: &mut BTreeMap<SocketAddr, Instant>,
    now: Instant,
) -> Vec<SocketAddr> {
    unresponsive.retain(|_, since| now.duration_since(*since) < UNRESPONSIVE_PENALTY);
    servers.sort_by_key(|server| unresponsive.contains_key(server));
    servers
}

pub fn parse_resolv_conf(resolv_conf: &str, own_ip: IpAddr) -> Vec<SocketAddr> {
    let lines = resolv_conf.lines().filter_map(|line| line.trim().strip_prefix("nameserver"));
    let nameservers = lines.filter_map(|rest| parse_nameserver(rest.split_whitespace().next()?));
    nameservers.filter(|server| server.ip() != own_ip).take(MAX_NAMESERVERS).collect()
}

/// Parses a nameserver. Router advertisements may yield a scoped link-local address, such as `fe80::1%eth0`.
fn parse_nameserver(text: &str) -> Option<SocketAddr> {
    let Some((ip, link)) = text.split_once('%') else { return Some(SocketAddr::new(text.parse().ok()?, PORT)) };
    let link = link.parse().ok().or_else(|| nix::net::if_::if_nametoindex(link).ok())?;
    Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, link).into())
}

/// Returns an unpredictable number.
#[expect(clippy::disallowed_methods, reason = "the shell provides randomness")]
pub fn random_u64() -> u64 {
    RandomState::new().hash_one(0)
}

/// Returns the query with a random ID, against spoofing, and that ID.
fn with_random_id(question: &[u8]) -> Option<(Vec<u8>, u16)> {
    let id = u16::try_from(random_u64() & 0xffff).ok()?;
    let mut bytes = question.to_vec();
    bytes.get_mut(..2)?.copy_from_slice(&id.to_be_bytes());
    Some((bytes, id))
}

/// Parses a response, unless its ID differs from the query's.
fn parse_response(bytes: &[u8], id: u16) -> Option<Message> {
    Message::from_vec(bytes).ok().filter(|response| response.metadata.id == id)
}

async fn query_udp(server: SocketAddr, question: &[u8]) -> Option<Message> {
    let (question, id) = with_random_id(question)?;
    let bind_address: SocketAddr = if server.is_ipv4() { "0.0.0.0:0".parse().ok()? } else { "[::]:0".parse().ok()? };
    let socket = UdpSocket::bind(bind_address).await.ok()?;
    socket.connect(server).await.ok()?;
    socket.send(&question).await.ok()?;
    let mut buffer = vec![0; UDP_BUFFER_BYTES];
    loop {
        let length = socket.recv(&mut buffer).await.ok()?;
        if let Some(response) = parse_response(&buffer[..length], id) {
            return Some(response);
        }
    }
}

async fn query_tcp(server: SocketAddr, question: &[u8]) -> Option<Message> {
    let (question, id) = with_random_id(question)?;
    let mut stream = TcpStream::connect(server).await.ok()?;
    let mut framed = u16::try_from(question.len()).ok()?.to_be_bytes().to_vec();
    framed.extend_from_slice(&question);
    stream.write_all(&framed).await.ok()?;
    let length = stream.read_u16().await.ok()?;
    let mut response = vec![0; usize::from(length)];
    stream.read_exact(&mut response).await.ok()?;
    parse_response(&response, id)
}

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::Query,
        rr::{RData, Record, rdata::A},
    };

    use super::*;

    const POD: Origin =
        Origin { transport: Transport::Udp, client: IpAddr::V4(std::net::Ipv4Addr::new(10, 244, 0, 2)) };

    #[test]
    fn nameservers_exclude_own_address() {
        let own_ip = IpAddr::from([10, 96, 0, 10]);
        let text = "# a\nsearch x\nnameserver 10.96.0.10\n nameserver 9.9.9.9 # b\nnameserver ::1\nnameserver nonsense\n\
                    nameserver 1.1.1.1\nnameserver 8.8.8.8\n";
        let expected: Vec<SocketAddr> =
            ["9.9.9.9:53", "[::1]:53", "1.1.1.1:53"].iter().map(|s| s.parse().unwrap()).collect();
        assert_eq!(parse_resolv_conf(text, own_ip), expected);
        assert_eq!(parse_resolv_conf("", own_ip), []);
        assert_eq!(parse_search_domains(text), [Name::from_ascii("pi.x.").unwrap().trim_to(1)]);
        let link_local: SocketAddr = SocketAddrV6::new("fe80::1".parse().unwrap(), 53, 0, 1).into();
        assert_eq!(
            parse_resolv_conf("nameserver fe80::1%lo\nnameserver fe80::1%1\nnameserver fe80::1%none", own_ip),
            [link_local; 2]
        );
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an Instant")]
    fn unresponsive_upstream_is_tried_last() {
        let [a, b, other] = [1, 2, 3].map(|n| SocketAddr::from(([10, 0, 0, n], 53)));
        let now = Instant::now();
        for (after, expected, remaining) in [(Duration::ZERO, [b, a], 2), (UNRESPONSIVE_PENALTY, [a, b], 0)] {
            let mut unresponsive = BTreeMap::from([(a, now), (other, now)]);
            assert_eq!(
                (order_upstreams(vec![a, b], &mut unresponsive, now + after), unresponsive.len()),
                (expected.to_vec(), remaining)
            );
        }
    }

    #[tokio::test]
    async fn identical_queries_are_deduplicated() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (upstream, query_count) = (socket.local_addr().unwrap(), Arc::new(AtomicU64::new(0)));
        let counter = Arc::clone(&query_count);
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                counter.fetch_add(1, Ordering::Relaxed);
                let mut response = Message::from_vec(&buffer[..length]).unwrap();
                let address = RData::A(A::new(192, 0, 2, 1));
                response.add_answer(Record::from_rdata(response.queries[0].name.clone(), 60, address));
                socket.send_to(&response.to_vec().unwrap(), from).await.unwrap();
            }
        });
        let forwarder = Arc::new(Forwarder::new([10, 96, 0, 10].into(), PathBuf::new()));
        *forwarder.corefile.lock() = Corefile::parse([("a.server", &*format!("example {{\nforward . {upstream}\n}}"))]);
        let lookup = async |kind| {
            let mut question = Message::query();
            question.add_query(Query::query(Name::from_ascii("a.example.").unwrap(), kind));
            let response = forwarder.resolve(&question.to_vec().unwrap(), POD).await;
            response.map(|response| response.answers.len())
        };
        let responses = futures_util::future::join_all((0..20).map(|_| lookup(RecordType::A))).await;
        assert_eq!((responses, query_count.load(Ordering::Relaxed)), (vec![Some(1); 20], 1));
        assert_eq!(
            (lookup(RecordType::A).await, query_count.load(Ordering::Relaxed)),
            (Some(1), 1),
            "served from the cache"
        );
        assert_eq!(
            (lookup(RecordType::TXT).await, query_count.load(Ordering::Relaxed)),
            (Some(1), 2),
            "another type is a cache miss"
        );
        assert!(forwarder.in_flight.lock().is_empty());
    }

    #[tokio::test]
    async fn serves_stale_when_waiters_are_at_limit() {
        let forwarder = Arc::new(Forwarder::new([10, 96, 0, 10].into(), PathBuf::new()));
        let (question, mut response) = (Message::query().to_vec().unwrap(), Message::query());
        response.add_answer(Record::from_rdata(Name::root(), 60, RData::A(A::new(192, 0, 2, 1))));
        let cached_at = now() - Duration::from_secs(61);
        forwarder.cache.lock().put(&question[ID_LEN..], &response, cached_at.into_std());
        let slots: Vec<Slot> = std::iter::from_fn(|| forwarder.admit_waiter(POD.client)).collect();
        assert!(slots.len() < MAX_IN_FLIGHT && forwarder.admit_waiter([10, 244, 0, 3].into()).is_some());
        let stale_response = forwarder.resolve(&question, POD).await;
        assert_eq!(stale_response.map(|response| response.answers.len()), Some(1));
    }

    #[test]
    fn upstream_query_gets_random_id() {
        let (bytes, id) = with_random_id(&[1, 2, 3, 4]).unwrap();
        assert_eq!((&bytes[..2], &bytes[2..]), (&id.to_be_bytes()[..], &[3, 4][..]));
        assert_eq!(with_random_id(&[1]), None);
        assert_eq!(parse_response(&[0, 1], 1), None);
    }
}
