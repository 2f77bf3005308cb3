//! CNI plugin support, replacing the built-in pod network (<https://www.cni.dev/docs/spec/>).
//!
//! `network` (configuration) and `calls` (plugin input and results) are pure. `plugin` runs a process and `attachments`
//! persists state. This file serializes calls per pod and polls the configuration.
//!
//! Invariant: an attachment is persisted before any plugin is called, and remains until its DEL.

mod attachments;
mod calls;
mod network;
mod plugin;

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family},
};
use client::{Client, Heartbeat, watchdog};
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use tokio::{
    sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, watch},
    time::sleep,
};
use utils::fnv;

pub use self::attachments::Attachments;
use self::{
    calls::Attachment,
    network::{EXTENSIONS, Network},
};
use crate::{
    error::{Error, Result},
    podnet::links::Links,
    status::{NetworkComponent, NetworkHealth},
};

/// The configuration is polled because its directory and plugins may not exist yet.
const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// For failed background DEL and GC calls.
const GC_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The number of locks that pods share by UID hash. Also bounds how many pods' plugins run concurrently.
const LOCK_SHARDS: usize = 16;

/// The CNI configuration and plugin directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dirs {
    pub conf: PathBuf,
    /// Searched in order.
    pub bin: Vec<PathBuf>,
}

/// How pods are connected to the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkMode {
    /// The built-in pod network.
    Bridge,
    /// CNI plugins.
    Plugins,
}

/// The network status of a pod found running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodNetworkStatus {
    Connected,
    /// A plugin's CHECK failed.
    Faulty(String),
    /// The pod is not attached to the node's current network.
    NotAttached,
}

pub struct Cni {
    dirs: Dirs,
    /// The cluster's IP families, primary first.
    families: Vec<Family>,
    attachments: Attachments,
    /// The last valid configuration.
    network: watch::Sender<Option<Network>>,
    /// Sharded by pod UID, so calls for one pod never overlap.
    pod_locks: [Mutex<()>; LOCK_SHARDS],
    /// GC excludes all other calls.
    gc_lock: RwLock<()>,
}

impl Cni {
    pub fn open(dirs: Dirs, families: Vec<Family>, attachments: Attachments) -> Result<Cni> {
        attachments.create()?;
        let (network, pod_locks, gc_lock) = (watch::Sender::new(None), Default::default(), RwLock::default());
        Ok(Cni { dirs, families, attachments, network, pod_locks, gc_lock })
    }

    /// Runs ADD with the current configuration and returns the pod IPs. Rolls back on failure.
    pub async fn add(&self, pod: &Pod, netns: &Path, pod_cidrs: Option<Dual<Cidr>>) -> Result<Dual<IpAddr>> {
        let attachment = Attachment::new(self.read_config()?, &self.dirs.bin, pod, netns, pod_cidrs)?;
        let _guard = self.lock_pod(&attachment.uid).await;
        if let Some(previous) = self.attachments.get(&attachment.uid) {
            self.attachments.del(&previous).await?;
        }
        self.attachments.put(&attachment).await?;
        let added = self.run_add_chain(attachment.clone()).await;
        if added.is_err() {
            self.attachments.del(&attachment).await?;
        }
        added
    }

    async fn run_add_chain(&self, mut attachment: Attachment) -> Result<Dual<IpAddr>> {
        let mut result = None;
        for plugin in &attachment.network.plugins {
            let call = attachment.add(plugin, result.as_ref());
            let plugin_result = serde_json::from_slice(&plugin::run(&attachment.bin, &call).await?).ok();
            result = Some(
                plugin_result
                    .filter(Value::is_object)
                    .ok_or_else(|| plugin::call_error(&call, "no result on stdout"))?,
            );
        }
        let ips = result.as_ref().and_then(|result| calls::addresses(result, self.families.iter().copied()));
        let missing_error = || Error::Cni("the CNI plugins assigned no pod IP in the cluster's IP families".to_owned());
        let ips = ips.ok_or_else(missing_error)?;
        attachment.result = result;
        self.attachments.put(&attachment).await?;
        Ok(ips)
    }

    /// Enables bridge netfilter on the pod's bridge, if any, so that Services work between its pods.
    pub async fn enable_bridge_netfilter(&self, links: &Links, uid: &str) -> Result<()> {
        let Some(Attachment { result: Some(result), .. }) = self.attachments.get(uid) else { return Ok(()) };
        let interfaces: Vec<&str> = calls::host_interfaces(&result).collect();
        for interface in interfaces {
            links.enable_bridge_netfilter(interface).await?;
        }
        Ok(())
    }

    /// Runs DEL, if the pod was added.
    pub async fn del(&self, uid: &str) -> Result<()> {
        self.del_if(uid, |_| true).await
    }

    async fn del_if(&self, uid: &str, should_delete: fn(&Attachment) -> bool) -> Result<()> {
        // Check before locking, so that a pod without an attachment, such as a hostNetwork pod, never waits for another
        // pod in the same lock shard.
        if self.attachments.get(uid).is_none() {
            return Ok(());
        }
        let _guard = self.lock_pod(uid).await;
        match self.attachments.get(uid).filter(should_delete) {
            Some(attachment) => self.attachments.del(&attachment).await,
            None => Ok(()),
        }
    }

    pub async fn check(&self, uid: &str) -> PodNetworkStatus {
        let _guard = self.lock_pod(uid).await;
        let Some(attachment) = self.attachments.get(uid).filter(is_complete) else {
            return PodNetworkStatus::NotAttached;
        };
        for call in attachment.check() {
            if let Err(error) = plugin::run(&attachment.bin, &call).await {
                return PodNetworkStatus::Faulty(error.to_string());
            }
        }
        PodNetworkStatus::Connected
    }

    /// Reports the CNI status immediately, so that the node is not briefly Ready. The future keeps it current.
    pub fn run(self: Arc<Cni>, client: &Client, health: NetworkHealth) -> impl Future<Output = ()> + use<> {
        self.reload(&health);
        let heartbeat = client.watchdog().register("loop/cni", watchdog::CONTROLLER_STALL_TIMEOUT);
        async move { client::supervise(&heartbeat, || self.run_loop(&health, &heartbeat)).await }
    }

    /// Reloads the configuration and reports whether it and all its plugins exist.
    fn reload(&self, health: &NetworkHealth) {
        let result = self.read_config().map(|network| {
            self.network.send_if_modified(|current| current.replace(network.clone()) != Some(network));
        });
        health.record(NetworkComponent::Plugins, &result);
    }

    /// Polls the configuration and collects garbage whenever it changes.
    async fn run_loop(&self, health: &NetworkHealth, heartbeat: &Heartbeat) {
        let polling = async {
            loop {
                heartbeat.beat();
                sleep(CONFIG_POLL_INTERVAL).await;
                self.reload(health);
            }
        };
        let collecting = async {
            let mut networks = self.network.subscribe();
            loop {
                let network = networks.borrow_and_update().clone();
                let collected = self.collect_garbage(network.as_ref()).await;
                if let Err(error) = &collected {
                    tracing::warn!(%error, "failed to clean up CNI state of deleted pods; retrying");
                }
                tokio::select! {
                    _ = networks.changed() => {}
                    () = sleep(GC_RETRY_INTERVAL), if collected.is_err() => {}
                }
            }
        };
        tokio::join!(polling, collecting);
    }

    /// Runs DEL for attachments left by a reboot or crash, then GC, which makes the plugins release whatever they hold
    /// for pods that have no attachment.
    async fn collect_garbage(&self, network: Option<&Network>) -> Result<()> {
        let mut results = Vec::new();
        for attachment in self.attachments.all().into_iter().filter(|attachment| !is_complete(attachment)) {
            results.push(self.del_if(&attachment.uid, |attachment| !is_complete(attachment)).await);
        }
        if let Some(network) = network.filter(|network| network.supports_gc()) {
            let _guard = self.gc_lock.write().await;
            for call in calls::gc(network, &self.attachments.all()) {
                results.push(plugin::run(&self.dirs.bin, &call).await.map(drop));
            }
        }
        results.into_iter().collect()
    }

    async fn lock_pod(&self, uid: &str) -> (MutexGuard<'_, ()>, RwLockReadGuard<'_, ()>) {
        let shard = usize::try_from(fnv(uid.as_bytes()) % LOCK_SHARDS as u64).unwrap_or_default();
        (self.pod_locks[shard].lock().await, self.gc_lock.read().await)
    }

    /// Reads the first configuration by name. An invalid one is not skipped, since pods would then join the wrong
    /// network.
    fn read_config(&self) -> Result<Network> {
        let Dirs { conf, bin } = &self.dirs;
        let files = fs::read_dir(conf).into_iter().flatten().filter_map(|entry| Some(entry.ok()?.path()));
        let is_config = |file: &PathBuf| input::has_extension(file, &EXTENSIONS) && file.is_file();
        // Files with an upper-case extension such as `.CONF` sort last. Other runtimes skip them, so they must not win
        // over a file that those runtimes would choose.
        let is_upper_case =
            |file: &PathBuf| EXTENSIONS.iter().all(|extension| file.extension() != Some(extension.as_ref()));
        let missing_error =
            || Error::Cni(format!("there is no network configuration in {} (--cni-conf)", conf.display()));
        let file =
            files.filter(is_config).min_by_key(|file| (is_upper_case(file), file.clone())).ok_or_else(missing_error)?;
        let network = Network::parse(&input::read_bytes(&file).map_err(Error::file("read", &file))?);
        let network = network.map_err(|reason| Error::Cni(format!("{}: {reason}", file.display())))?;
        network.plugins.iter().try_for_each(|it| plugin::find(bin, &it.program).map(drop))?;
        Ok(network)
    }
}

/// Returns whether ADD completed and the pod's namespace still exists.
fn is_complete(attachment: &Attachment) -> bool {
    attachment.result.is_some() && attachment.netns.is_some()
}

#[cfg(test)]
mod tests;
