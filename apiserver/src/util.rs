//! General helpers: clocks, randomness, files, TLS and HTTP clients.

pub mod clock;
pub mod connection_pool;
pub mod data_dir;
pub mod http_client;
pub mod io;
pub mod kubeconfig_client;
pub mod long_task;
pub mod multimap;
pub mod random;
pub mod reloadable_file;
pub mod tls;
pub mod ttl_cache;
pub mod write_coalescing;
