//! Traits for the container runtime and the pod network, the counterparts of CRI and CNI. [`runtime::Runtime`]
//! and `netdata` implement them; tests use fakes that inject faults.

use std::{
    net::IpAddr,
    path::PathBuf,
    pin::Pin,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use host::util::blocking;
use image::{Image, ImageError, Progress, PullPolicy, PullSecret};
use k8s_openapi::api::core::v1::{LinuxContainerUser, Pod};
use netdata::{
    Cidr, Dual,
    podnet::cni::{NetworkMode, PodNetworkStatus},
};
use runtime::{
    AttachSpec, ContainerId, ContainerPhase, ContainerReading, ContainerSpec, ContainerState, Error, ExecOutput,
    ExecSession, ExecSpec, ImageMount, PodUsage, Resources, Runtime, RuntimeEvent, Sandbox, SandboxSpec,
};
use tokio::sync::{broadcast, watch};

/// A container and its resource limits.
pub type ContainerLimits = (ContainerId, Resources);

pub type BackendFuture<'a, T, E = Error> = Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'a>>;

/// Manages images, sandboxes and containers. Every method may be retried after a failure.
pub trait ContainerRuntime: Send + Sync + 'static {
    /// Pulls an image for a pod of `namespace`.
    fn pull<'a>(
        &'a self,
        namespace: &'a str,
        image: &'a str,
        secret: Option<PullSecret>,
        policy: PullPolicy,
    ) -> BackendFuture<'a, Image, ImageError>;
    /// Returns the progress of an in-flight pull.
    fn pull_progress(&self, image: &str) -> Option<Progress>;
    /// Fetches an image that was imported on all nodes, if this node missed the import.
    fn fetch_imported<'a>(&'a self, _image: &'a str) -> BackendFuture<'a, (), ImageError> {
        Box::pin(async { Ok(()) })
    }
    /// Returns an image that the cluster was cloned with, if its registry is unreachable.
    fn saved_image_if_offline<'a>(&'a self, _image: &'a str) -> BackendFuture<'a, Option<Image>, ImageError> {
        Box::pin(async { Ok(None) })
    }
    /// Looks up a local image by name or ID.
    fn image(&self, name: &str) -> Option<Image>;
    /// Mounts an image volume.
    fn mount_image<'a>(&'a self, mount: ImageMount<'a>) -> BackendFuture<'a, ()>;
    fn create_sandbox<'a>(&'a self, spec: &'a SandboxSpec) -> BackendFuture<'a, Sandbox>;
    fn sandboxes(&self) -> BackendFuture<'_, Vec<Sandbox>>;
    fn remove_sandbox<'a>(&'a self, pod_uid: &'a str) -> BackendFuture<'a, ()>;
    fn create_container<'a>(&'a self, spec: &'a ContainerSpec) -> BackendFuture<'a, ContainerId>;
    fn start<'a>(&'a self, id: &'a ContainerId) -> BackendFuture<'a, ()>;
    fn signal<'a>(&'a self, id: &'a ContainerId, signal: i32) -> BackendFuture<'a, ()>;
    fn remove<'a>(&'a self, id: &'a ContainerId) -> BackendFuture<'a, ()>;
    fn status<'a>(&'a self, pod_uid: &'a str) -> BackendFuture<'a, Vec<ContainerState>>;
    fn usage<'a>(&'a self, _pod_uid: &'a str) -> BoxFuture<'a, PodUsage> {
        Box::pin(std::future::ready(PodUsage::default()))
    }
    /// Reads the CPU and memory counters of the pod's containers in that phase.
    fn readings(&self, _pod_uid: &str, _: ContainerPhase) -> Vec<ContainerReading> {
        Vec::new()
    }
    /// Returns the directory with the container's writable layer, and the `VOLUME` paths of its image.
    fn writable_layer(&self, _: &ContainerId) -> Option<PathBuf> {
        None
    }
    /// Returns the identity that the container's first process was started with.
    fn user(&self, _: &ContainerId) -> Option<LinuxContainerUser> {
        None
    }
    /// A directory for small files that are removed with the pod's sandbox.
    fn sandbox_dir(&self, _pod_uid: &str) -> Option<PathBuf> {
        None
    }
    /// Whether a backup has kept the pod frozen at any time since `start`.
    fn was_frozen_since(&self, _pod_uid: &str, _start: Instant) -> bool {
        false
    }
    /// Explains a limit that the node cannot enforce.
    fn unenforced_limit(&self, _: &Resources) -> Option<String> {
        None
    }
    /// Updates the limits of running containers and of their pod.
    fn resize<'a>(
        &'a self,
        pod_uid: &'a str,
        containers: &'a [ContainerLimits],
        pod: &'a Resources,
    ) -> BackendFuture<'a, ()>;
    fn events(&self) -> broadcast::Receiver<RuntimeEvent>;
    fn exec<'a>(&'a self, id: &'a ContainerId, spec: ExecSpec) -> BackendFuture<'a, ExecSession>;
    fn exec_sync<'a>(
        &'a self,
        id: &'a ContainerId,
        command: &'a [String],
        timeout: Duration,
    ) -> BackendFuture<'a, ExecOutput>;
    fn attach<'a>(&'a self, id: &'a ContainerId, spec: AttachSpec) -> BackendFuture<'a, ExecSession>;
}

impl ContainerRuntime for Runtime {
    fn pull<'a>(
        &'a self,
        namespace: &'a str,
        image: &'a str,
        secret: Option<PullSecret>,
        policy: PullPolicy,
    ) -> BackendFuture<'a, Image, ImageError> {
        Box::pin(self.images().pull_for(namespace, image, secret, policy))
    }

    fn pull_progress(&self, image: &str) -> Option<Progress> {
        self.images().progress(image)
    }

    fn fetch_imported<'a>(&'a self, image: &'a str) -> BackendFuture<'a, (), ImageError> {
        Box::pin(self.images().fetch_imported(image))
    }

    fn saved_image_if_offline<'a>(&'a self, image: &'a str) -> BackendFuture<'a, Option<Image>, ImageError> {
        Box::pin(self.images().saved_image_if_offline(image))
    }

    fn image(&self, name: &str) -> Option<Image> {
        blocking::in_place(|| self.images().get(name))
    }

    fn mount_image<'a>(&'a self, mount: ImageMount<'a>) -> BackendFuture<'a, ()> {
        Box::pin(Runtime::mount_image(self, mount))
    }

    fn create_sandbox<'a>(&'a self, spec: &'a SandboxSpec) -> BackendFuture<'a, Sandbox> {
        Box::pin(Runtime::create_sandbox(self, spec))
    }

    fn sandboxes(&self) -> BackendFuture<'_, Vec<Sandbox>> {
        Box::pin(Runtime::sandboxes(self))
    }

    fn remove_sandbox<'a>(&'a self, pod_uid: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(Runtime::remove_sandbox(self, pod_uid))
    }

    fn create_container<'a>(&'a self, spec: &'a ContainerSpec) -> BackendFuture<'a, ContainerId> {
        Box::pin(Runtime::create_container(self, spec))
    }

    fn start<'a>(&'a self, id: &'a ContainerId) -> BackendFuture<'a, ()> {
        Box::pin(Runtime::start(self, id))
    }

    fn signal<'a>(&'a self, id: &'a ContainerId, signal: i32) -> BackendFuture<'a, ()> {
        Box::pin(Runtime::signal(self, id, signal))
    }

    fn remove<'a>(&'a self, id: &'a ContainerId) -> BackendFuture<'a, ()> {
        Box::pin(Runtime::remove(self, id))
    }

    fn status<'a>(&'a self, pod_uid: &'a str) -> BackendFuture<'a, Vec<ContainerState>> {
        Box::pin(Runtime::status(self, pod_uid))
    }

    fn usage<'a>(&'a self, pod_uid: &'a str) -> BoxFuture<'a, PodUsage> {
        Box::pin(Runtime::usage(self, pod_uid))
    }

    fn readings(&self, pod_uid: &str, phase: ContainerPhase) -> Vec<ContainerReading> {
        Runtime::readings(self, pod_uid, phase)
    }

    fn writable_layer(&self, id: &ContainerId) -> Option<PathBuf> {
        Some(Runtime::writable_dir(self, id))
    }

    fn user(&self, id: &ContainerId) -> Option<LinuxContainerUser> {
        Runtime::user(self, id)
    }

    fn sandbox_dir(&self, pod_uid: &str) -> Option<PathBuf> {
        Some(self.pod_dir(pod_uid))
    }

    fn was_frozen_since(&self, pod_uid: &str, start: Instant) -> bool {
        Runtime::was_frozen_since(self, pod_uid, start)
    }

    fn unenforced_limit(&self, limits: &Resources) -> Option<String> {
        Runtime::unenforced_limit(self, limits)
    }

    fn events(&self) -> broadcast::Receiver<RuntimeEvent> {
        Runtime::events(self)
    }

    fn resize<'a>(
        &'a self,
        pod_uid: &'a str,
        containers: &'a [ContainerLimits],
        pod: &'a Resources,
    ) -> BackendFuture<'a, ()> {
        Box::pin(Runtime::resize(self, pod_uid, containers, pod))
    }

    fn exec<'a>(&'a self, id: &'a ContainerId, spec: ExecSpec) -> BackendFuture<'a, ExecSession> {
        Box::pin(Runtime::exec(self, id, spec))
    }

    fn exec_sync<'a>(
        &'a self,
        id: &'a ContainerId,
        command: &'a [String],
        timeout: Duration,
    ) -> BackendFuture<'a, ExecOutput> {
        Box::pin(Runtime::exec_sync(self, id, command, timeout))
    }

    fn attach<'a>(&'a self, id: &'a ContainerId, spec: AttachSpec) -> BackendFuture<'a, ExecSession> {
        Box::pin(Runtime::attach(self, id, spec))
    }
}

/// The pod network. An error is the message of the Event to record for the pod.
pub trait PodNetwork: Send + Sync + 'static {
    /// Attaches a pod and returns its IPs, primary first.
    fn attach<'a>(&'a self, netns: PathBuf, pod: &'a Pod) -> BackendFuture<'a, Vec<IpAddr>, String>;
    /// Detaches a pod. Idempotent, and works after the network namespace is gone.
    fn detach(&self, pod_uid: String) -> BackendFuture<'_, (), String>;
    /// Returns which network implementation connects pods.
    fn mode(&self) -> NetworkMode;
    /// Checks the network of a pod that was found running. Waits until the network is up.
    fn check<'a>(&'a self, pod_uid: &'a str) -> BoxFuture<'a, PodNetworkStatus>;
    /// Watches the node's pod CIDRs; `None` while unknown or when CNI plugins assign IPs.
    fn pod_cidrs(&self) -> watch::Receiver<Option<Dual<Cidr>>>;
}
