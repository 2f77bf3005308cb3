//! Registered CSI drivers, published in the CSINode.

use std::{collections::BTreeMap, path::PathBuf};

use client::{Client, Patch, object};
use k8s_openapi::{
    api::{
        core::v1::Node,
        storage::v1::{CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;
use utils::with_causes;

use crate::{
    paths::KubeletDirs,
    plugins::{
        grpc::{Error, GrpcClient},
        messages::csi::{NodeGetInfoRequest, NodeGetInfoResponse},
    },
    util::keyed_mutex::KeyedMutex,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Driver {
    pub name: String,
    endpoint: PathBuf,
    /// The driver's ID for this node.
    node_id: String,
    topology: BTreeMap<String, String>,
    /// The most volumes that the node can use; 0 means no limit.
    max_volumes: i64,
}

impl Driver {
    /// Queries a driver with `NodeGetInfo`.
    pub async fn probe(name: &str, endpoint: PathBuf) -> Result<Driver, Error> {
        let info: NodeGetInfoResponse =
            GrpcClient::connect_unix(&endpoint).await?.call("/csi.v1.Node/NodeGetInfo", &NodeGetInfoRequest {}).await?;
        Ok(Driver {
            name: name.to_owned(),
            endpoint,
            node_id: info.node_id,
            topology: info.accessible_topology.unwrap_or_default().segments,
            max_volumes: info.max_volumes_per_node,
        })
    }

    pub async fn connect(&self) -> Result<GrpcClient, Error> {
        GrpcClient::connect_unix(&self.endpoint).await
    }
}

/// The node's drivers and per-volume locks.
#[derive(Default)]
pub struct Drivers {
    pub kubelet: KubeletDirs,
    registered: Mutex<BTreeMap<String, Driver>>,
    /// The Node's resource version when the drivers were last published, and those drivers.
    published: Mutex<(String, BTreeMap<String, Driver>)>,
    /// Signals a change in `volumesInUse`.
    pub in_use_changed: watch::Sender<()>,
    /// Per-volume locks, since pods may share a volume.
    pub volume_locks: KeyedMutex,
}

impl Drivers {
    pub fn new(kubelet: KubeletDirs) -> Drivers {
        Drivers { kubelet, ..Drivers::default() }
    }

    pub fn find(&self, name: &str) -> Result<Driver, String> {
        let registered = self.registered.lock().get(name).cloned();
        registered.ok_or_else(|| format!("driver name {name} not found in the list of registered CSI drivers"))
    }

    /// Replaces the set of drivers. [`Drivers::publish`] writes it to the CSINode.
    pub fn set_drivers(&self, drivers: Vec<Driver>) {
        *self.registered.lock() = drivers.into_iter().map(|driver| (driver.name.clone(), driver)).collect();
    }

    /// Writes the registered drivers to the CSINode, unless it has them already.
    pub async fn publish(&self, client: &Client, node: &str) {
        let registered = self.registered.lock().clone();
        // Publish again whenever the Node's resource version changes: deleting the Node also deletes the CSINode, and a
        // snapshot restore may revert it.
        let version = match registered.is_empty() {
            true => None,
            false => client.cache::<Node>().get("", node).and_then(|node| node.metadata.resource_version.clone()),
        };
        let desired = (version.unwrap_or_default(), registered.clone());
        if *self.published.lock() != desired {
            match update_csi_node(client, node, &registered).await {
                Ok(()) => *self.published.lock() = desired,
                Err(error) => {
                    tracing::warn!(error = with_causes(&error), "failed to update the CSINode");
                }
            }
        }
    }
}

/// Writes the drivers to the CSINode and their topology labels to the Node.
async fn update_csi_node(client: &Client, name: &str, drivers: &BTreeMap<String, Driver>) -> client::Result<()> {
    let node: Node = client.get("", name).await?;
    let labels: BTreeMap<&String, &String> = drivers.values().flat_map(|driver| &driver.topology).collect();
    if labels.iter().any(|(key, value)| object::label(&node, key) != Some(value)) {
        client.patch::<Node>("", name, &Patch::Merge(json!({"metadata": {"labels": labels}}))).await?;
    }
    let entry = |driver: &Driver| CSINodeDriver {
        name: driver.name.clone(),
        node_id: driver.node_id.clone(),
        topology_keys: Some(driver.topology.keys().cloned().collect()),
        allocatable: (driver.max_volumes > 0)
            .then(|| VolumeNodeResources { count: i32::try_from(driver.max_volumes).ok() }),
    };
    let spec = CSINodeSpec { drivers: drivers.values().map(entry).collect() };
    // If the Node has been recreated, the garbage collector would delete a CSINode that the old one owns.
    let owners = Some(vec![object::owner_reference(&node)]);
    let patch = Patch::Merge(json!({"metadata": {"ownerReferences": owners}, "spec": spec}));
    let patched = client.patch::<CSINode>("", name, &patch).await;
    if patched.as_ref().is_err_and(client::Error::is_not_found) {
        let metadata = ObjectMeta { name: Some(name.to_owned()), owner_references: owners, ..ObjectMeta::default() };
        return client.create(&CSINode { metadata, spec, status: None }).await.map(drop);
    }
    patched.map(drop)
}
