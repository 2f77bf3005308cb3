//! Limits the connections of a listener, per client and in total.
//!
//! At a limit, a new connection evicts an old one, so idle connections lock nobody out. The victim belongs to the
//! client with the most connections, so a client that floods the listener evicts only its own. The API server has
//! another policy, over the same [`table`].

pub mod table;

use std::{
    cmp::Reverse,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Notify,
    time::sleep,
};

use self::table::{ConnectionState, Table};

/// Accepting fails when file descriptors run out. They come back as connections end.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub total: usize,
    pub per_client: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Client {
    /// IPv6 addresses are not grouped by prefix, because the pods of a node share one.
    Address(IpAddr),
    /// A user of this machine, by UID.
    User(u32),
}

impl From<IpAddr> for Client {
    fn from(ip: IpAddr) -> Client {
        let ip = ip.to_canonical();
        // A local process can choose any loopback address.
        Client::Address(if ip.is_loopback() { Ipv4Addr::LOCALHOST.into() } else { ip })
    }
}

/// Clones share the limits.
#[derive(Clone)]
pub struct Limiter {
    limits: Limits,
    table: Arc<Mutex<Table<Client, State>>>,
}

/// An admitted connection, counted until it is dropped or evicted.
pub struct Slot {
    limiter: Limiter,
    id: u64,
    evicted: Arc<Notify>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Evictable,
    Kept,
}

impl ConnectionState for State {
    fn eviction_rank(self) -> Option<u8> {
        (self == State::Evictable).then_some(0)
    }

    fn is_authenticated(self) -> bool {
        self == State::Kept
    }
}

/// Waits for the next connection, and retries after errors.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}

impl Limiter {
    pub fn new(limits: Limits) -> Limiter {
        Limiter { limits, table: Arc::default() }
    }

    /// Admits a connection, and evicts another if a limit is reached. Returns `None` if none may be evicted.
    pub fn admit(&self, client: Client) -> Option<Slot> {
        let mut table = self.table.lock();
        let own_count = table.client(client).map_or(0, |group| group.total);
        if own_count >= self.limits.per_client {
            let victim = table.client(client)?.first_evictable()?;
            table.evict(victim);
        } else if table.all().total >= self.limits.total {
            let candidates = table.clients().filter(|group| group.total >= own_count);
            let oldest = candidates.filter_map(|group| Some((group.total, Reverse(group.first_evictable()?))));
            let (_, Reverse(victim)) = oldest.max()?;
            table.evict(victim);
        }
        Some(self.insert(&mut table, client))
    }

    /// Like [`Limiter::admit`], but refuses at a limit, without a search for a connection to evict.
    pub fn try_admit(&self, client: Client) -> Option<Slot> {
        let mut table = self.table.lock();
        let own_count = table.client(client).map_or(0, |group| group.total);
        if own_count >= self.limits.per_client || table.all().total >= self.limits.total {
            return None;
        }
        Some(self.insert(&mut table, client))
    }

    fn insert(&self, table: &mut Table<Client, State>, client: Client) -> Slot {
        let (id, evicted) = table.insert(client, State::Evictable);
        Slot { limiter: self.clone(), id, evicted }
    }
}

impl Slot {
    /// Exempts the connection from eviction, such as after authentication. It still counts towards the limits.
    pub fn keep(&self) {
        self.limiter.table.lock().set_state(self.id, State::Kept);
    }

    /// Runs the connection's work. Returns `None` if the connection is evicted first.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.evicted.notified() => None,
            output = work => Some(output),
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.limiter.table.lock().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn is_open(slot: &Slot) -> bool {
        slot.run(async {}).await.is_some()
    }

    #[tokio::test]
    async fn flooding_clients_evict_only_their_own_connections() {
        let limiter = Limiter::new(Limits { total: 5, per_client: 3 });
        let admit = |uid| limiter.admit(Client::User(uid)).expect("a slot");
        let bystander = admit(1);
        let flood: Vec<Slot> = (0..20).map(|_| admit(2)).collect();
        assert!(!is_open(&flood[16]).await && is_open(&flood[17]).await, "a client keeps its newest connections");
        let second_flood: Vec<Slot> = (0..20).map(|_| admit(3)).collect();
        let newcomer = admit(4);
        assert!(is_open(&bystander).await && is_open(&newcomer).await);
        assert_eq!(limiter.table.lock().all().total, 5);
        drop((bystander, flood, second_flood, newcomer));
        assert_eq!(limiter.table.lock().clients().count(), 0);
    }

    #[tokio::test]
    async fn try_admit_refuses_at_a_limit_and_evicts_nothing() {
        let limiter = Limiter::new(Limits { total: 2, per_client: 1 });
        let slots = [1, 1, 2, 3].map(|uid| limiter.try_admit(Client::User(uid)));
        assert_eq!(slots.each_ref().map(Option::is_some), [true, false, true, false]);
        for slot in slots.iter().flatten() {
            assert!(is_open(slot).await);
        }
    }

    #[tokio::test]
    async fn kept_connections_are_counted_but_not_evicted() {
        let limiter = Limiter::new(Limits { total: 2, per_client: 1 });
        let kept = limiter.admit(IpAddr::from([127, 0, 0, 1]).into()).expect("a slot");
        kept.keep();
        assert!(limiter.admit(IpAddr::from([127, 0, 0, 2]).into()).is_none(), "loopback is one client");
        let other = limiter.admit(Client::User(1)).expect("a slot");
        other.keep();
        assert!(limiter.admit(Client::User(2)).is_none());
        assert!(is_open(&kept).await && is_open(&other).await);
    }
}
