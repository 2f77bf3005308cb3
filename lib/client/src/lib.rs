//! The API client that all components use to read, watch and write objects (client-go's role).
//!
//! - Requests: [`Client`] (HTTPS or in-process), [`request`], [`transport`], [`failover`], [`error`], [`metrics`]
//! - Informers: [`cache`] (typed, one per kind and client), [`informer`] (type-erased), `indexer`, `watch`,
//!   `type_info`, [`checked_cache`] (readable only once synced)
//! - Kinds known at run time: [`dynamic`], `partial_metadata`
//! - Any Kubernetes API server, for commands: [`discovery`], [`api_reader`] (paged lists)
//! - Decoding: [`decode`], [`decode_errors`], [`common_decoders`], `list_reader`
//! - [`object`]: keys, and accessors for any object's metadata
//! - [`events`]: the Event recorder
//! - [`state_file`]: saves cached objects, so that a node can start while no server is reachable
//! - [`watchdog`]: heartbeats, and restarts of stalled components
//!
//! Invariant: there is one cache per cached type and set of selectors. All callers of [`Client::cache`] share it, as do
//! clients joined by [`Client::with_caches_of`].
//!
//! Invariant: a cache's revision decreases only if the store was restored, and readers see only versions of an object
//! that existed.

mod client;

pub mod api_reader;
pub mod cache;
pub mod checked_cache;
pub mod common_decoders;
pub mod decode;
pub mod decode_errors;
pub mod discovery;
pub mod dynamic;
pub mod error;
pub mod events;
pub mod failover;
mod indexer;
pub mod informer;
mod list_reader;
pub mod metrics;
pub mod object;
mod partial_metadata;
pub mod request;
pub mod state_file;
pub mod transport;
mod type_info;
mod watch;
pub mod watchdog;

pub use api_reader::ApiReader;
pub use cache::{Cache, CacheUpdate, Subscription};
pub use checked_cache::{CheckedCache, NotSynced};
pub use client::{Client, HttpsClient, RequestContent};
pub use decode::Undecodable;
pub use discovery::Discovery;
pub use dynamic::DynamicEvent;
pub use error::{Error, Result};
pub use failover::ApiServers;
pub use informer::Informer;
pub use object::{Key, Object};
pub use partial_metadata::Metadata;
pub use request::{DeleteOptions, List, ListParams, Patch, Preconditions, Propagation};
pub use transport::{Credentials, HttpsConfig, Transport};
pub use type_info::{AnyChange, Cached, Change, IdentityRef};
pub use watchdog::{Heartbeat, Watchdog, supervise};
