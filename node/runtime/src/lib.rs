//! The container runtime: prepares sandboxes and OCI bundles in the agent, and runs each pod under a shim process.
//!
//! - API: `types`, `error`, `sandbox`, `container`, `exec`, `freeze`, `readings`, `shim_client`, `shim_template`,
//!   `self_test`
//! - OCI config: `bundle`, `oci` (pure), `cdi_specs`, `cdi_edits`, `apparmor`, `seccomp`, `user`, `sysctl`,
//!   `mount_points`
//! - Host: `rootfs`, `pod_cgroups`, `device_filter`, `device_mounts`, `features`, `id_pool`, `sealed_exe`,
//!   `seccomp_cache`, `image_volumes`
//! - RuntimeClasses: `handlers`, `external_mounts`, `nvidia`
//! - [`shim`], [`protocol`]: the per-pod process that outlives the agent, and its messages and files
//! - [`inspect`]: asks a shim for its containers from outside the agent
//!
//! Invariant: after an upgrade or a rollback, a pod's shim and the agent differ in version. Each reads what the other
//! sends and writes.
//!
//! Invariants: this process never calls libcontainer, which forks and changes directory; only the single-threaded shims
//! do. A pod can be recovered from `<run-dir>/pods/<uid>` alone. Paths are built only from strings validated as single
//! components.

mod apparmor;
mod bundle;
mod cdi_edits;
pub mod cdi_specs;
mod container;
mod device_filter;
mod device_mounts;
mod error;
mod exec;
mod external_mounts;
mod features;
mod freeze;
pub mod handlers;
mod id_pool;
mod image_volumes;
pub mod inspect;
mod mount_points;
mod nvidia;
mod oci;
mod pod_cgroups;
pub mod protocol;
mod readings;
mod rootfs;
mod sandbox;
mod sealed_exe;
mod seccomp;
mod seccomp_cache;
mod security;
mod self_test;
pub mod shim;
mod shim_client;
mod shim_template;
pub mod sysctl;
mod types;
mod user;

use std::{
    collections::{HashMap, HashSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

pub use cdi_edits::{CdiMount, DeviceNode, Edits};
pub use error::Error;
pub use exec::{AttachSpec, ExecSession, MAX_EXEC_SYNC_OUTPUT_BYTES, Reader, Resizer, Writer};
use features::HostFeatures;
pub use handlers::Handlers;
pub use id_pool::IdPool;
pub use mount_points::{KERNEL_MOUNTS, resolve as resolve_symlinks};
pub use oci::{arguments, working_dir};
use parking_lot::{Mutex, MutexGuard};
pub use pod_cgroups::CgroupTree;
pub use pod_cgroups::{AllocatableLimits, CgroupSettings, PidLimit, SwapBehavior};
pub use readings::{Connections, ContainerPhase, ContainerReading};
pub use rootfs::check_overlay_support;
pub use sandbox::live_shim;
use sealed_exe::SealedExe;
use seccomp_cache::SeccompCache;
pub use security::*;
use shim_template::ShimTemplate;
use tokio::sync::{Semaphore, broadcast};
pub use types::*;
pub use user::resolve_in as resolve_user;

use host::{
    paths::{Paths, component, create_private_dir},
    util::keyed_mutex::with_permit,
};
use image::ImageStore;

pub use crate::protocol::{Exit, LogRotation, Qos, Resources, RunState, SandboxSpec};

/// The event queue's capacity. A receiver that gets `Lagged` rechecks every pod.
const EVENT_CAPACITY: usize = 1024;
/// Concurrent container operations. Each is a few milliseconds of kernel CPU time, so more only add latency.
const MAX_CONCURRENT_OPS: usize = 8;
/// An operation that takes this long releases its permit. A pod can make its own operations slow, with a tiny CPU limit
/// or millions of files to remove, and must not hold up those of other pods.
pub const OPERATION_PERMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The node's container runtime. Cheap to clone.
#[derive(Clone)]
pub struct Runtime {
    inner: Arc<Inner>,
}

struct Inner {
    config: RuntimeConfig,
    images: ImageStore,
    host_features: HostFeatures,
    apparmor: apparmor::Profiles,
    seccomp_cache: SeccompCache,
    shim: SealedExe,
    /// Held for one fork at a time, which is all that the template can do.
    shim_template: tokio::sync::Mutex<Option<ShimTemplate>>,
    cgroups: CgroupTree,
    events: broadcast::Sender<RuntimeEvent>,
    /// The UIDs of pods whose shim's notifications are being turned into events.
    watched_pods: Mutex<HashSet<String>>,
    /// The settings that [`Runtime::warn_once`] has logged.
    warned_settings: Mutex<HashSet<&'static str>>,
    /// The tasks that read the output of hooks' and probes' background jobs, with the UIDs of their pods.
    background_readers: Mutex<Vec<(String, tokio::task::AbortHandle)>>,
    operation_permits: Semaphore,
    /// Held from the choice of a free ID range until the sandbox file records it.
    id_allocation: Mutex<()>,
    /// When each recently frozen pod was thawed; `None` while it is frozen.
    thawed_at: Mutex<HashMap<String, Option<Instant>>>,
}

impl Runtime {
    pub fn open(config: RuntimeConfig) -> Result<Runtime, Error> {
        component(&config.node_name).map_err(Error::invalid_name("node name"))?;
        let absolute = |path: &Path| std::path::absolute(path).map_err(Error::io("resolve", path));
        let config =
            RuntimeConfig { data_dir: absolute(&config.data_dir)?, run_dir: absolute(&config.run_dir)?, ..config };
        std::fs::create_dir_all(&config.run_dir).map_err(Error::io("create directory", &config.run_dir))?;
        // Containers may write setuid binaries, so host users get no access.
        let containers = config.data_dir.join("containers");
        create_private_dir(&containers).map_err(Error::io("protect directory", &containers))?;
        let images = ImageStore::open(&config.data_dir, config.registries.clone())?;
        let host_features = HostFeatures::detect().map_err(Error::io("inspect", "/proc"))?;
        let program = match &config.shim_exe {
            Some(path) => path.clone(),
            None => PathBuf::from("/proc/self/exe"),
        };
        let shim = SealedExe::of(&program).map_err(Error::io("seal", &program))?;
        let (events, _) = broadcast::channel(EVENT_CAPACITY);
        component(&config.cgroup).map_err(Error::invalid_name("cgroup"))?;
        let (host_cgroups, max_pids) = (host_features.cgroups.clone(), host_features.max_pids);
        let cgroups = CgroupTree::new(host_cgroups, config.cgroups, &config.cgroup, &config.node_name, max_pids);
        let operation_permits = Semaphore::new(MAX_CONCURRENT_OPS);
        let inner = Inner {
            config,
            images,
            host_features,
            apparmor: apparmor::Profiles::detect(),
            seccomp_cache: SeccompCache::default(),
            shim,
            shim_template: Default::default(),
            cgroups,
            events,
            watched_pods: Mutex::default(),
            warned_settings: Mutex::default(),
            background_readers: Mutex::default(),
            operation_permits,
            id_allocation: Mutex::default(),
            thawed_at: Mutex::default(),
        };
        let runtime = Runtime { inner: Arc::new(inner) };
        runtime.thaw_all();
        runtime.restore_shares();
        runtime.release_stale_leases()?;
        if let Err(error) = runtime.images().repair_index() {
            tracing::warn!(%error, "failed to check the image index; the next start tries again");
        }
        Ok(runtime)
    }

    pub fn images(&self) -> &ImageStore {
        &self.inner.images
    }

    pub fn paths(&self) -> Paths {
        Paths::new(&self.inner.config.data_dir)
    }

    pub fn handlers(&self) -> &Handlers {
        &self.inner.config.handlers
    }

    /// Returns a path to the binary of shims, which is valid while the runtime exists.
    pub fn shim_program(&self) -> PathBuf {
        self.inner.shim.path()
    }

    pub fn shim_cgroup(&self) -> String {
        self.inner.cgroups.shims()
    }

    /// Exits of containers and losses of shims, pushed as they happen.
    pub fn events(&self) -> broadcast::Receiver<RuntimeEvent> {
        self.inner.events.subscribe()
    }

    /// Removes the node's cgroups and pod directory once no pod is left.
    pub fn remove_node_resources(&self) -> Result<(), Error> {
        self.inner.cgroups.remove_all().map_err(Error::io("remove the cgroups of", self.inner.cgroups.all_pods()))?;
        let pods = self.inner.config.run_dir.join("pods");
        match std::fs::remove_dir(&pods) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io("remove directory", &pods)(error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.inner.config.run_dir.join("pods").join(uid)
    }

    fn watched_pods(&self) -> MutexGuard<'_, HashSet<String>> {
        self.inner.watched_pods.lock()
    }

    async fn throttled<T>(&self, operation: impl Future<Output = T>) -> T {
        with_permit(&self.inner.operation_permits, OPERATION_PERMIT_TIMEOUT, Box::pin(operation)).await
    }

    /// Logs a host limitation once, not per pod.
    fn warn_once(&self, setting: &'static str, detail: &str) {
        if self.inner.warned_settings.lock().insert(setting) {
            tracing::warn!(setting, detail, "the host rejects this setting; continuing without it");
        }
    }
}
