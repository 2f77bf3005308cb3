//! The health of a pod's devices, for `allocatedResourcesStatus`.

use std::collections::BTreeMap;

use client::object;
use k8s_openapi::api::core::v1::{Pod, ResourceHealth, ResourceStatus};

use super::{
    Devices,
    dra::{self, ClaimDevices},
};
use crate::plugins::messages::dra_health::HealthStatus;

/// Whether a main container has claims or extended resources.
pub fn may_use_devices(pod: &Pod) -> bool {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    containers.filter_map(|container| container.resources.as_ref()).any(|resources| {
        resources.claims.is_some() || resources.limits.iter().flatten().any(|(name, _)| name.contains('/'))
    })
}

impl Devices {
    /// By container.
    pub fn resource_statuses(&self, pod: &Pod) -> BTreeMap<String, Vec<ResourceStatus>> {
        let mut by_container = BTreeMap::new();
        if !may_use_devices(pod) {
            return by_container;
        }
        let mut allocated = self.allocated_to(object::uid(pod));
        for container in pod.spec.iter().flat_map(|spec| &spec.containers) {
            let mut by_name: BTreeMap<String, Vec<ResourceHealth>> = BTreeMap::new();
            for devices in allocated.remove(&container.name).unwrap_or_default() {
                let health = devices.device_ids.iter().map(|id| self.plugin_device_health(&devices.resource_name, id));
                by_name.entry(devices.resource_name.clone()).or_default().extend(health);
            }
            for claim in self.dra.claim_devices(pod, container).unwrap_or_default() {
                if let Some(name) = status_name(&claim).filter(|_| !claim.devices.is_empty()) {
                    by_name.insert(name, claim.devices.iter().map(|device| self.claim_device_health(device)).collect());
                }
            }
            for (name, mut resources) in by_name {
                // The API refuses duplicates, and devices may share a CDI name.
                resources.sort_by(|a, b| a.resource_id.cmp(&b.resource_id));
                resources.dedup_by(|a, b| a.resource_id == b.resource_id);
                let statuses: &mut Vec<_> = by_container.entry(container.name.clone()).or_default();
                statuses.push(ResourceStatus { name, resources: Some(resources) });
            }
        }
        by_container
    }

    fn plugin_device_health(&self, resource: &str, id: &str) -> ResourceHealth {
        let is_healthy = self.plugins.borrow().get(resource).and_then(|plugin| plugin.devices.get(id).copied());
        let health = if is_healthy == Some(false) { "Unhealthy" } else { "Healthy" };
        ResourceHealth { resource_id: id.to_owned(), health: Some(health.to_owned()), message: None }
    }

    fn claim_device_health(&self, device: &dra::Device) -> ResourceHealth {
        let id = dra::device_id(&device.driver, &device.pool, &device.device);
        let report = self.dra.drivers.health.borrow().values().find_map(|reports| reports.get(&id).cloned());
        let health = match report.as_ref().map(|report| report.status) {
            Some(HealthStatus::Healthy) => "Healthy",
            Some(HealthStatus::Unhealthy) => "Unhealthy",
            Some(HealthStatus::Unknown) | None => "Unknown",
        };
        ResourceHealth {
            resource_id: device.names.first().cloned().unwrap_or(id),
            health: Some(health.to_owned()),
            message: report.map(|report| report.message).filter(|message| !message.is_empty()),
        }
    }
}

fn status_name(claim: &ClaimDevices) -> Option<String> {
    let reference = claim.reference.as_ref()?;
    Some(match &reference.request {
        Some(request) => format!("claim:{}/{request}", reference.name),
        None => format!("claim:{}", reference.name),
    })
}
