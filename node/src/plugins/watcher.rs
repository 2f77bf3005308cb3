//! The plugin watcher: registers CSI and DRA drivers that put a socket in `plugins_registry`.

use std::{
    collections::{HashMap, HashSet},
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use client::{Client, Heartbeat, watchdog::CONTROLLER_STALL_TIMEOUT};
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, timeout_at},
};

use crate::{
    paths::KubeletDirs,
    plugins::{
        csi,
        devices::dra,
        grpc::{Error, GrpcClient},
        messages::plugin_registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse},
    },
    util::blocking::in_place,
};

pub const WATCHDOG_TIMEOUT: Duration = CONTROLLER_STALL_TIMEOUT;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A plugin that times out is retried.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a pass waits for registrations before it makes the finished ones available.
const PASS_WAIT: Duration = Duration::from_secs(1);
const REGISTRY_DIR: &str = "/var/lib/kubelet/plugins_registry";

/// A registered plugin.
enum RegisteredPlugin {
    Csi(csi::Driver),
    Dra(dra::Driver),
    /// Rejected for its type or DRA API version. It is not asked again until its socket changes.
    Unsupported,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Socket {
    path: PathBuf,
    /// Changes when the plugin restarts.
    inode: u64,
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
        let mut registered: HashMap<Socket, RegisteredPlugin> = HashMap::new();
        // Each socket registers in its own task, so that a plugin that hangs does not delay the others.
        let (mut tasks, mut pending) = (JoinSet::new(), HashSet::new());
        let started = Instant::now();
        loop {
            heartbeat.beat();
            let present = in_place(|| sockets(&self.kubelet.resolve(Path::new(REGISTRY_DIR)))).unwrap_or_default();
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

    async fn set_drivers(&self, registered: &HashMap<Socket, RegisteredPlugin>) {
        let (mut csi_drivers, mut dra_drivers) = (Vec::new(), Vec::new());
        for plugin in registered.values() {
            match plugin {
                RegisteredPlugin::Csi(driver) => csi_drivers.push(driver.clone()),
                RegisteredPlugin::Dra(driver) => dra_drivers.push(driver.clone()),
                RegisteredPlugin::Unsupported => {}
            }
        }
        self.csi_drivers.set_drivers(csi_drivers);
        self.dra_drivers.set_drivers(dra_drivers, &self.client, &self.node).await;
    }

    /// Registers the plugin at a socket. Returns `None` to retry later.
    async fn try_register(&self, socket: &Path) -> Option<RegisteredPlugin> {
        match tokio::time::timeout(REGISTER_TIMEOUT, self.register(socket)).await {
            Ok(Ok(plugin)) => Some(plugin),
            Ok(Err(error)) => {
                tracing::debug!(socket = %socket.display(), %error, "a plugin is not ready yet");
                None
            }
            Err(_) => None,
        }
    }

    async fn register(&self, socket: &Path) -> Result<RegisteredPlugin, Error> {
        let mut registrar = GrpcClient::connect_unix(socket).await?;
        let info: PluginInfo = registrar.call("/pluginregistration.Registration/GetInfo", &InfoRequest {}).await?;
        let endpoint = match info.endpoint.as_str() {
            "" => socket.to_owned(),
            endpoint => self.kubelet.resolve(Path::new(endpoint)),
        };
        let name = info.name.clone();
        let plugin = match &*info.r#type {
            "CSIPlugin" => Ok(RegisteredPlugin::Csi(csi::Driver::probe(&name, endpoint).await?)),
            "DRAPlugin" => dra::Driver::negotiate(&name, &info.supported_versions, endpoint).map(RegisteredPlugin::Dra),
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
        Ok(plugin.unwrap_or(RegisteredPlugin::Unsupported))
    }
}

fn sockets(dir: &Path) -> io::Result<Vec<Socket>> {
    let mut sockets = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // Skip entries that vanished meanwhile.
        if let Ok(meta) = entry.metadata().as_ref()
            && meta.file_type().is_socket()
        {
            sockets.push(Socket { path: entry.path(), inode: meta.ino() });
        }
    }
    Ok(sockets)
}

#[cfg(test)]
mod tests {
    use axum::{
        Router,
        routing::{get, patch},
    };
    use futures_util::stream;
    use prost::Message;
    use serde_json::{Value, json};
    use tokio::{net::UnixListener, sync::mpsc};

    use super::*;
    use crate::{paths::Paths, plugins::grpc::testing};

    /// A watcher that has found two CSI drivers: `ready`, and `slow`, which does not accept connections yet.
    struct Fixture {
        csi_drivers: Arc<csi::Drivers>,
        slow_listener: UnixListener,
        /// The body of each patch of the CSINode.
        patches: mpsc::UnboundedReceiver<Value>,
        _dir: tempfile::TempDir,
    }

    fn serve_csi_driver(listener: UnixListener, name: &str) {
        let info = PluginInfo { r#type: "CSIPlugin".to_owned(), name: name.to_owned(), ..PluginInfo::default() };
        tokio::spawn(testing::serve(listener, move |method, _| {
            stream::iter([if method == "GetInfo" { info.encode_to_vec() } else { Vec::new() }])
        }));
    }

    /// Starts the watcher, and waits until `ready` has registered.
    async fn start() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = Paths::new(dir.path());
        let registry = paths.kubelet().resolve(Path::new(REGISTRY_DIR));
        fs::create_dir_all(&registry).expect("a directory");
        let slow_listener = UnixListener::bind(registry.join("slow.sock")).expect("a socket");
        serve_csi_driver(UnixListener::bind(registry.join("ready.sock")).expect("a socket"), "ready");
        let (patch_sender, patches) = mpsc::unbounded_channel();
        let record_patch = async move |body: String| {
            let _ = patch_sender.send(serde_json::from_str(&body).expect("JSON"));
            body
        };
        let router = Router::new()
            .route("/api/v1/nodes/node", get(async || "{}"))
            .route("/apis/storage.k8s.io/v1/csinodes/node", patch(record_patch));
        let client = Client::in_process(router);
        let heartbeat = client.watchdog().register("loop/plugins", WATCHDOG_TIMEOUT);
        let (kubelet, csi_drivers) = (paths.kubelet(), Arc::new(csi::Drivers::new(paths.kubelet())));
        let dra_drivers = Arc::new(dra::Drivers::new(paths));
        let plugins = PluginWatcher {
            client,
            node: "node".to_owned(),
            kubelet,
            csi_drivers: Arc::clone(&csi_drivers),
            dra_drivers,
        };
        tokio::spawn(Arc::new(plugins).run(heartbeat));
        let registered = async {
            while csi_drivers.find("ready").is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let deadline = REGISTER_TIMEOUT - POLL_INTERVAL;
        tokio::time::timeout(deadline, registered).await.expect("registered before the slow driver times out");
        Fixture { csi_drivers, slow_listener, patches, _dir: dir }
    }

    #[tokio::test]
    async fn slow_plugin_does_not_delay_others() {
        let fixture = start().await;
        assert!(fixture.csi_drivers.find("slow").is_err());
    }

    #[tokio::test]
    async fn first_csi_node_update_waits_for_slow_driver() {
        let Fixture { slow_listener, mut patches, _dir, .. } = start().await;
        serve_csi_driver(slow_listener, "slow");
        let patch =
            tokio::time::timeout(2 * REGISTER_TIMEOUT, patches.recv()).await.expect("in time").expect("a patch");
        let drivers = patch["spec"]["drivers"].as_array().expect("a list");
        let names: Value = drivers.iter().map(|driver| driver["name"].clone()).collect();
        assert_eq!(names, json!(["ready", "slow"]));
    }
}
