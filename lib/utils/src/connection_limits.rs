//! Limits the connections of a listener, per client and in total.
//!
//! At a limit, a new connection evicts an old one, so idle connections lock nobody out. The victim belongs to the
//! client with the most connections, so a client that floods the listener evicts only its own.

use std::{
    collections::{BTreeMap, HashMap},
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
pub struct Limiter(Arc<Mutex<Table>>);

/// An admitted connection, counted until it is dropped or evicted.
pub struct Slot {
    limiter: Limiter,
    client: Client,
    id: u64,
    evicted: Arc<Notify>,
}

struct Table {
    limits: Limits,
    next_id: u64,
    count: usize,
    /// Invariant: no entry is empty.
    clients: HashMap<Client, Connections>,
}

/// A client's connections by ID, and so oldest first. `None` stands for one that is exempt from eviction.
type Connections = BTreeMap<u64, Option<Arc<Notify>>>;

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
        Limiter(Arc::new(Mutex::new(Table { limits, next_id: 0, count: 0, clients: HashMap::new() })))
    }

    /// Admits a connection, and evicts another if a limit is reached. Returns `None` if none may be evicted.
    pub fn admit(&self, client: Client) -> Option<Slot> {
        let mut table = self.0.lock();
        let own_count = table.clients.get(&client).map_or(0, BTreeMap::len);
        if own_count >= table.limits.per_client {
            table.evict(|other, _| other == client)?;
        } else if table.count >= table.limits.total {
            table.evict(|_, count| count >= own_count)?;
        }
        Some(self.insert(&mut table, client))
    }

    /// Like [`Limiter::admit`], but refuses at a limit, without a search for a connection to evict.
    pub fn try_admit(&self, client: Client) -> Option<Slot> {
        let mut table = self.0.lock();
        let own_count = table.clients.get(&client).map_or(0, BTreeMap::len);
        if own_count >= table.limits.per_client || table.count >= table.limits.total {
            return None;
        }
        Some(self.insert(&mut table, client))
    }

    fn insert(&self, table: &mut Table, client: Client) -> Slot {
        let id = table.next_id;
        let evicted = Arc::new(Notify::new());
        table.next_id += 1;
        table.count += 1;
        table.clients.entry(client).or_default().insert(id, Some(Arc::clone(&evicted)));
        Slot { limiter: self.clone(), client, id, evicted }
    }
}

impl Slot {
    /// Exempts the connection from eviction, such as after authentication. It still counts towards the limits.
    pub fn keep(&self) {
        let mut table = self.limiter.0.lock();
        if let Some(signal) = table.clients.get_mut(&self.client).and_then(|connections| connections.get_mut(&self.id))
        {
            *signal = None;
        }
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
        self.limiter.0.lock().remove(self.client, self.id);
    }
}

impl Table {
    /// Evicts the oldest evictable connection of the largest client that `is_candidate` accepts, given its count.
    fn evict(&mut self, is_candidate: impl Fn(Client, usize) -> bool) -> Option<()> {
        let candidates = self.clients.iter().filter(|(client, connections)| is_candidate(**client, connections.len()));
        let oldest = candidates.filter_map(|(client, connections)| {
            let (id, signal) = connections.iter().find_map(|(id, signal)| Some((*id, signal.as_ref()?)))?;
            Some((connections.len(), id, *client, signal))
        });
        let (_, id, client, signal) = oldest.max_by_key(|(count, id, ..)| (*count, std::cmp::Reverse(*id)))?;
        signal.notify_one();
        self.remove(client, id);
        Some(())
    }

    fn remove(&mut self, client: Client, id: u64) {
        let Some(connections) = self.clients.get_mut(&client) else { return };
        if connections.remove(&id).is_some() {
            self.count -= 1;
        }
        if connections.is_empty() {
            self.clients.remove(&client);
        }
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
        assert_eq!(limiter.0.lock().count, 5);
        drop((bystander, flood, second_flood, newcomer));
        assert!(limiter.0.lock().clients.is_empty());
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
