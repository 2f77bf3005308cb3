//! Connection limits: in total, per source address, and much lower ones for unauthenticated connections.
//!
//! A connection is unauthenticated until it presents a client certificate or a valid token. At a limit, the oldest idle
//! unauthenticated connection is evicted, then one still in its handshake; only if there is none is the new one
//! rejected. A client that opens idle connections thus evicts its own, never a working one.
//!
//! Every connection starts unauthenticated and a thousand may arrive at once, so new ones get a grace period before the
//! unauthenticated limits apply.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};
use utils::connection_limits::table::{ConnectionState, Group, Table};

use crate::util::clock::{self, LogThrottle};

/// The source address of a network request.
#[derive(Clone, Copy)]
pub struct ClientAddress(pub IpAddr);

#[derive(Clone, Copy)]
pub struct ConnectionLimits {
    pub total: usize,
    pub per_source: usize,
    pub unauthenticated: usize,
    pub unauthenticated_per_source: usize,
    /// How long a new connection is exempt from the unauthenticated limits.
    pub grace_period: Duration,
    /// Unauthenticated connections idle for this long are closed.
    pub idle_timeout: Duration,
}

pub const DEFAULT_LIMITS: ConnectionLimits = ConnectionLimits {
    // About three times what a thousand nodes and two thousand watchers need. A connection costs about 50 KiB.
    total: 10_000,
    // High, because all clients behind a proxy share its address. Still below `total`, so that one source cannot take
    // every connection.
    per_source: 5_000,
    // Joining nodes, health checks, and token clients before their first request.
    unauthenticated: 2_000,
    unauthenticated_per_source: 500,
    // Enough for a thousand handshakes on a slow machine.
    grace_period: Duration::from_secs(2),
    // Longer than health check intervals.
    idle_timeout: Duration::from_secs(15),
};

impl ConnectionLimits {
    /// Lowers the limits on a small machine.
    pub fn fit_machine(self) -> ConnectionLimits {
        use utils::memory::fit;
        ConnectionLimits {
            total: fit(self.total),
            per_source: fit(self.per_source),
            unauthenticated: fit(self.unauthenticated),
            unauthenticated_per_source: fit(self.unauthenticated_per_source),
            ..self
        }
    }
}

const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Tracks and limits all connections.
pub struct ConnectionLimiter {
    limits: ConnectionLimits,
    table: Mutex<Table<IpAddr, Connection>>,
    log_throttle: Mutex<LogThrottle>,
}

impl ConnectionLimiter {
    pub fn new(limits: ConnectionLimits) -> Arc<ConnectionLimiter> {
        Arc::new(ConnectionLimiter { limits, table: Mutex::default(), log_throttle: Mutex::default() })
    }

    fn table(&self) -> MutexGuard<'_, Table<IpAddr, Connection>> {
        self.table.lock()
    }

    /// Admits a connection, possibly evicting another. Returns `None` if there is no capacity.
    pub fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Arc<ConnectionSlot>> {
        let mut table = self.table();
        let now = clock::instant();
        let verdict = self.verdict(&table, source(address), now);
        if let Verdict::Evict(id) = verdict {
            table.evict(id);
        }
        let connection = Connection { opened: now, state: State::Handshaking };
        let admitted = if verdict == Verdict::Reject { None } else { Some(table.insert(source(address), connection)) };
        drop(table);
        if verdict != Verdict::Admit {
            self.warn_full(address);
        }
        let (id, close) = admitted?;
        let (authenticated, requests) = (AtomicBool::new(false), AtomicUsize::new(0));
        Some(Arc::new(ConnectionSlot { limiter: self.clone(), id, close, authenticated, requests }))
    }

    /// Evicts one idle or handshaking unauthenticated connection, if any.
    pub fn evict_one(&self) {
        let mut table = self.table();
        if let Some(id) = table.all().first_evictable() {
            table.evict(id);
        }
    }

    fn verdict(&self, table: &Table<IpAddr, Connection>, source: IpAddr, now: Instant) -> Verdict {
        let limits = self.limits;
        let under = |group: &Group, total: usize, unauthenticated: usize| {
            if group.total < total && group.unauthenticated < unauthenticated {
                return None;
            }
            let Some(first) = group.first_evictable() else { return Some(Verdict::Reject) };
            // The grace period applies only to the limits on unauthenticated connections.
            if group.total >= total {
                return Some(Verdict::Evict(first));
            }
            let is_overdue = |id: &u64| table.state(*id).is_some_and(|it| it.opened + limits.grace_period <= now);
            let mut oldest = [IDLE_RANK, HANDSHAKING_RANK].into_iter().filter_map(|rank| group.oldest_of_rank(rank));
            Some(oldest.find(is_overdue).map_or(Verdict::Admit, Verdict::Evict))
        };
        table
            .client(source)
            .and_then(|group| under(group, limits.per_source, limits.unauthenticated_per_source))
            .or_else(|| under(table.all(), limits.total, limits.unauthenticated))
            .unwrap_or(Verdict::Admit)
    }

    fn update(&self, id: u64, next: impl FnOnce(State) -> State) {
        let mut table = self.table();
        if let Some(connection) = table.state(id) {
            table.set_state(id, Connection { state: next(connection.state), ..connection });
        }
    }

    fn warn_full(&self, address: IpAddr) {
        let mut log_throttle = self.log_throttle.lock();
        if log_throttle.is_due(LOG_INTERVAL) {
            tracing::warn!(
                %address,
                "connection limit reached (in total or for this address); closing idle unauthenticated connections first"
            );
        }
    }
}

/// Groups IPv6 addresses by /64, since a host controls the whole prefix.
pub fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            std::net::Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
    }
}

/// An admitted connection, counted until dropped.
pub struct ConnectionSlot {
    limiter: Arc<ConnectionLimiter>,
    id: u64,
    close: Arc<Notify>,
    authenticated: AtomicBool,
    /// The number of requests that this connection has carried so far.
    requests: AtomicUsize,
}

impl ConnectionSlot {
    pub fn mark_authenticated(&self) {
        if !self.authenticated.swap(true, Ordering::Relaxed) {
            self.limiter.update(self.id, |_| State::Authenticated);
        }
    }

    /// Marks the connection busy until the guard is dropped.
    pub fn request(self: &Arc<Self>) -> RequestGuard {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.begin_activity();
        RequestGuard(self.clone())
    }

    /// Returns the number of requests so far, or `None` if one is in flight.
    pub fn total_requests_if_idle(self: &Arc<Self>) -> Option<usize> {
        // The connection and its service each hold a reference to this slot. Any further reference belongs to a request
        // in flight.
        (Arc::strong_count(self) <= 2).then(|| self.requests.load(Ordering::Relaxed))
    }

    /// Records the end of a handshake or request.
    pub fn end_activity(&self) {
        if !self.authenticated.load(Ordering::Relaxed) {
            self.limiter.update(self.id, |state| state.with_requests_changed(-1));
        }
    }

    fn begin_activity(&self) {
        if !self.authenticated.load(Ordering::Relaxed) {
            self.limiter.update(self.id, |state| state.with_requests_changed(1));
        }
    }

    /// Closes the connection, even if it is authenticated.
    pub fn disconnect(&self) {
        self.close.notify_one();
    }

    /// Resolves when the connection must close: it was evicted, it has been idle for too long while unauthenticated, or
    /// its client has stopped reading a response.
    pub async fn disconnected(&self) {
        let forced = self.close.notified();
        let overdue = async {
            loop {
                let now = clock::instant();
                let state = self.limiter.table().state(self.id).map(|connection| connection.state);
                let since = match state {
                    None => return,
                    Some(State::Authenticated) => break,
                    Some(State::Idle { since }) => since,
                    Some(State::Handshaking | State::Busy(_)) => now,
                };
                let idle = self.limiter.limits.idle_timeout;
                if since + idle <= now {
                    return;
                }
                sleep_until(since + idle).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = forced => {}
            () = overdue => {}
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.limiter.table().remove(self.id);
    }
}

pub struct RequestGuard(Arc<ConnectionSlot>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.end_activity();
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Handshaking,
    Idle {
        since: Instant,
    },
    /// The number of requests in flight.
    Busy(usize),
    Authenticated,
}

impl State {
    /// Adjusts the number of requests in flight.
    fn with_requests_changed(self, delta: isize) -> State {
        let requests: usize = match self {
            State::Authenticated => return self,
            State::Handshaking | State::Idle { .. } => 0,
            State::Busy(requests) => requests,
        };
        match requests.saturating_add_signed(delta) {
            0 => State::Idle { since: clock::instant() },
            requests => State::Busy(requests),
        }
    }
}

/// Idle connections are evicted before handshaking ones.
const IDLE_RANK: u8 = 0;
const HANDSHAKING_RANK: u8 = 1;

#[derive(Clone, Copy)]
struct Connection {
    opened: Instant,
    state: State,
}

impl ConnectionState for Connection {
    fn eviction_rank(self) -> Option<u8> {
        match self.state {
            State::Idle { .. } => Some(IDLE_RANK),
            State::Handshaking => Some(HANDSHAKING_RANK),
            State::Busy(_) | State::Authenticated => None,
        }
    }

    fn is_authenticated(self) -> bool {
        self.state == State::Authenticated
    }
}

/// What becomes of a new connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Admit,
    /// It takes the place of the connection with this ID.
    Evict(u64),
    Reject,
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: ConnectionLimits = ConnectionLimits {
        total: 6,
        per_source: 4,
        unauthenticated: 5,
        unauthenticated_per_source: 3,
        grace_period: Duration::ZERO,
        idle_timeout: Duration::from_millis(10),
    };

    fn is_open(limiter: &ConnectionLimiter, slot: &ConnectionSlot) -> bool {
        limiter.table().state(slot.id).is_some()
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn idle_flood_evicts_its_own_connections() {
        let limiter = ConnectionLimiter::new(SMALL);
        let (flood, other) = (address("10.0.0.1"), address("10.0.0.2"));
        let bystander = limiter.admit(other).unwrap();
        bystander.end_activity();
        let first = limiter.admit(flood).unwrap();
        let (busy, idle) = (limiter.admit(flood).unwrap(), limiter.admit(flood).unwrap());
        busy.begin_activity();
        idle.end_activity();
        let fourth = limiter.admit(flood).unwrap();
        assert!(!is_open(&limiter, &idle), "idle is evicted before handshaking");
        let fifth = limiter.admit(flood).unwrap();
        assert!(!is_open(&limiter, &first), "then the oldest handshake");
        fourth.begin_activity();
        fifth.begin_activity();
        assert!(limiter.admit(flood).is_none(), "busy connections are not evicted");
        assert!([&busy, &fourth, &fifth, &bystander].iter().all(|slot| is_open(&limiter, slot)));
        busy.mark_authenticated();
        assert!(limiter.admit(flood).is_some(), "authenticated connections do not count as unauthenticated");
    }

    #[test]
    fn burst_is_admitted_during_grace_period() {
        let limiter = ConnectionLimiter::new(ConnectionLimits {
            per_source: 5,
            grace_period: Duration::from_secs(3600),
            ..SMALL
        });
        let burst: Vec<_> = (0..5).map(|_| limiter.admit(address("10.0.0.1")).unwrap()).collect();
        assert!(burst.iter().all(|slot| is_open(&limiter, slot)), "all are within the grace period");
        let next = limiter.admit(address("10.0.0.1")).unwrap();
        assert!(!is_open(&limiter, &burst[0]) && is_open(&limiter, &next), "the per-source limit still applies");
    }

    #[test]
    fn authenticated_connections_stay_and_sources_are_limited() {
        let limiter = ConnectionLimiter::new(SMALL);
        let admit_authenticated = |text: &str| {
            let slot = limiter.admit(address(text))?;
            slot.mark_authenticated();
            Some(slot)
        };
        let mut slots: Vec<_> = (0..4).map(|_| admit_authenticated("2001:db8::1").unwrap()).collect();
        assert!(admit_authenticated("2001:db8::2").is_none(), "the same /64 is the same source");
        let idle = limiter.admit(address("10.0.0.1")).unwrap();
        idle.end_activity();
        slots.push(admit_authenticated("10.0.0.2").unwrap());
        slots.push(admit_authenticated("10.0.0.3").unwrap());
        assert!(!is_open(&limiter, &idle), "an idle unauthenticated connection is evicted for any source");
        assert!(admit_authenticated("10.0.0.4").is_none());
        drop((slots, idle));
        let table = limiter.table();
        assert_eq!((table.all().total, table.clients().count(), table.all().first_evictable()), (0, 0, None));
    }

    #[tokio::test]
    async fn only_unauthenticated_connections_time_out() {
        let limiter = ConnectionLimiter::new(SMALL);
        let anonymous = limiter.admit(address("10.0.0.1")).unwrap();
        anonymous.end_activity();
        anonymous.disconnected().await;
        let busy = limiter.admit(address("10.0.0.1")).unwrap();
        busy.begin_activity();
        busy.mark_authenticated();
        assert!(futures_util::FutureExt::now_or_never(busy.disconnected()).is_none());
        limiter.evict_one();
        assert!(!is_open(&limiter, &anonymous) && is_open(&limiter, &busy));
    }
}
