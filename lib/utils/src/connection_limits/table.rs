//! Counts connections, per client and in total, and orders them for eviction. The limits are the caller's.

use std::{
    collections::{BTreeSet, HashMap},
    hash::Hash,
    sync::Arc,
};

use tokio::sync::Notify;

/// What a listener knows of a connection.
pub trait ConnectionState: Copy {
    /// A lower rank is evicted first. `None` exempts the connection.
    fn eviction_rank(self) -> Option<u8>;
    fn is_authenticated(self) -> bool;
}

/// Connections by ID. IDs ascend, so a lower one is older.
pub struct Table<C, S> {
    next_id: u64,
    connections: HashMap<u64, Connection<C, S>>,
    /// Invariant: no group is empty.
    clients: HashMap<C, Group>,
    all: Group,
}

/// The connections of one client, or of all.
#[derive(Default)]
pub struct Group {
    pub total: usize,
    pub unauthenticated: usize,
    /// Ranks and IDs.
    evictable: BTreeSet<(u8, u64)>,
}

struct Connection<C, S> {
    client: C,
    state: S,
    /// Notified to make the connection close.
    close: Arc<Notify>,
}

impl<C, S> Default for Table<C, S> {
    fn default() -> Self {
        Table { next_id: 0, connections: HashMap::new(), clients: HashMap::new(), all: Group::default() }
    }
}

impl<C: Copy + Eq + Hash, S: ConnectionState> Table<C, S> {
    pub fn all(&self) -> &Group {
        &self.all
    }

    pub fn client(&self, client: C) -> Option<&Group> {
        self.clients.get(&client)
    }

    pub fn clients(&self) -> impl Iterator<Item = &Group> {
        self.clients.values()
    }

    /// Returns `None` once the connection is removed or evicted.
    pub fn state(&self, id: u64) -> Option<S> {
        self.connections.get(&id).map(|connection| connection.state)
    }

    /// Returns the connection's ID, and the signal of its eviction.
    pub fn insert(&mut self, client: C, state: S) -> (u64, Arc<Notify>) {
        let id = self.next_id;
        self.next_id += 1;
        self.all.add(id, state);
        self.clients.entry(client).or_default().add(id, state);
        let close = Arc::new(Notify::new());
        self.connections.insert(id, Connection { client, state, close: Arc::clone(&close) });
        (id, close)
    }

    pub fn set_state(&mut self, id: u64, state: S) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let previous = std::mem::replace(&mut connection.state, state);
        for group in self.clients.get_mut(&connection.client).into_iter().chain([&mut self.all]) {
            group.subtract(id, previous);
            group.add(id, state);
        }
    }

    /// Removes a connection, and signals it to close.
    pub fn evict(&mut self, id: u64) {
        if let Some(connection) = self.connections.get(&id) {
            connection.close.notify_one();
        }
        self.remove(id);
    }

    pub fn remove(&mut self, id: u64) {
        let Some(Connection { client, state, .. }) = self.connections.remove(&id) else { return };
        self.all.subtract(id, state);
        let Some(group) = self.clients.get_mut(&client) else { return };
        group.subtract(id, state);
        if group.total == 0 {
            self.clients.remove(&client);
        }
    }
}

impl Group {
    /// Returns the oldest connection of the lowest rank.
    pub fn first_evictable(&self) -> Option<u64> {
        self.evictable.first().map(|(_, id)| *id)
    }

    pub fn oldest_of_rank(&self, rank: u8) -> Option<u64> {
        self.evictable.range((rank, 0)..=(rank, u64::MAX)).next().map(|(_, id)| *id)
    }

    fn add(&mut self, id: u64, state: impl ConnectionState) {
        self.total += 1;
        self.unauthenticated += usize::from(!state.is_authenticated());
        if let Some(rank) = state.eviction_rank() {
            self.evictable.insert((rank, id));
        }
    }

    fn subtract(&mut self, id: u64, state: impl ConnectionState) {
        self.total -= 1;
        self.unauthenticated -= usize::from(!state.is_authenticated());
        if let Some(rank) = state.eviction_rank() {
            self.evictable.remove(&(rank, id));
        }
    }
}
