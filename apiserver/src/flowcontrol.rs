//! Limits what one client can cost the API server and other clients. [`FlowControl`] owns six mechanisms, which a
//! request meets in this order:
//!
//! | module | protects against |
//! |---|---|
//! | [`connection_limits`] | running out of file descriptors and memory through idle or unauthenticated connections |
//! | [`client_limits`] | one client's requests, watches and buffered bodies exhausting memory |
//! | [`throttle`] | a client with many connections taking the CPU from the others |
//! | [`flow_schema`] | unrelated clients sharing one queue: it assigns each request a priority level and a flow |
//! | [`priority_level`] | slow requests of one priority level or flow starving the rest (API Priority and Fairness) |
//! | [`slow_readers`] | clients that never read their responses, whose buffers nothing else would free |
//!
//! The listener calls [`FlowControl::admit_connection`], and the filter chain takes a [`Permit`] for each request.

use std::{net::IpAddr, sync::Arc, time::Duration};

use api::metrics::MetricsPage;
use http::Extensions;
use tokio::sync::watch;

use self::{
    client_limits::ClientLimiter,
    connection_limits::{ConnectionLimiter, ConnectionSlot},
    flow_schema::FlowSchemas,
    priority_level::SeatDispatcher,
    slow_readers::SlowReaders,
    throttle::RecentClients,
};
use crate::{
    authn::Peer,
    storage::{encryption::EncryptedStore, index::WatchedIndex},
};

pub mod client_limits;
pub mod connection_limits;
pub mod flow_schema;
mod memory_pool;
mod permit;
mod priority_level;
pub mod slow_readers;
mod throttle;

pub use client_limits::RequestUsage;
pub use permit::Permit;
pub use priority_level::Plan;

/// How long a request may wait for the throttle, for memory or for a seat, before it gets a 429.
const MAX_QUEUE_WAIT: Duration = Duration::from_secs(10);

pub struct FlowControl {
    connections: Arc<ConnectionLimiter>,
    clients: Arc<ClientLimiter>,
    /// The clients with recent, occasional requests. The throttle pauses busy clients in their favor.
    recent_clients: RecentClients,
    flow_schemas: WatchedIndex<FlowSchemas>,
    seats: Arc<SeatDispatcher>,
    slow_readers: SlowReaders,
    /// The source of `flow_schemas`.
    store: Arc<EncryptedStore>,
    /// Aborts uploads at shutdown.
    stop: watch::Receiver<bool>,
}

impl FlowControl {
    pub fn new(store: Arc<EncryptedStore>, stop: watch::Receiver<bool>) -> FlowControl {
        FlowControl {
            connections: ConnectionLimiter::new(connection_limits::DEFAULT_LIMITS.fit_machine()),
            clients: ClientLimiter::new(client_limits::DEFAULT_LIMITS.fit_machine()),
            recent_clients: RecentClients::default(),
            flow_schemas: WatchedIndex::default(),
            seats: SeatDispatcher::new(MAX_QUEUE_WAIT),
            slow_readers: SlowReaders::default(),
            store,
            stop,
        }
    }

    /// Admits a connection, possibly evicting another. Returns `None` if there is no capacity.
    pub fn admit_connection(&self, address: IpAddr) -> Option<Arc<ConnectionSlot>> {
        self.connections.admit(address)
    }

    /// Frees a file descriptor by closing an idle or handshaking unauthenticated connection, if there is one.
    pub fn evict_connection(&self) {
        self.connections.evict_one();
    }

    /// Returns a new request's permit, which holds nothing yet.
    pub fn permit(&self, peer: &Peer, extensions: &Extensions) -> Permit<'_> {
        Permit::new(self, peer, extensions)
    }

    /// Disconnects clients that stop reading, for as long as it is polled.
    pub async fn run(&self) {
        self.slow_readers.run().await;
    }

    /// Returns the current division of seats, which is empty if the priority levels cannot be read.
    pub async fn plan(&self) -> Arc<Plan> {
        self.flow_schemas.query(&self.store, FlowSchemas::plan).await.map(|(plan, _)| plan).unwrap_or_default()
    }

    pub fn write_metrics(&self, page: &mut MetricsPage, plan: &Plan) {
        plan.write(page);
        self.seats.write(page, plan);
    }

    #[cfg(test)]
    pub fn clients(&self) -> &Arc<ClientLimiter> {
        &self.clients
    }

    #[cfg(test)]
    pub fn slow_readers(&self) -> &SlowReaders {
        &self.slow_readers
    }
}
