//! Dependencies and node information shared by all pod workers.

use std::{sync::Arc, time::Duration};

use client::{Cache, Client};
use host::{paths::Paths, shutdown::NodeShutdown, util::keyed_mutex::KeyedMutex};
use image::CredentialProviders;
use runtime::sysctl::AllowedSysctls;
use shared::views::service::Service;
use tokio::sync::{Semaphore, watch};

use crate::{
    backend::{ContainerRuntime, PodNetwork},
    events::Events,
    eviction::EvictionManager,
    history::PodHistory,
    plugins::{csi::Drivers, devices::Devices},
    pod::metrics::PodMetrics,
    podenv::{env::NodeView, etc_files::ClusterDns},
    volumes::{claim_users::ClaimUsers, stats::VolumeStats},
};

pub struct Context {
    pub client: Client,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub network: Arc<dyn PodNetwork>,
    pub credential_providers: Arc<CredentialProviders>,
    pub events: Events,
    pub eviction: EvictionManager,
    pub paths: Paths,
    /// The CSI drivers registered on this node.
    pub drivers: Arc<Drivers>,
    pub claim_users: ClaimUsers,
    pub devices: Arc<Devices>,
    pub volume_stats: Arc<VolumeStats>,
    pub metrics: Arc<PodMetrics>,
    /// `None` if it is turned off.
    pub history: Option<Arc<PodHistory>>,
    pub services: Arc<Cache<Service>>,
    /// The ID of the key that signs ServiceAccount tokens, if the servers have announced one.
    pub signing_key: watch::Sender<Option<String>>,
    pub node: NodeView,
    pub node_memory_bytes: i64,
    pub dns: ClusterDns,
    pub permits: Permits,
    pub shutdown: NodeShutdown,
    /// Allowed unsafe sysctls.
    pub sysctls: AllowedSysctls,
    /// Lowers the longest delay of `CrashLoopBackOff`.
    pub max_container_restart_period: Option<Duration>,
}

/// Sandbox creation takes milliseconds. One that takes this long is stuck and releases its permit.
pub const SANDBOX_PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// A pod that takes this long to start its first container is blocked (on an image pull, say) and releases its permit.
pub const STARTUP_PERMIT_TIMEOUT: Duration = Duration::from_millis(250);

/// Concurrency limits for pod operations.
pub struct Permits {
    pub pod_startups: Semaphore,
    pub status_writes: Semaphore,
    pub sandbox_creations: Semaphore,
    pub container_starts: Semaphore,
    /// Bounds concurrent container creation within a pod. A creation locks one of a fixed number of keys per pod, so
    /// the keys act as a per-pod semaphore.
    pub(crate) launches: KeyedMutex,
    pub disk_scans: Arc<Semaphore>,
}

impl Default for Permits {
    fn default() -> Permits {
        Permits {
            // More would only queue up in the server.
            status_writes: Semaphore::new(16),
            // Enough to keep the CPUs busy. With more, the first pod of a burst would start only once all have volumes
            // and sandboxes.
            pod_startups: Semaphore::new(2 * host::info::cores().max(2)),
            // CPU-bound.
            sandbox_creations: Semaphore::new(host::info::cores().max(2)),
            // Beyond a few, container starts contend on kernel locks and every pod gets slower.
            container_starts: Semaphore::new(8),
            launches: KeyedMutex::default(),
            // One scan at a time, because volumes can hold any number of files and share one disk.
            disk_scans: Arc::new(Semaphore::new(1)),
        }
    }
}
