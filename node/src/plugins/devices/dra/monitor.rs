//! Keeps a connection to an instance of a driver, to notice its death and to receive the health of its devices.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::{Drivers, Instance, device_id};
use crate::{
    events::truncated,
    plugins::{
        grpc::{self, GrpcClient},
        messages::dra_health::{HealthStatus, NodeWatchResourcesRequest, NodeWatchResourcesResponse},
    },
};

const RECONNECT_DELAY: Duration = Duration::from_secs(1);
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a report holds, unless the driver says otherwise.
const DEFAULT_HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// The API's limit.
const MAX_MESSAGE_BYTES: usize = 1024;
/// Bounds the memory that a driver can take.
const MAX_DEVICES: usize = 16_384;

#[derive(Clone, Debug, PartialEq)]
pub struct Health {
    pub status: HealthStatus,
    pub message: String,
}

/// By [`device_id`].
pub type HealthByDevice = BTreeMap<String, Health>;

/// Runs until dropped.
pub async fn monitor(drivers: Arc<Drivers>, instance: Arc<Instance>) {
    loop {
        let connected = GrpcClient::connect_unix(&instance.endpoint).await;
        instance.is_connected.store(connected.is_ok(), Ordering::Release);
        if let Ok(mut client) = connected {
            let result = watch_health(&drivers, &instance, &mut client).await;
            let is_unimplemented = matches!(result, Err(grpc::Error::Status { code: Code::Unimplemented, .. }));
            if is_unimplemented || instance.health_service.is_none() {
                client.closed().await;
            }
        }
        sleep(RECONNECT_DELAY).await;
    }
}

async fn watch_health(drivers: &Drivers, instance: &Instance, client: &mut GrpcClient) -> Result<(), grpc::Error> {
    let Some(service) = instance.health_service else { return Ok(()) };
    let mut stream =
        client.call_streaming(&format!("/{service}/NodeWatchResources"), &NodeWatchResourcesRequest {}).await?;
    let mut reports = Reports { drivers, instance, by_device: BTreeMap::new() };
    loop {
        if let Ok(response) = timeout(EXPIRY_CHECK_INTERVAL, stream.next()).await {
            let Some(response) = response? else { return Ok(()) };
            reports.add(response);
        }
        reports.publish();
    }
}

struct Report {
    health: Health,
    received_at: Instant,
    timeout: Duration,
}

/// What one stream has reported. Dropping it makes the health of those devices unknown.
struct Reports<'a> {
    drivers: &'a Drivers,
    instance: &'a Instance,
    by_device: BTreeMap<String, Report>,
}

impl Reports<'_> {
    fn add(&mut self, response: NodeWatchResourcesResponse) {
        for report in response.devices {
            let Some(device) = &report.device else { continue };
            let id = device_id(&self.instance.driver, &device.pool_name, &device.device_name);
            let timeout = match u64::try_from(report.health_check_timeout_seconds) {
                Ok(seconds @ 1..) => Duration::from_secs(seconds),
                _ => DEFAULT_HEALTH_TIMEOUT,
            };
            let mut health = Health { status: report.health(), message: report.message };
            if health.message.len() > MAX_MESSAGE_BYTES {
                health.message = format!("{}...", truncated(&health.message, MAX_MESSAGE_BYTES - "...".len()));
            }
            if self.by_device.len() < MAX_DEVICES || self.by_device.contains_key(&id) {
                self.by_device.insert(id, Report { health, received_at: Instant::now(), timeout });
            }
        }
    }

    fn publish(&mut self) {
        self.by_device.retain(|_, report| report.received_at.elapsed() <= report.timeout);
        let current: HealthByDevice =
            self.by_device.iter().map(|(id, report)| (id.clone(), report.health.clone())).collect();
        self.drivers
            .health
            .send_if_modified(|all| all.insert(self.instance.endpoint.clone(), current.clone()) != Some(current));
    }
}

impl Drop for Reports<'_> {
    fn drop(&mut self) {
        self.drivers.health.send_if_modified(|all| all.remove(&self.instance.endpoint).is_some());
    }
}
