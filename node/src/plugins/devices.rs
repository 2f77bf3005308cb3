//! The device manager. Device plugins advertise extended resources such as `vendor.com/gpu` and say what a container
//! needs to use them. <https://kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/device-plugins/>
//!
//! - `checkpoint`: per-pod allocation records
//! - `allocate`, pure: device selection
//! - [`dra`]: Dynamic Resource Allocation
//! - [`health`]: the health of devices in a pod's status
//!
//! Invariant: an allocation is checkpointed in the pod's directory before the container is created. The checkpoints
//! alone determine which devices are free.

mod allocate;
mod checkpoint;
pub mod dra;
pub mod health;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use allocate::{DeviceAllocation, PodAllocations, choose, find_candidates};
use api::{meta::quantity, validation::names};
use bytes::Bytes;
use client::{Heartbeat, object, watchdog};
use host::{
    paths::{KubeletDirs, Paths, component},
    util::{blocking::in_place, fs_tree::skip_read_only, keyed_mutex::KeyedMutex},
};
use k8s_openapi::api::core::v1::{Container, Pod};
use parking_lot::Mutex;
use prost::Message;
use runtime::{CdiMount, DeviceNode, Edits, cdi_specs};
use tokio::{
    net::UnixListener,
    sync::{mpsc, watch},
    task::{AbortHandle, JoinSet},
};
use tonic::Code;
use utils::{socket_path::ShortPath, with_causes};

use crate::{
    plugins::{
        grpc::{self, GrpcClient, server},
        messages::{
            device_plugin::{
                AllocateRequest, AllocateResponse, ContainerAllocateRequest, ContainerAllocateResponse,
                ContainerPreferredAllocationRequest, DevicePluginOptions, DeviceSpec, Empty, ListAndWatchResponse,
                Mount, PreStartContainerRequest, PreStartContainerResponse, PreferredAllocationRequest,
                PreferredAllocationResponse, RegisterRequest, TopologyInfo,
            },
            pod_resources::{self, ContainerDevices},
        },
    },
    state_files,
};

pub const WATCHDOG_TIMEOUT: Duration = watchdog::CONTROLLER_STALL_TIMEOUT;
/// The directory of the kubelet's and the plugins' sockets.
const PLUGIN_DIR: &str = "/var/lib/kubelet/device-plugins";
const SOCKET: &str = "kubelet.sock";
/// The device plugin API version.
const VERSION: &str = "v1beta1";
const REGISTER_METHOD: &str = "/v1beta1.Registration/Register";
/// How long a registered plugin may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The capacity of the registration queue.
const REGISTRATION_QUEUE_SIZE: usize = 16;
/// How long a container waits for a plugin to register again or another pod to release a device.
const ALLOCATE_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds a call to a plugin; long enough for it to reset a device.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The allocation checkpoint in a pod's directory.
const CHECKPOINT_FILE: &str = "devices.json";
/// Lists the resources that plugins have registered, including disconnected ones. Stored in [`Paths::agent_dir`].
const RESOURCES_FILE: &str = "device-plugins.json";

/// A device plugin for one resource.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plugin {
    /// `None` while disconnected.
    socket: Option<PathBuf>,
    options: DevicePluginOptions,
    /// Health by device ID.
    devices: BTreeMap<String, bool>,
    /// NUMA topology by device ID, where reported.
    topologies: BTreeMap<String, TopologyInfo>,
    /// Counts the plugin's registrations, so that the end of an earlier connection does not mark a later one down.
    generation: u64,
}

impl Plugin {
    /// Describes one device for the PodResources API.
    fn describe(&self, resource: &str, id: &str) -> ContainerDevices {
        let topology = self.topologies.get(id).map(|topology| pod_resources::TopologyInfo {
            nodes: topology.nodes.iter().map(|node| pod_resources::NumaNode { id: node.id }).collect(),
        });
        ContainerDevices { resource_name: resource.to_owned(), device_ids: vec![id.to_owned()], topology }
    }
}

/// The environment and edits for a container's devices.
#[derive(Debug, Default, PartialEq)]
pub struct DeviceEdits {
    /// The container's own variables take precedence.
    pub env: Vec<(String, String)>,
    pub edits: Edits,
}

/// Capacity and allocatable count by resource.
pub type ResourceCounts = BTreeMap<String, (usize, usize)>;

#[derive(Debug, thiserror::Error)]
enum AllocateError {
    /// Too few devices are free and healthy, which may change while the container waits.
    #[error("requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}")]
    Unavailable { resource: String, requested: usize, available: usize },
    /// The plugin or the checkpoint failed.
    #[error("{0}")]
    Failed(String),
}

impl From<String> for AllocateError {
    fn from(message: String) -> AllocateError {
        AllocateError::Failed(message)
    }
}

pub struct Devices {
    pub dra: dra::Manager,
    pub(crate) kubelet: KubeletDirs,
    paths: Paths,
    /// By resource.
    plugins: watch::Sender<BTreeMap<String, Plugin>>,
    /// Per-resource allocation locks.
    resource_locks: KeyedMutex,
    /// Guards checkpoint updates, since a pod's containers allocate concurrently.
    checkpoint_lock: Mutex<()>,
}

impl Devices {
    pub fn new(paths: Paths) -> Devices {
        let resources = state_files::read(&paths.agent_dir(), RESOURCES_FILE).ok().flatten();
        let resources: Vec<String> = resources.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
        let plugins = resources.into_iter().map(|resource| (resource, Plugin::default())).collect();
        Devices {
            dra: dra::Manager::new(paths.clone()),
            kubelet: paths.kubelet(),
            paths,
            plugins: watch::Sender::new(plugins),
            resource_locks: KeyedMutex::default(),
            checkpoint_lock: Mutex::default(),
        }
    }

    /// Watches for device changes.
    pub fn changes(&self) -> watch::Receiver<BTreeMap<String, Plugin>> {
        self.plugins.subscribe()
    }

    pub fn resource_counts(&self) -> ResourceCounts {
        let count =
            |plugin: &Plugin| (plugin.devices.len(), plugin.devices.values().filter(|healthy| **healthy).count());
        self.plugins.borrow().iter().map(|(resource, plugin)| (resource.clone(), count(plugin))).collect()
    }

    /// Accepts plugin registrations and watches their devices until dropped.
    pub async fn run(self: Arc<Self>, heartbeat: Arc<Heartbeat>) {
        let (registered, mut registrations) = mpsc::channel(REGISTRATION_QUEUE_SIZE);
        let serve = async {
            match in_place(|| self.listen()) {
                Ok(listener) => {
                    server::serve(listener, &[REGISTER_METHOD], move |_, message| {
                        register(registered.clone(), message)
                    })
                    .await;
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to listen for device plugin registrations");
                    std::future::pending().await
                }
            }
        };
        let mut serve = std::pin::pin!(serve);
        let mut watch_tasks = JoinSet::new();
        // By resource: the number of its latest registration, and the task that watches that plugin.
        let mut generations: BTreeMap<String, (u64, AbortHandle)> = BTreeMap::new();
        loop {
            heartbeat.beat();
            tokio::select! {
                () = &mut serve => {}
                Some(plugin) = registrations.recv() => {
                    let generation = match generations.get(&plugin.resource_name) {
                        Some((generation, previous_task)) => {
                            previous_task.abort();
                            generation + 1
                        }
                        None => 1,
                    };
                    let resource = plugin.resource_name.clone();
                    let task = watch_tasks.spawn(Arc::clone(&self).watch_plugin(plugin, generation));
                    generations.insert(resource, (generation, task));
                }
                Some(_) = watch_tasks.join_next() => {}
                () = tokio::time::sleep(watchdog::HEARTBEAT_INTERVAL) => {}
            }
        }
    }

    /// Removes old sockets and binds a new one. Plugins treat either as a kubelet restart and register again.
    fn listen(&self) -> io::Result<UnixListener> {
        let dir = self.kubelet.resolve(Path::new(PLUGIN_DIR));
        fs::create_dir_all(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            if !path.is_dir() {
                fs::remove_file(path)?;
            }
        }
        UnixListener::bind(ShortPath::to(&dir.join(SOCKET))?.path())
    }

    async fn watch_plugin(self: Arc<Self>, plugin: RegisterRequest, generation: u64) {
        let resource = plugin.resource_name.clone();
        tracing::info!(resource, "device plugin registered");
        let result = self.list_and_watch(plugin, generation).await;
        tracing::warn!(resource, error = result.err().map(|error| with_causes(&error)), "device plugin disconnected");
        self.plugins.send_modify(|plugins| {
            if let Some(plugin) = plugins.get_mut(&resource).filter(|plugin| plugin.generation <= generation) {
                plugin.socket = None;
                plugin.devices.values_mut().for_each(|healthy| *healthy = false);
            }
        });
    }

    async fn list_and_watch(&self, plugin: RegisterRequest, generation: u64) -> Result<(), grpc::Error> {
        let socket = self.kubelet.resolve(Path::new(PLUGIN_DIR)).join(&plugin.endpoint);
        let deadline = tokio::time::Instant::now() + CONNECT_TIMEOUT;
        let mut client = loop {
            match GrpcClient::connect_unix(&socket).await {
                Err(_) if tokio::time::Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
                result => break result?,
            }
        };
        let mut lists = client.call_streaming::<ListAndWatchResponse>(&method("ListAndWatch"), &Empty {}).await?;
        while let Some(list) = lists.next().await? {
            let devices = list.devices.iter().map(|device| (device.id.clone(), device.health == "Healthy")).collect();
            let topologies =
                list.devices.into_iter().filter_map(|device| Some((device.id, device.topology?))).collect();
            let options = plugin.options.unwrap_or_default();
            let updated = Plugin { socket: Some(socket.clone()), options, devices, topologies, generation };
            let mut is_new = false;
            self.plugins
                .send_modify(|plugins| is_new = plugins.insert(plugin.resource_name.clone(), updated).is_none());
            if is_new {
                self.persist_resources();
            }
        }
        Ok(())
    }

    /// Persists the resource names, so that after a restart they are known before their plugins register.
    fn persist_resources(&self) {
        let resources: Vec<String> = self.plugins.borrow().keys().cloned().collect();
        let written =
            state_files::write(&self.paths.agent_dir(), RESOURCES_FILE, &serde_json::json!(resources).to_string());
        if let Err(error) = written {
            tracing::warn!(error = with_causes(&error), "failed to persist device plugin resources");
        }
    }

    /// Allocates a container's devices. Restarts get the same ones.
    pub async fn allocate_for_container(&self, pod: &Pod, container: &Container) -> Result<DeviceEdits, String> {
        let mut device_edits = DeviceEdits::default();
        let limits = container.resources.iter().flat_map(|resources| resources.limits.iter().flatten());
        let mut cdi_names = self.dra.cdi_names(pod, container)?;
        for (resource, amount) in limits {
            let count = usize::try_from(quantity::units(amount)).unwrap_or(0);
            let is_from_dra = dra::request_mappings(pod, container).any(|mapping| mapping.resource_name == *resource);
            if count == 0 || is_from_dra || !self.plugins.borrow().contains_key(resource) {
                continue;
            }
            let allocation = self.allocate_or_wait(pod, &container.name, resource, count).await?;
            if allocation.pre_start_required {
                let request = PreStartContainerRequest { devices_ids: allocation.ids.clone() };
                self.call::<PreStartContainerResponse>(resource, "PreStartContainer", &request).await?;
            }
            in_place(|| create_mount_sources(&allocation.edits))?;
            device_edits.env.extend(allocation.env);
            device_edits.edits.extend(allocation.edits);
            cdi_names.extend(allocation.cdi_names);
        }
        device_edits.edits.extend(in_place(|| cdi_specs::edits(&cdi_names))?);
        Ok(device_edits)
    }

    /// Returns the healthy devices.
    pub fn allocatable(&self) -> Vec<ContainerDevices> {
        let healthy = |(resource, plugin): (&String, &Plugin)| -> Vec<ContainerDevices> {
            let healthy = plugin.devices.iter().filter(|(_, healthy)| **healthy);
            healthy.map(|(id, _)| plugin.describe(resource, id)).collect()
        };
        self.plugins.borrow().iter().flat_map(healthy).collect()
    }

    /// Returns a pod's allocated devices by container.
    pub fn allocated_to(&self, pod_uid: &str) -> BTreeMap<String, Vec<ContainerDevices>> {
        let dir = self.paths.pod(pod_uid).map_err(|error| error.to_string());
        let allocations: PodAllocations =
            dir.and_then(|dir| checkpoint::read(&dir, CHECKPOINT_FILE)).unwrap_or_default();
        let (plugins, unknown) = (self.plugins.borrow(), Plugin::default());
        let describe = |(resource, allocation): (String, DeviceAllocation)| -> Vec<ContainerDevices> {
            let plugin = plugins.get(&resource).unwrap_or(&unknown);
            allocation.ids.iter().map(|id| plugin.describe(&resource, id)).collect()
        };
        allocations
            .into_iter()
            .map(|(container, by_resource)| (container, by_resource.into_iter().flat_map(describe).collect()))
            .collect()
    }

    /// Releases a pod's devices after its containers are gone, and wakes waiters.
    pub async fn release(&self, pod_uid: &str) -> Result<(), String> {
        let dir = self.paths.pod(pod_uid).map_err(|error| error.to_string())?;
        match skip_read_only(in_place(|| fs::remove_file(dir.join(CHECKPOINT_FILE)))) {
            Ok(()) => self.plugins.send_modify(|_| {}),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(format!("remove {CHECKPOINT_FILE} of a pod: {error}")),
        }
        // Last, so that an unavailable DRA driver does not block the release above.
        self.dra.release(pod_uid).await
    }

    async fn allocate_or_wait(
        &self,
        pod: &Pod,
        container: &str,
        resource: &str,
        count: usize,
    ) -> Result<DeviceAllocation, String> {
        let mut changes = self.plugins.subscribe();
        let deadline = tokio::time::Instant::now() + ALLOCATE_TIMEOUT;
        loop {
            changes.mark_unchanged();
            match self.try_allocate(pod, container, resource, count).await {
                Err(AllocateError::Unavailable { .. })
                    if tokio::time::timeout_at(deadline, changes.changed()).await.is_ok() => {}
                result => return result.map_err(|error| error.to_string()),
            }
        }
    }

    /// Selects devices and calls `Allocate`.
    async fn try_allocate(
        &self,
        pod: &Pod,
        container: &str,
        resource: &str,
        count: usize,
    ) -> Result<DeviceAllocation, AllocateError> {
        let _guard = self.resource_locks.acquire(resource).await;
        let dir = self.paths.pod(object::uid(pod)).map_err(|error| error.to_string())?;
        let allocations: PodAllocations = checkpoint::read(&dir, CHECKPOINT_FILE)?;
        if let Some(allocation) = allocations.get(container).and_then(|by_resource| by_resource.get(resource)) {
            return Ok(allocation.clone());
        }
        let others: Vec<PodAllocations> =
            checkpoint::read_other_pods(&self.paths.pods(), &dir, CHECKPOINT_FILE)?.into_values().collect();
        let plugin = self.plugins.borrow().get(resource).cloned().unwrap_or_default();
        let spec = pod.spec.clone().unwrap_or_default();
        let healthy = plugin.devices.iter().filter(|(_, is_healthy)| **is_healthy).map(|(id, _)| id);
        let candidates = find_candidates(&spec, container, resource, healthy, &allocations, &others);
        let mut preferred = Vec::new();
        let available_count = candidates.reusable.len() + candidates.free.len();
        if plugin.options.get_preferred_allocation_available && available_count > count {
            let container_request = ContainerPreferredAllocationRequest {
                available_device_ids: candidates.reusable.iter().chain(&candidates.free).cloned().collect(),
                must_include_device_ids: candidates.reusable.iter().take(count).cloned().collect(),
                allocation_size: i32::try_from(count).unwrap_or(i32::MAX),
            };
            let request = PreferredAllocationRequest { container_requests: vec![container_request] };
            let response: PreferredAllocationResponse = self.call(resource, "GetPreferredAllocation", &request).await?;
            preferred = response.container_responses.into_iter().flat_map(|container| container.device_ids).collect();
        }
        let Some(ids) = choose(&candidates, count, &preferred) else {
            return Err(AllocateError::Unavailable {
                resource: resource.to_owned(),
                requested: count,
                available: available_count,
            });
        };
        let request =
            AllocateRequest { container_requests: vec![ContainerAllocateRequest { devices_ids: ids.clone() }] };
        let response: AllocateResponse = self.call(resource, "Allocate", &request).await?;
        let response = response.container_responses.into_iter().next();
        let response =
            response.ok_or_else(|| format!("the device plugin of {resource} returned an empty Allocate response"))?;
        let allocation = DeviceAllocation {
            ids,
            pre_start_required: plugin.options.pre_start_required,
            ..self.convert_response(response)
        };
        let _checkpoint_guard = self.checkpoint_lock.lock();
        // Reread: the pod may have got other allocations meanwhile.
        let mut allocations: PodAllocations = checkpoint::read(&dir, CHECKPOINT_FILE)?;
        allocations.entry(container.to_owned()).or_default().insert(resource.to_owned(), allocation.clone());
        checkpoint::write(&dir, CHECKPOINT_FILE, &allocations)?;
        Ok(allocation)
    }

    async fn call<R: Message + Default + 'static>(
        &self,
        resource: &str,
        rpc: &str,
        request: &(impl Message + Clone + 'static),
    ) -> Result<R, String> {
        let socket = self.plugins.borrow().get(resource).and_then(|plugin| plugin.socket.clone());
        let socket = socket.ok_or_else(|| format!("the device plugin of {resource} is not connected"))?;
        let work = async { GrpcClient::connect_unix(&socket).await?.call(&method(rpc), request).await };
        let result = tokio::time::timeout(CALL_TIMEOUT, work).await;
        let result =
            result.map_err(|_| format!("the device plugin of {resource} timed out on {rpc} after {CALL_TIMEOUT:?}"))?;
        result.map_err(|error: grpc::Error| format!("the device plugin of {resource}, {rpc}: {error}"))
    }

    /// Converts an `Allocate` response to CDI edits.
    fn convert_response(&self, response: ContainerAllocateResponse) -> DeviceAllocation {
        let node = |node: DeviceSpec| DeviceNode {
            path: node.container_path.into(),
            host_path: Some(node.host_path.into()),
            permissions: Some(node.permissions),
            ..DeviceNode::default()
        };
        let mount = |mount: Mount| CdiMount {
            host_path: self.kubelet.resolve(Path::new(&mount.host_path)),
            container_path: mount.container_path.into(),
            options: ["rbind", "rprivate", if mount.read_only { "ro" } else { "rw" }].map(str::to_owned).into(),
            kind: None,
        };
        // Older plugins name CDI devices in annotations.
        let (cdi_annotations, annotations): (BTreeMap<String, String>, _) =
            response.annotations.into_iter().partition(|(key, _)| key.starts_with("cdi.k8s.io/"));
        let cdi_annotations = cdi_annotations.values().flat_map(|names| names.split(',')).map(str::to_owned);
        DeviceAllocation {
            env: response.envs,
            edits: Edits {
                device_nodes: response.devices.into_iter().map(node).collect(),
                mounts: response.mounts.into_iter().map(mount).collect(),
                annotations,
                ..Edits::default()
            },
            cdi_names: response.cdi_devices.into_iter().map(|device| device.name).chain(cdi_annotations).collect(),
            ..DeviceAllocation::default()
        }
    }
}

/// containerd creates a missing host path as a directory, and plugins rely on that.
fn create_mount_sources(edits: &Edits) -> Result<(), String> {
    for path in edits.mounts.iter().map(|mount| &mount.host_path).filter(|path| !path.exists()) {
        fs::create_dir_all(path).map_err(|error| format!("create {} for a device plugin: {error}", path.display()))?;
    }
    Ok(())
}

fn method(name: &str) -> String {
    format!("/{VERSION}.DevicePlugin/{name}")
}

/// Handles `v1beta1.Registration/Register`.
async fn register(registered: mpsc::Sender<RegisterRequest>, message: Bytes) -> Result<Vec<u8>, grpc::Error> {
    let status_error = |code, message: String| grpc::Error::Status { code, message };
    let plugin =
        RegisterRequest::decode(message).map_err(|error| status_error(Code::InvalidArgument, error.to_string()))?;
    validate_registration(&plugin).map_err(|reason| status_error(Code::InvalidArgument, reason))?;
    let unavailable = |_| status_error(Code::Unavailable, "the node is stopping".to_owned());
    registered.send(plugin).await.map_err(unavailable)?;
    Ok(Empty {}.encode_to_vec())
}

fn validate_registration(plugin: &RegisterRequest) -> Result<(), String> {
    if plugin.version != VERSION {
        return Err(format!(
            "requested API version {:?} is not supported: this node supports {VERSION}",
            plugin.version
        ));
    }
    if let Some(reason) = names::extended_resource(&plugin.resource_name).first() {
        return Err(format!("the ResourceName {:?} is invalid: it {reason}", plugin.resource_name));
    }
    component(&plugin.endpoint).map(drop).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
