//! The plugin watcher: registers CSI and DRA drivers that put a socket in `plugins_registry`.

use std::{
    collections::{BTreeMap, HashSet},
    error::Error,
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use api::validation::names;
use client::{Client, Heartbeat, watchdog::CONTROLLER_STALL_TIMEOUT};
use host::{
    paths::KubeletDirs,
    util::{blocking::in_place, fs_tree::children},
};
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, timeout_at},
};

use crate::plugins::{
    csi,
    devices::dra,
    grpc::GrpcClient,
    messages::plugin_registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse},
};

pub const WATCHDOG_TIMEOUT: Duration = CONTROLLER_STALL_TIMEOUT;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A plugin that times out is retried.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a pass waits for registrations before it makes the finished ones available.
const PASS_WAIT: Duration = Duration::from_secs(1);
/// How many levels of subdirectories are searched.
const MAX_DEPTH: usize = 4;
const REGISTRY_DIR: &str = "/var/lib/kubelet/plugins_registry";

enum Plugin {
    Csi(Arc<csi::Driver>),
    Dra(Arc<dra::Instance>),
}

struct Registration {
    /// `None` if it was rejected. It is not asked again until its socket changes.
    plugin: Option<Plugin>,
    _tasks: JoinSet<()>,
}

/// Ordered by age.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Socket {
    /// Changes when the plugin restarts. The inode number alone does not: ext4 reuses it.
    modified: SystemTime,
    inode: u64,
    path: PathBuf,
}

pub struct PluginWatcher {
    pub client: Client,
    pub node: String,
    pub kubelet: KubeletDirs,
    pub csi_drivers: Arc<csi::Drivers>,
    pub dra_drivers: Arc<dra::Drivers>,
}

impl PluginWatcher {
    /// Tracks plugin sockets until dropped.
    pub async fn run(self: Arc<Self>, heartbeat: Arc<Heartbeat>) {
        let mut registered: BTreeMap<Socket, Registration> = BTreeMap::new();
        // Each socket registers in its own task, so that a plugin that hangs does not delay the others.
        let (mut tasks, mut pending) = (JoinSet::new(), HashSet::new());
        let started = Instant::now();
        loop {
            heartbeat.beat();
            let present = in_place(|| sockets(&self.kubelet.resolve(Path::new(REGISTRY_DIR)), MAX_DEPTH));
            for socket in &present {
                if !registered.contains_key(socket) && pending.insert(socket.clone()) {
                    let (plugins, socket) = (Arc::clone(&self), socket.clone());
                    tasks.spawn(async move { (plugins.try_register(&socket.path).await, socket) });
                }
            }
            let deadline = Instant::now() + PASS_WAIT;
            while let Ok(Some(joined)) = timeout_at(deadline, tasks.join_next()).await {
                let (plugin, socket) = match joined.map_err(JoinError::try_into_panic) {
                    Ok(finished) => finished,
                    Err(Ok(panic)) => std::panic::resume_unwind(panic),
                    // Only a runtime that shuts down cancels these tasks.
                    Err(Err(_)) => return,
                };
                pending.remove(&socket);
                registered.extend(plugin.map(|plugin| (socket, plugin)));
            }
            registered.retain(|socket, _| present.contains(socket));
            self.set_drivers(&registered).await;
            // After an agent restart, hold back the update while plugins are still registering, up to the timeout, or
            // the CSINode would lose their drivers.
            if pending.is_empty() || started.elapsed() >= REGISTER_TIMEOUT {
                self.csi_drivers.publish(&self.client, &self.node).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn set_drivers(&self, registered: &BTreeMap<Socket, Registration>) {
        let mut csi_drivers = Vec::new();
        let mut dra_instances = Vec::new();
        for plugin in registered.values().filter_map(|registration| registration.plugin.as_ref()) {
            match plugin {
                Plugin::Csi(driver) => csi_drivers.push(Arc::clone(driver)),
                Plugin::Dra(instance) => dra_instances.push(Arc::clone(instance)),
            }
        }
        self.csi_drivers.set_drivers(csi_drivers);
        self.dra_drivers.set_instances(dra_instances);
        if let Err(error) = self.dra_drivers.clean_up_slices(&self.client, &self.node).await {
            tracing::debug!(%error, "failed to delete the ResourceSlices of removed drivers");
        }
    }

    /// Registers the plugin at a socket. Returns `None` to retry later.
    async fn try_register(&self, socket: &Path) -> Option<Registration> {
        match tokio::time::timeout(REGISTER_TIMEOUT, self.register(socket)).await {
            Ok(Ok(plugin)) => Some(plugin),
            Ok(Err(error)) => {
                tracing::debug!(socket = %socket.display(), %error, "a plugin is not ready yet");
                None
            }
            Err(_) => None,
        }
    }

    async fn register(&self, socket: &Path) -> Result<Registration, Box<dyn Error + Send + Sync>> {
        let mut registrar = GrpcClient::connect_unix(socket).await?;
        let info: PluginInfo = registrar.call("/pluginregistration.Registration/GetInfo", &InfoRequest {}).await?;
        let endpoint = match info.endpoint.as_str() {
            "" => socket.to_owned(),
            endpoint => self.kubelet.resolve(Path::new(endpoint)),
        };
        let name = info.name.clone();
        let plugin = match &*info.r#type {
            _ if !names::driver(&name).is_empty() => Err(format!("{name:?} is not a valid driver name")),
            "CSIPlugin" => {
                let driver = csi::Driver::probe(&name, endpoint).await?;
                driver.validate(&info.supported_versions).map(|()| Plugin::Csi(driver))
            }
            "DRAPlugin" => dra::Instance::negotiate(&name, &info.supported_versions, endpoint).map(Plugin::Dra),
            _ => Err("only CSI and DRA plugins are supported".to_owned()),
        };
        let error = plugin.as_ref().err().cloned().unwrap_or_default();
        let status = RegistrationStatus { plugin_registered: plugin.is_ok(), error };
        let _: RegistrationStatusResponse =
            registrar.call("/pluginregistration.Registration/NotifyRegistrationStatus", &status).await?;
        match &plugin {
            Ok(_) => tracing::info!(name, kind = info.r#type, "registered plugin"),
            Err(error) => tracing::warn!(name, kind = info.r#type, error, "rejected plugin registration"),
        }
        let mut tasks = JoinSet::new();
        if let Ok(plugin) = &plugin {
            match plugin {
                Plugin::Csi(driver) => tasks.spawn(Arc::clone(driver).update_periodically(self.client.clone())),
                Plugin::Dra(instance) => tasks.spawn(dra::monitor(Arc::clone(&self.dra_drivers), Arc::clone(instance))),
            };
        }
        Ok(Registration { plugin: plugin.ok(), _tasks: tasks })
    }
}

/// Skips hidden files, as the kubelet does.
fn sockets(dir: &Path, depth: usize) -> Vec<Socket> {
    let mut found = Vec::new();
    for path in children(dir) {
        let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        let Some(meta) = fs::metadata(&path).ok().filter(|_| !is_hidden) else { continue };
        if meta.file_type().is_socket() {
            found.push(Socket { modified: meta.modified().unwrap_or(SystemTime::UNIX_EPOCH), inode: meta.ino(), path });
        } else if meta.is_dir() && depth > 0 {
            found.extend(sockets(&path, depth - 1));
        }
    }
    found
}

#[cfg(test)]
mod tests;
