//! Helpers that know nothing of Kubernetes, like `k8s.io/utils`.

mod atomic_file;
pub mod backoff;
mod blocking_task;
pub mod connection_limits;
mod error_chain;
pub mod fd_passing;
pub mod file_system;
mod fnv;
pub mod host_address;
pub mod isolation;
mod key_file;
pub mod lan_discovery;
pub mod lock_file;
pub mod memory;
mod opaque_error;
pub mod open_files;
pub mod process;
mod running_clock;
mod runtime_thread;
pub mod socket_path;
pub mod text;
pub mod tls;
pub mod token_bucket;
pub mod user;
pub mod user_namespace;

pub use atomic_file::AtomicFile;
pub use backoff::Backoff;
pub use blocking_task::{BlockingTask, spawn_blocking};
pub use error_chain::with_causes;
pub use fnv::fnv;
pub use key_file::KeyFile;
pub use opaque_error::OpaqueError;
pub use running_clock::RunningClock;
pub use runtime_thread::RuntimeThread;
