//! The registered CSI drivers, and calls to their Node service.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use client::Client;
use host::{paths::KubeletDirs, util::keyed_mutex::KeyedMutex};
use k8s_openapi::api::{core::v1::Node, storage::v1::CSIDriver};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use utils::with_causes;

use super::{
    Error,
    csi_node::{self, NodeInfos},
    records::Records,
};
use crate::plugins::{
    grpc::{self, GrpcClient},
    messages::csi::{
        NodeGetCapabilitiesRequest, NodeGetCapabilitiesResponse, NodeGetInfoRequest, NodeGetInfoResponse,
        node_service_capability::{self, rpc::Type as NodeCapability},
    },
};

/// The kubelet's limit; long enough for a driver to format a disk.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Half of the shortest `nodeAllocatableUpdatePeriodSeconds`.
const UPDATE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A connection to a driver's Node service.
pub struct NodeClient(GrpcClient);

impl NodeClient {
    pub async fn call<R: Message + Default + 'static>(
        &mut self,
        method: &'static str,
        request: &(impl Message + Clone + 'static),
    ) -> Result<R, Error> {
        let response = timeout(CALL_TIMEOUT, self.0.call(&format!("/csi.v1.Node/{method}"), request)).await;
        let timed_out = |_| Err(grpc::Error::Connection(format!("timed out after {CALL_TIMEOUT:?}")));
        response.unwrap_or_else(timed_out).map_err(|error| Error::Call { method, error })
    }

    pub async fn capabilities(&mut self) -> Result<Vec<NodeCapability>, Error> {
        let response: NodeGetCapabilitiesResponse =
            self.call("NodeGetCapabilities", &NodeGetCapabilitiesRequest {}).await?;
        let types = response.capabilities.into_iter().filter_map(|capability| capability.r#type);
        Ok(types.map(|node_service_capability::Type::Rpc(rpc)| rpc.r#type()).collect())
    }
}

pub struct Driver {
    name: String,
    endpoint: PathBuf,
    node_info: Mutex<NodeGetInfoResponse>,
}

impl Driver {
    /// Queries a driver with `NodeGetInfo`.
    pub async fn probe(name: &str, endpoint: PathBuf) -> Result<Arc<Driver>, Error> {
        let driver = Driver { name: name.to_owned(), endpoint, node_info: Mutex::default() };
        let info = driver.get_node_info().await?;
        *driver.node_info.lock() = info;
        Ok(Arc::new(driver))
    }

    /// Returns why the node cannot use a driver that offers these API versions.
    pub fn validate(&self, versions: &[String]) -> Result<(), String> {
        if !versions.iter().any(|version| version.trim_start_matches('v').starts_with("1.")) {
            return Err(format!("none of the CSI versions {versions:?} is supported"));
        }
        if self.node_info.lock().node_id.is_empty() {
            return Err("NodeGetInfo returned an empty node ID".to_owned());
        }
        Ok(())
    }

    pub async fn connect(&self) -> Result<NodeClient, Error> {
        GrpcClient::connect_unix(&self.endpoint).await.map(NodeClient).map_err(|error| Error::Other(error.to_string()))
    }

    /// Updates the volume limit as often as the CSIDriver asks, until dropped.
    pub async fn update_periodically(self: Arc<Self>, client: Client) {
        let objects = client.cache::<CSIDriver>();
        let mut updated_at = Instant::now();
        loop {
            sleep(UPDATE_CHECK_INTERVAL).await;
            let period =
                objects.get("", &self.name).and_then(|object| object.spec.node_allocatable_update_period_seconds);
            if period.is_some_and(|seconds| updated_at.elapsed().as_secs() >= seconds.unsigned_abs()) {
                updated_at = Instant::now();
                self.update_volume_limit().await;
            }
        }
    }

    pub async fn update_volume_limit(&self) {
        match self.get_node_info().await {
            Ok(info) => self.node_info.lock().max_volumes_per_node = info.max_volumes_per_node,
            Err(error) => tracing::warn!(driver = self.name, %error, "failed to update the volume limit"),
        }
    }

    async fn get_node_info(&self) -> Result<NodeGetInfoResponse, Error> {
        self.connect().await?.call("NodeGetInfo", &NodeGetInfoRequest {}).await
    }
}

/// The node's drivers and their volumes.
#[derive(Default)]
pub struct Drivers {
    pub kubelet: KubeletDirs,
    pub records: Records,
    /// By unique volume name, since pods may share a volume. A state changes only under its volume's lock.
    pub volume_locks: KeyedMutex,
    registered: Mutex<BTreeMap<String, Arc<Driver>>>,
    /// The Node's resource version when the drivers were last published, and those drivers.
    published: Mutex<(String, NodeInfos)>,
}

impl Drivers {
    pub fn new(kubelet: KubeletDirs) -> Drivers {
        Drivers { records: Records::load(kubelet.clone()), kubelet, ..Drivers::default() }
    }

    pub fn find(&self, name: &str) -> Result<Arc<Driver>, String> {
        let registered = self.registered.lock().get(name).cloned();
        registered.ok_or_else(|| format!("driver name {name} not found in the list of registered CSI drivers"))
    }

    /// Replaces the set of drivers. Of several with one name, the last counts.
    pub fn set_drivers(&self, drivers: Vec<Arc<Driver>>) {
        *self.registered.lock() = drivers.into_iter().map(|driver| (driver.name.clone(), driver)).collect();
    }

    /// Writes the registered drivers to the CSINode, unless it has them already.
    pub async fn publish(&self, client: &Client, node: &str) {
        let entry = |driver: &Arc<Driver>| (driver.name.clone(), driver.node_info.lock().clone());
        let registered: NodeInfos = self.registered.lock().values().map(entry).collect();
        // Publish again whenever the Node's resource version changes: deleting the Node also deletes the CSINode, and a
        // snapshot restore may revert it.
        let version = match registered.is_empty() {
            true => None,
            false => client.cache::<Node>().get("", node).and_then(|node| node.metadata.resource_version.clone()),
        };
        let desired = (version.unwrap_or_default(), registered.clone());
        if *self.published.lock() != desired {
            match csi_node::update(client, node, &registered).await {
                Ok(()) => *self.published.lock() = desired,
                Err(error) => tracing::warn!(error = with_causes(&error), "failed to update the CSINode"),
            }
        }
    }
}
