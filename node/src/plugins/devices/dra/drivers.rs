//! The registered DRA drivers. A driver has several instances during a rolling update, and a killed one stays
//! registered for as long as its socket file exists.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use client::{Client, DeleteOptions, ListParams, object};
use k8s_openapi::api::resource::v1::ResourceSlice;
use parking_lot::Mutex;
use prost::Message;
use tokio::{sync::watch, time::Instant};

use super::monitor::HealthByDevice;
use crate::plugins::grpc::{self, GrpcClient};

/// Bounds a call to a driver; long enough for it to reconfigure a device.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// A driver's ResourceSlices are deleted once it has been gone this long.
const SLICE_CLEANUP_DELAY: Duration = Duration::from_secs(30);
/// Supported API versions, newest first, with their gRPC service paths.
const VERSIONS: [(&str, &str); 2] = [
    ("v1.DRAPlugin", "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin"),
    ("v1beta1.DRAPlugin", "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin"),
];
/// Newest first.
const HEALTH_SERVICES: [&str; 2] = ["v1.DRAResourceHealth", "v1alpha1.DRAResourceHealth"];

pub struct Instance {
    pub(super) driver: String,
    pub(super) endpoint: PathBuf,
    /// The gRPC service path of the negotiated API version.
    service: &'static str,
    pub(super) health_service: Option<&'static str>,
    pub(super) is_connected: AtomicBool,
}

impl Instance {
    /// Picks the newest of the driver's `versions` that is supported.
    pub fn negotiate(driver: &str, versions: &[String], endpoint: PathBuf) -> Result<Arc<Instance>, String> {
        let offers = |service: &str| versions.iter().any(|version| version == service);
        let supported = VERSIONS.iter().find(|(version, _)| offers(version));
        let (_, service) = supported.ok_or_else(|| format!("none of the versions {versions:?} is supported"))?;
        let health_service = HEALTH_SERVICES.into_iter().find(|service| offers(service));
        Ok(Arc::new(Instance {
            driver: driver.to_owned(),
            endpoint,
            service,
            health_service,
            is_connected: AtomicBool::new(true),
        }))
    }
}

#[derive(Default)]
pub struct Drivers {
    /// By the endpoint of the instance that reports it.
    pub health: watch::Sender<BTreeMap<PathBuf, HealthByDevice>>,
    /// Oldest first.
    instances: Mutex<Vec<Arc<Instance>>>,
    /// When each driver that may have ResourceSlices was last connected.
    last_seen: Mutex<BTreeMap<String, Instant>>,
    /// Whether `last_seen` was seeded from existing ResourceSlices.
    seeded: AtomicBool,
}

impl Drivers {
    pub fn set_instances(&self, oldest_first: Vec<Arc<Instance>>) {
        *self.instances.lock() = oldest_first;
    }

    /// Deletes the ResourceSlices of the drivers that have had no connected instance for [`SLICE_CLEANUP_DELAY`].
    pub async fn clean_up_slices(&self, client: &Client, node: &str) -> client::Result<()> {
        if !self.seeded.load(Ordering::Acquire) {
            let slices = node_slices(client, node).await?;
            self.last_seen.lock().extend(slices.into_iter().map(|slice| (slice.spec.driver, Instant::now())));
            self.seeded.store(true, Ordering::Release);
        }
        for driver in self.lost_drivers(Instant::now()) {
            delete_slices(client, node, &driver).await?;
            self.last_seen.lock().remove(&driver);
        }
        Ok(())
    }

    pub(super) fn lost_drivers(&self, now: Instant) -> BTreeSet<String> {
        let mut last_seen = self.last_seen.lock();
        for instance in self.instances.lock().iter().filter(|instance| instance.is_connected.load(Ordering::Acquire)) {
            last_seen.insert(instance.driver.clone(), now);
        }
        last_seen.iter().filter(|(_, at)| now - **at > SLICE_CLEANUP_DELAY).map(|(driver, _)| driver.clone()).collect()
    }

    /// Newest first, and at least one.
    pub(super) fn instances_of(&self, driver: &str) -> Result<Vec<Arc<Instance>>, String> {
        let instances: Vec<_> =
            self.instances.lock().iter().rev().filter(|instance| instance.driver == driver).cloned().collect();
        if instances.is_empty() {
            return Err(format!("DRA driver {driver} is not registered"));
        }
        Ok(instances)
    }

    /// Calls the newest instance that accepts a connection.
    pub(super) async fn call<R: Message + Default + 'static>(
        &self,
        driver: &str,
        rpc: &str,
        request: &(impl Message + Clone + 'static),
    ) -> Result<R, String> {
        let instances = self.instances_of(driver)?;
        let work = async {
            for instance in &instances {
                match GrpcClient::connect_unix(&instance.endpoint).await {
                    Ok(mut client) => return client.call(&format!("{}/{rpc}", instance.service), request).await,
                    Err(error) => tracing::debug!(driver, %error, "failed to connect to a DRA driver"),
                }
            }
            Err(grpc::Error::Connection("the driver accepts no connections: check its pod on this node".to_owned()))
        };
        let result = tokio::time::timeout(CALL_TIMEOUT, work).await;
        let result = result.map_err(|_| format!("DRA driver {driver} timed out on {rpc} after {CALL_TIMEOUT:?}"))?;
        result.map_err(|error| format!("DRA driver {driver}, {rpc}: {error}"))
    }
}

/// Lists this node's ResourceSlices.
async fn node_slices(client: &Client, node: &str) -> client::Result<Vec<ResourceSlice>> {
    let params = ListParams::fields(format!("spec.nodeName={node}"));
    Ok(client.list::<ResourceSlice>("", &params).await?.items)
}

/// Deletes a driver's ResourceSlices on this node.
async fn delete_slices(client: &Client, node: &str, driver: &str) -> client::Result<()> {
    for slice in node_slices(client, node).await? {
        if slice.spec.driver == driver {
            let options = DeleteOptions::uid(object::uid(&slice));
            client.delete::<ResourceSlice>("", object::name(&slice), &options).await?;
        }
    }
    Ok(())
}
