//! Per-client and global limits on requests in flight, long-running requests and buffered bytes.
//!
//! A connection buffers unread response chunks indefinitely. Each chunk therefore holds its request's slot (its place
//! in the client's limit on requests in flight), and a client that does not read runs out of slots.
//!
//! Memory is counted in three parts. Bytes in transit already exist, so a request beyond their limit is rejected. For
//! decoding a large write and for streaming a response, a request waits until there is room.

use std::{
    any::Any,
    collections::{HashMap, hash_map::Entry},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use kinds::status::Status;
use parking_lot::{Mutex, MutexGuard};

use crate::{
    flowcontrol::{
        memory_pool::{MemoryBudget, MemoryPool, Reservation},
        priority_level::SeatPermit,
        throttle::ClientThrottle,
    },
    request::{
        info::Verb,
        user::{Identity, MASTERS},
    },
};

const RETRY_AFTER_SECONDS: u32 = 1;
/// System clients may exceed the totals of long-running requests and of buffered bytes by this fraction (1/n).
const SYSTEM_RESERVE_DIVISOR: usize = 4;

#[derive(Clone, Copy)]
pub struct ClientLimits {
    /// Requests per client, in any state.
    pub requests: usize,
    /// Watches, logs and execs: per client, and in total.
    pub long_running: (usize, usize),
    /// Bytes of request bodies and large unread responses: per client, and in total.
    pub bytes: (usize, usize),
    /// Bytes for large lists and documents that are being streamed, in total.
    pub stream_bytes: usize,
    /// Bytes for the decoded objects of large writes, in total.
    pub decode_bytes: usize,
}

pub const DEFAULT_LIMITS: ClientLimits = ClientLimits {
    // Enough for two HTTP/2 connections with all their streams in use; a node needs about twenty requests. Each unread
    // response buffers about two small chunks.
    requests: 2_000,
    // The largest known client is a load test with a thousand watches. An active watch costs about 10 KiB.
    long_running: (1_500, 10_000),
    // Twenty maximum-size bodies per client. With the next two, a quarter of a machine of 2 GB.
    bytes: (64 << 20, 256 << 20),
    stream_bytes: 128 << 20,
    decode_bytes: 128 << 20,
};

impl ClientLimits {
    /// Lowers the limits on a small machine.
    pub fn fit_machine(self) -> ClientLimits {
        use utils::memory::fit;
        let total_long_running = fit(self.long_running.1);
        // One controller can need a watch for each kind, on any machine.
        let long_running = self.long_running.0.min(total_long_running / 2);
        ClientLimits {
            requests: self.requests - (self.long_running.0 - long_running),
            long_running: (long_running, total_long_running),
            bytes: (fit(self.bytes.0), fit(self.bytes.1)),
            stream_bytes: fit(self.stream_bytes),
            decode_bytes: fit(self.decode_bytes),
        }
    }
}

/// Larger responses are charged by size while unread; smaller ones are bounded by their number.
pub const TINY_BODY_BYTES: usize = 4 << 10;
/// Up to this size, a response is sent in one piece, and a chunk of a stream is not charged.
pub const SMALL_BODY_BYTES: usize = 32 << 10;
/// The send buffer per stream or HTTP/1.1 connection, sized for a thousand unread streams. Chunks are accepted whole,
/// so it does not slow large responses.
pub const SEND_BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

impl Access {
    pub fn of(verb: Verb) -> Access {
        if verb.is_read() { Access::Read } else { Access::Write }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientClass {
    /// Nodes and `system:masters`, for which a part of the memory and of the long-running requests is kept.
    System,
    Tenant,
}

impl ClientClass {
    pub fn of(user: &Identity) -> ClientClass {
        if user.in_group(MASTERS) || user.node().is_some() { ClientClass::System } else { ClientClass::Tenant }
    }

    /// Returns how far this class may exceed a total limit.
    fn reserve(self, total: usize) -> usize {
        match self {
            ClientClass::System => total / SYSTEM_RESERVE_DIVISOR,
            ClientClass::Tenant => 0,
        }
    }
}

/// Enforces the limits across all clients.
pub struct ClientLimiter {
    limits: ClientLimits,
    clients: Mutex<Clients>,
    total_usage: Mutex<Usage>,
    stream_memory: MemoryBudget,
    decode_memory: MemoryBudget,
}

/// Clients by user name, including idle ones not yet pruned.
#[derive(Default)]
struct Clients {
    by_user: HashMap<Arc<str>, Arc<Client>>,
    /// Idle clients are pruned at this size.
    prune_at: usize,
}

/// One user's usage. Each request in flight holds an `Arc` to it, so the reference count gives their number.
struct Client {
    user: Arc<str>,
    usage: Mutex<Usage>,
    /// Reference counts of large chunks in flight, by address, since identical watches share them.
    chunks: Mutex<HashMap<(ClientClass, Span), usize>>,
    stream_memory: MemoryPool,
    decode_memory: MemoryPool,
    throttle: ClientThrottle,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Usage {
    long_running: usize,
    bytes: usize,
    /// The part of `bytes` that system clients hold.
    system_bytes: usize,
}

impl Usage {
    fn add_bytes(&mut self, class: ClientClass, bytes: usize) {
        self.bytes += bytes;
        if class == ClientClass::System {
            self.system_bytes += bytes;
        }
    }

    fn remove_bytes(&mut self, class: ClientClass, bytes: usize) {
        self.bytes -= bytes;
        if class == ClientClass::System {
            self.system_bytes -= bytes;
        }
    }
}

impl Clients {
    const MIN_PRUNE_SIZE: usize = 64;

    fn get(&mut self, user: &str, limiter: &ClientLimiter) -> Arc<Client> {
        if let Some(client) = self.by_user.get(user) {
            return client.clone();
        }
        if self.by_user.len() >= self.prune_at {
            self.by_user.retain(|_, client| Arc::strong_count(client) > 1);
            self.prune_at = (2 * self.by_user.len()).max(Self::MIN_PRUNE_SIZE);
        }
        let user: Arc<str> = user.into();
        let client = Client {
            user: user.clone(),
            usage: Mutex::default(),
            chunks: Mutex::default(),
            stream_memory: limiter.stream_memory.new_share(),
            decode_memory: limiter.decode_memory.new_share(),
            throttle: ClientThrottle::default(),
        };
        self.by_user.entry(user).or_insert(Arc::new(client)).clone()
    }
}

impl ClientLimiter {
    pub fn new(limits: ClientLimits) -> Arc<ClientLimiter> {
        Arc::new(ClientLimiter {
            limits,
            clients: Mutex::default(),
            total_usage: Mutex::default(),
            stream_memory: MemoryBudget::new(limits.stream_bytes),
            decode_memory: MemoryBudget::new(limits.decode_bytes),
        })
    }

    #[cfg(test)]
    pub fn long_running(&self, user: &str) -> usize {
        self.clients.lock().get(user, self).usage.lock().long_running
    }

    #[cfg(test)]
    pub fn requests(&self, user: &str) -> usize {
        // Excluding this reference and the map's.
        Arc::strong_count(&self.clients.lock().get(user, self)) - 2
    }

    /// Admits a request, or fails with 429.
    pub fn enter(self: &Arc<Self>, user: &str, class: ClientClass) -> Result<RequestUsage, Status> {
        let client = self.clients.lock().get(user, self);
        // Excluding this reference and the map's.
        let requests = Arc::strong_count(&client) - 2;
        if requests >= self.limits.requests {
            return Err(too_many(user, requests, "requests under way"));
        }
        let slot = Arc::new(RequestSlot {
            limiter: self.clone(),
            client,
            class,
            stream_memory: OnceLock::new(),
            response_bytes: OnceLock::new(),
        });
        Ok(RequestUsage { slot, is_long_running: false, bytes: 0, seat: None, attachment: OnceLock::new() })
    }
}

fn too_many(user: &str, count: usize, unit: &str) -> Status {
    let message = format!("too many requests: {user} has {count} {unit}, please try again later");
    Status::too_many_requests(message, RETRY_AFTER_SECONDS)
}

pub(super) fn overloaded(reason: &str) -> Status {
    Status::too_many_requests(format!("too many requests: {reason}, please try again later"), RETRY_AFTER_SECONDS)
}

/// One of a client's request slots, held until the request and its response are gone.
pub struct RequestSlot {
    limiter: Arc<ClientLimiter>,
    client: Arc<Client>,
    class: ClientClass,
    /// Covers all chunks of the response.
    stream_memory: OnceLock<Reservation>,
    /// The charge for a response that is sent in one piece.
    response_bytes: OnceLock<usize>,
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        if let Some(bytes) = self.response_bytes.get() {
            self.release(0, *bytes);
        }
    }
}

impl RequestSlot {
    /// Charges a response that is sent in one piece, or fails with 429. Call it at most once.
    pub fn charge_response(&self, bytes: usize) -> Result<(), Status> {
        self.hold(bytes, 0)?;
        self.response_bytes.get_or_init(|| bytes);
        Ok(())
    }

    /// Waits until there is room to decode a write.
    pub async fn reserve_decode(&self, bytes: usize) -> Reservation {
        self.limiter.decode_memory.reserve(&self.client.decode_memory, self.class, bytes).await
    }

    /// Waits until there is room to stream the response.
    pub async fn reserve_stream(&self, bytes: usize) {
        let reservation = self.limiter.stream_memory.reserve(&self.client.stream_memory, self.class, bytes).await;
        self.stream_memory.get_or_init(|| reservation);
    }

    /// Wraps a chunk so that it holds the slot until it is sent.
    pub fn wrap_chunk(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Chunk { bytes, span: None, slot: self.clone() })
    }

    /// Wraps a streamed chunk, and charges it if it is large and no reservation covers it.
    pub fn charge_chunk(self: &Arc<Self>, bytes: Bytes) -> Result<Bytes, Status> {
        let is_charged = bytes.len() > SMALL_BODY_BYTES && self.stream_memory.get().is_none();
        let span = is_charged.then(|| (bytes.as_ptr() as usize, bytes.len()));
        if let Some(span) = span {
            let key = (self.class, span);
            let mut chunks = self.client.chunks.lock();
            if !chunks.contains_key(&key) {
                self.hold(bytes.len(), 0)?;
            }
            *chunks.entry(key).or_default() += 1;
        }
        Ok(Bytes::from_owner(Chunk { bytes, span, slot: self.clone() }))
    }

    /// Locks the client's usage and the total.
    fn lock_usage(&self) -> [MutexGuard<'_, Usage>; 2] {
        [self.client.usage.lock(), self.limiter.total_usage.lock()]
    }

    /// Charges `bytes`, or fails if that exceeds the client's or the total limit. `already_held` is what this request
    /// has been charged so far. A limit is not enforced while no other request holds bytes under it, so that a single
    /// large request can succeed.
    fn hold(&self, bytes: usize, already_held: usize) -> Result<(), Status> {
        let (per_client, total) = self.limiter.limits.bytes;
        let [mut client, mut total_used] = self.lock_usage();
        if client.bytes > already_held && client.bytes + bytes > per_client {
            return Err(too_many(&self.client.user, client.bytes, "bytes of requests and responses buffered"));
        }
        let reserve = self.class.reserve(total);
        let is_full = total_used.bytes > already_held && total_used.bytes + bytes > total.saturating_add(reserve);
        // Responses to writes are charged beyond the limit, which must not take the reserve away.
        let fits_reserve = self.class == ClientClass::System && total_used.system_bytes + bytes <= reserve;
        if is_full && !fits_reserve {
            return Err(overloaded("the server's request and response buffers are full"));
        }
        client.add_bytes(self.class, bytes);
        total_used.add_bytes(self.class, bytes);
        Ok(())
    }

    fn release(&self, long_running: usize, bytes: usize) {
        for mut usage in self.lock_usage() {
            usage.long_running -= long_running;
            usage.remove_bytes(self.class, bytes);
        }
    }
}

/// A buffer's address and length, unique while it is alive.
type Span = (usize, usize);

struct Chunk {
    bytes: Bytes,
    /// Set if the chunk is charged.
    span: Option<Span>,
    slot: Arc<RequestSlot>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let Some(span) = self.span else { return };
        if let Entry::Occupied(mut ref_count) = self.slot.client.chunks.lock().entry((self.slot.class, span)) {
            *ref_count.get_mut() -= 1;
            if *ref_count.get() == 0 {
                ref_count.remove();
                self.slot.release(0, self.bytes.len());
            }
        }
    }
}

/// A request's resources, released on drop. The slot lives on in the response.
pub struct RequestUsage {
    slot: Arc<RequestSlot>,
    is_long_running: bool,
    bytes: usize,
    seat: Option<SeatPermit>,
    /// The audit record of an upgraded connection, held only to be dropped with the request: see
    /// [`RequestUsage::keep`].
    attachment: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl RequestUsage {
    /// Ties a value's lifetime to the request.
    pub fn keep(&self, value: impl Any + Send + Sync) {
        // There is at most one.
        let _ = self.attachment.set(Box::new(value));
    }

    pub fn slot(&self) -> Arc<RequestSlot> {
        self.slot.clone()
    }

    /// Counts the request as long-running: a watch, followed log or exec.
    pub fn mark_long_running(&mut self) -> Result<(), Status> {
        let (per_client, total) = self.slot.limiter.limits.long_running;
        let [mut client, mut total_used] = self.slot.lock_usage();
        if client.long_running >= per_client {
            return Err(too_many(&self.slot.client.user, client.long_running, "watches and other streams open"));
        }
        if total_used.long_running >= total + self.slot.class.reserve(total) {
            return Err(overloaded("the server has reached its limit of open watches and other streams"));
        }
        client.long_running += 1;
        total_used.long_running += 1;
        self.is_long_running = true;
        Ok(())
    }

    /// Charges bytes, or fails with 429. A limit is not enforced while no other request holds bytes under it.
    pub fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        self.slot.hold(bytes, self.bytes)?;
        self.bytes += bytes;
        Ok(())
    }

    /// Charges bytes even beyond the limit.
    pub fn add(&mut self, bytes: usize) {
        for mut usage in self.slot.lock_usage() {
            usage.add_bytes(self.slot.class, bytes);
        }
        self.bytes += bytes;
    }

    pub(super) fn client_throttle(&self) -> &ClientThrottle {
        &self.slot.client.throttle
    }

    /// Keeps an APF seat until drop.
    pub(super) fn hold_seat(&mut self, seat: SeatPermit) {
        self.seat = Some(seat);
    }
}

impl Drop for RequestUsage {
    fn drop(&mut self) {
        if self.is_long_running || self.bytes > 0 {
            self.slot.release(self.is_long_running.into(), self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::{
        ClientClass::{System, Tenant},
        *,
    };

    const SMALL: ClientLimits =
        ClientLimits { requests: 3, long_running: (2, 3), bytes: (100, 150), stream_bytes: 300, decode_bytes: 300 };

    fn code<T>(outcome: Result<T, Status>) -> u16 {
        outcome.err().map_or(200, |status| status.code)
    }

    #[test]
    fn limits_requests_and_streams() {
        let limiter = ClientLimiter::new(SMALL);
        let enter = |user| limiter.enter(user, Tenant).unwrap();
        // `a`, `b` and `c` are requests of user "a"; `x` and `y` are requests of user "x".
        let (mut a, mut b, mut c) = (enter("a"), enter("a"), enter("a"));
        let rejection = limiter.enter("a", Tenant).err().unwrap();
        assert_eq!((rejection.code, rejection.details.retry_after_seconds), (429, Some(1)));
        assert_eq!(
            [code(a.mark_long_running()), code(b.mark_long_running()), code(c.mark_long_running())],
            [200, 200, 429]
        );
        let (mut x, mut y) = (enter("x"), enter("x"));
        assert_eq!([code(x.mark_long_running()), code(y.mark_long_running())], [200, 429], "the total limit is 3");
        drop(a);
        assert_eq!(code(y.mark_long_running()), 200);
        drop((b, c, x, y));
        assert_eq!((limiter.requests("a"), *limiter.total_usage.lock()), (0, Usage::default()));
    }

    #[test]
    fn limits_bytes_except_first_request() {
        let limiter = ClientLimiter::new(SMALL);
        let enter = |user| limiter.enter(user, Tenant).unwrap();
        let (mut a, mut b, mut x) = (enter("a"), enter("a"), enter("x"));
        assert_eq!(code(a.hold(120)), 200, "a single large response is allowed");
        assert_eq!(code(b.hold(1)), 429);
        assert_eq!([code(x.hold(30)), code(x.hold(10))], [200, 429], "the total limit is 150 bytes");
        drop(a);
        assert_eq!([code(b.hold(60)), code(b.hold(30))], [200, 200]);
    }

    #[test]
    fn response_holds_slot_until_last_chunk_is_sent() {
        let large = DEFAULT_LIMITS.bytes.0 / 2;
        let limiter = ClientLimiter::new(DEFAULT_LIMITS);
        let slot = || limiter.enter("a", Tenant).unwrap().slot();
        let shared = Bytes::from(vec![b'x'; large]);
        let mut sent: Vec<Bytes> = (0..3).map(|_| slot().charge_chunk(shared.clone()).unwrap()).collect();
        assert!(sent.iter().all(|chunk| *chunk == shared));
        sent.push(slot().charge_chunk(Bytes::from(vec![b'y'; large])).unwrap());
        assert_eq!(
            (limiter.requests("a"), limiter.total_usage.lock().bytes),
            (4, 2 * large),
            "a shared chunk is charged once"
        );
        assert_eq!(code(slot().charge_chunk(Bytes::from(vec![b'z'; large]))), 429);
        assert!(slot().charge_chunk(Bytes::from_static(b"small")).is_ok());
        assert_eq!(slot().wrap_chunk(shared.clone()), shared, "an already charged chunk is not rejected");
        sent.truncate(1);
        assert_eq!((limiter.requests("a"), limiter.total_usage.lock().bytes), (1, large));
        drop(sent);
        assert_eq!((limiter.requests("a"), *limiter.total_usage.lock()), (0, Usage::default()));
    }

    #[test]
    fn stream_keeps_its_reservation_until_its_last_chunk_is_sent() {
        let limiter = ClientLimiter::new(SMALL);
        let reserve = |user, bytes| {
            let slot = limiter.enter(user, Tenant).unwrap().slot();
            slot.reserve_stream(bytes).now_or_never()?;
            Some(slot)
        };
        let slot = reserve("a", 1000).expect("a single large response is allowed");
        let chunks = [1, 2].map(|byte| slot.charge_chunk(vec![byte; 2 * SMALL_BODY_BYTES].into()).unwrap());
        drop(slot);
        assert!(reserve("a", 1).is_none());
        assert!(reserve("x", 1000).is_some(), "one client cannot take all");
        drop(chunks);
        assert!(reserve("a", 100).is_some());
    }

    #[test]
    fn large_write_leaves_memory_for_a_webhook_and_an_administrator() {
        let limiter = ClientLimiter::new(SMALL);
        let reserve = |user, class| {
            let slot = limiter.enter(user, class).unwrap().slot();
            slot.reserve_decode(1000).now_or_never()
        };
        let caller = reserve("caller", Tenant).unwrap();
        assert!(reserve("caller", Tenant).is_none());
        let _webhook = reserve("webhook", Tenant).unwrap();
        assert!(reserve("other", Tenant).is_none());
        let _admin = reserve("admin", System).unwrap();
        assert!(reserve("node", System).is_none(), "the total still applies");
        drop(caller);
        assert!(reserve("other", Tenant).is_some());
    }

    #[test]
    fn tenants_leave_lists_and_watches_for_system_clients() {
        let limiter = ClientLimiter::new(ClientLimits { long_running: (2, 4), ..SMALL });
        let enter = |user, class| limiter.enter(user, class).unwrap();
        let mut requests = [enter("a", Tenant), enter("b", Tenant), enter("c", Tenant), enter("node", System)];
        let lists = requests.each_ref().map(|request| request.slot().reserve_stream(1000).now_or_never().is_some());
        assert_eq!(lists, [true, true, false, true]);

        let mut earlier = [enter("d", Tenant), enter("d", Tenant)];
        assert_eq!(earlier.each_mut().map(|request| code(request.mark_long_running())), [200, 200]);
        assert_eq!(requests.each_mut().map(|request| code(request.mark_long_running())), [200, 200, 429, 200]);
        assert_eq!(code(enter("admin", System).mark_long_running()), 429, "the reserve is one watch");
        drop(earlier);
        assert_eq!(code(requests[2].mark_long_running()), 200);
    }

    #[test]
    fn system_clients_have_buffers_beyond_those_of_tenants() {
        let limiter = ClientLimiter::new(ClientLimits { bytes: (100, 200), ..SMALL });
        let enter = |user, class| limiter.enter(user, class).unwrap();
        let mut tenants = [enter("a", Tenant), enter("b", Tenant), enter("c", Tenant)];
        assert_eq!(tenants.each_mut().map(|request| code(request.hold(100))), [200, 200, 429]);
        let mut node = enter("node", System);
        assert_eq!(code(node.hold(20)), 200);
        // The unread response to a write.
        tenants[0].add(1000);
        assert_eq!([code(node.hold(30)), code(node.hold(1))], [200, 429], "the reserve is 50 bytes");
        drop((tenants, node));
        assert_eq!(*limiter.total_usage.lock(), Usage::default());
    }

    #[test]
    fn idle_clients_are_pruned() {
        let limiter = ClientLimiter::new(SMALL);
        let active = limiter.enter("active", Tenant).unwrap();
        for i in 0..10 * Clients::MIN_PRUNE_SIZE {
            drop(limiter.enter(&format!("idle {i}"), Tenant).unwrap());
        }
        assert!(limiter.clients.lock().by_user.len() <= Clients::MIN_PRUNE_SIZE);
        assert_eq!(limiter.requests("active"), 1);
        drop(active);
    }
}
