//! EndpointSlice planning. A slice holds at most 100 endpoints, and an update touches as few slices as possible,
//! because every node watches them.

use std::{collections::BTreeMap, sync::Arc};

use api::{
    meta::selector::Labels,
    net::ip_family::Family,
    well_known::{LAST_CHANGE_ANNOTATION, SERVICE_NAME_LABEL, TOPOLOGY_HINTS_ANNOTATION, TOPOLOGY_MODE_ANNOTATION},
};
use client::{DeleteOptions, Key, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::Service,
        discovery::v1::{Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use shared::views::pod::Pod;

use super::{address, families, hostname, labels, publishes_unready, selector, service_ports, target_port, target_ref};
use crate::framework::{
    plan::{Action, EventNote, ObjectRef, Plan, Step, Write, reference},
    pod_util,
};

pub use shared::network_policy::MANAGED_BY;
/// The `managed-by` label value of this controller's slices.
pub const MANAGER: &str = shared::views::endpoint_slice::SELECTOR_MANAGER;

const MAX_ENDPOINTS: usize = 100;

/// The deprecated `topology-aware-hints` is first because it takes precedence.
const TOPOLOGY_MODE_ANNOTATIONS: [&str; 2] = [TOPOLOGY_HINTS_ANNOTATION, TOPOLOGY_MODE_ANNOTATION];

pub struct Input<'a> {
    /// None when the service is gone.
    pub service: Option<&'a Service>,
    pub pods: &'a [Arc<Pod>],
    /// The Service's slices that this controller manages.
    pub slices: &'a [Arc<EndpointSlice>],
    /// The zone of each node that has one.
    pub zones: &'a BTreeMap<String, String>,
    pub now: Timestamp,
}

pub fn plan(input: &Input<'_>) -> Plan {
    let selected = input.service.filter(|s| !object::is_deleting(*s)).and_then(|s| Some((s, selector(s)?)));
    let Some((service, selector)) = selected else {
        return Plan::nothing().then(Step::parallel(input.slices.iter().map(|s| delete(s)).collect()));
    };
    let labels = labels(service, &[(SERVICE_NAME_LABEL, object::name(service)), (MANAGED_BY, MANAGER)]);
    let mut writes = Vec::new();
    let (families, owner) = (families(service), object::controller_reference(service));
    for family in &families {
        let matching = input.pods.iter().filter(|p| selector.matches(p.metadata.labels.as_ref()));
        let desired = desired_endpoints(service, *family, matching.map(|p| &**p), input.zones);
        let existing = input.slices.iter().filter(|s| s.address_type == family.name());
        let reconciler =
            SliceReconciler { owner_meta: &service.metadata, owner: &owner, family: *family, labels: &labels };
        writes.extend(reconciler.plan(desired, existing.collect()));
    }
    let other_families = input.slices.iter().filter(|s| families.iter().all(|f| f.name() != s.address_type));
    writes.extend(other_families.map(|s| delete(s)));
    for write in &mut writes {
        if let Action::Create { object, .. } | Action::Replace { object, .. } = &mut write.action {
            // Nodes measure network programming latency from this.
            object["metadata"]["annotations"][LAST_CHANGE_ANNOTATION] = input.now.to_string().into();
        }
    }
    let failure_event = || {
        let message = format!("Error updating Endpoint Slices for Service {}: {{}}", Key::of(service));
        Some(EventNote::warning("FailedToUpdateEndpointSlices", message))
    };
    deletes_last(writes.into_iter().map(|write| write.with_events(reference(service), None, failure_event())).collect())
}

/// Orders deletes last, so that readers never see a Service without endpoints.
pub fn deletes_last(writes: Vec<Write>) -> Plan {
    let (deletes, written) = writes.into_iter().partition(|write| matches!(write.action, Action::Delete { .. }));
    Plan::nothing().then(Step::parallel(written)).then(Step::parallel(deletes))
}

pub fn delete(slice: &EndpointSlice) -> Write {
    Write::delete(ObjectRef::of(slice), DeleteOptions::uid(object::uid(slice)))
}

/// Ports as a key: name, number, protocol, application protocol.
pub type Ports = Vec<(String, Option<i32>, String, Option<String>)>;

/// Endpoints by pod UID, grouped by their resolved ports.
pub type DesiredEndpoints = BTreeMap<Ports, BTreeMap<String, Endpoint>>;

fn desired_endpoints<'a>(
    service: &Service,
    family: Family,
    pods: impl Iterator<Item = &'a Pod>,
    zones: &BTreeMap<String, String>,
) -> DesiredEndpoints {
    let mut desired = DesiredEndpoints::new();
    for pod in pods {
        let Some(ip) = address(pod, family).filter(|_| !pod_util::is_finished(pod)) else { continue };
        let node = pod_util::node(pod);
        let (serving, terminating) = (pod_util::is_ready(pod), object::is_deleting(pod));
        let mut endpoint = Endpoint {
            addresses: vec![super::canonical(ip)],
            conditions: Some(EndpointConditions {
                ready: Some(publishes_unready(service) || serving && !terminating),
                serving: Some(serving),
                terminating: Some(terminating),
            }),
            hostname: hostname(pod, service),
            node_name: Some(node.to_owned()).filter(|n| !n.is_empty()),
            target_ref: Some(target_ref(pod)),
            zone: zones.get(node).cloned(),
            ..Endpoint::default()
        };
        endpoint.hints = hints(service, &endpoint);
        desired.entry(ports(service, pod)).or_default().insert(object::uid(pod).to_owned(), endpoint);
    }
    desired
}

/// Returns the zone and node hints for the Service's `trafficDistribution`.
fn hints(service: &Service, endpoint: &Endpoint) -> Option<EndpointHints> {
    let is_ready = endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(true);
    let distribution = service
        .spec
        .as_ref()?
        .traffic_distribution
        .as_deref()
        .filter(|_| is_ready && !is_topology_mode_auto(service))?;
    let by_zone = matches!(distribution, "PreferClose" | "PreferSameZone" | "PreferSameNode");
    let zone = endpoint.zone.clone().filter(|_| by_zone);
    let node = endpoint.node_name.clone().filter(|_| distribution == "PreferSameNode");
    let for_zones = zone.map(|name| vec![ForZone { name }]);
    let for_nodes = node.map(|name| vec![ForNode { name }]);
    (for_zones.is_some() || for_nodes.is_some()).then_some(EndpointHints { for_nodes, for_zones })
}

/// Returns whether topology-aware routing is set to `Auto`, which overrides `trafficDistribution`. No hints are
/// assigned then, as in Kubernetes for Services with few endpoints.
fn is_topology_mode_auto(service: &Service) -> bool {
    let mode = TOPOLOGY_MODE_ANNOTATIONS.iter().find_map(|name| object::annotation(service, name));
    matches!(mode, Some("Auto" | "auto"))
}

fn ports(service: &Service, pod: &Pod) -> Ports {
    let mut ports: Ports = service_ports(service)
        .iter()
        .filter_map(|p| {
            let protocol = p.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            let name = p.name.clone().unwrap_or_default();
            Some((name, Some(target_port(p, pod)?), protocol, p.app_protocol.clone()))
        })
        .collect();
    ports.sort();
    ports
}

fn ports_of(slice: &EndpointSlice) -> Ports {
    let ports = slice.ports.iter().flatten().map(|p| {
        let protocol = p.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
        (p.name.clone().unwrap_or_default(), p.port, protocol, p.app_protocol.clone())
    });
    let mut ports: Ports = ports.collect();
    ports.sort();
    ports
}

/// Reconciles the slices of one owner and address family.
pub struct SliceReconciler<'a> {
    pub owner_meta: &'a ObjectMeta,
    pub owner: &'a OwnerReference,
    pub family: Family,
    pub labels: &'a Labels,
}

/// An existing slice with its planned endpoints.
struct PlannedSlice<'a> {
    observed: &'a EndpointSlice,
    endpoints: Vec<Endpoint>,
    changed: bool,
}

impl SliceReconciler<'_> {
    pub fn plan(&self, mut desired: DesiredEndpoints, existing: Vec<&Arc<EndpointSlice>>) -> Vec<Write> {
        let mut by_ports: BTreeMap<Ports, Vec<&EndpointSlice>> = BTreeMap::new();
        // Slices of a deleted owner with the same name will be garbage-collected, so do not reuse them.
        let is_owned = |slice: &&Arc<EndpointSlice>| {
            object::controller(&***slice).is_some_and(|owner| owner.uid == self.owner.uid)
        };
        let (existing, stale): (Vec<_>, Vec<_>) = existing.into_iter().partition(is_owned);
        for slice in existing {
            by_ports.entry(ports_of(slice)).or_default().push(slice);
        }
        // A Service without endpoints keeps one placeholder slice, so that readers can tell empty from unknown.
        if desired.is_empty() {
            desired.insert(Ports::new(), BTreeMap::new());
        }
        let mut writes: Vec<Write> = stale.into_iter().map(|slice| delete(slice)).collect();
        for (ports, endpoints) in desired {
            let slices = by_ports.remove(&ports).unwrap_or_default();
            writes.extend(self.reconcile_port_group(&ports, endpoints, slices));
        }
        writes.extend(by_ports.into_values().flatten().map(delete));
        writes
    }

    fn reconcile_port_group(
        &self,
        ports: &Ports,
        mut unplaced: BTreeMap<String, Endpoint>,
        slices: Vec<&EndpointSlice>,
    ) -> Vec<Write> {
        let needs_placeholder = unplaced.is_empty();
        let mut planned_slices: Vec<PlannedSlice<'_>> =
            slices.into_iter().map(|slice| retain_desired(slice, &mut unplaced)).collect();
        self.place(&mut planned_slices, &mut unplaced);
        // Keep one empty slice, and only if the Service has no endpoints.
        let mut keep_empty = needs_placeholder;
        let mut writes = Vec::new();
        for planned in planned_slices {
            if planned.endpoints.is_empty() && !std::mem::take(&mut keep_empty) {
                writes.push(delete(planned.observed));
                continue;
            }
            if planned.changed || planned.observed.metadata.labels.as_ref() != Some(self.labels) {
                let mut slice = planned.observed.clone();
                slice.endpoints = Some(planned.endpoints);
                slice.metadata.labels = Some(self.labels.clone());
                writes.push(Write::replace(&slice));
            }
        }
        let mut rest: Vec<Endpoint> = unplaced.into_values().collect();
        while !rest.is_empty() || keep_empty {
            keep_empty = false;
            let overflow = rest.split_off(rest.len().min(MAX_ENDPOINTS));
            writes.push(Write::create(&self.new_slice(ports, std::mem::replace(&mut rest, overflow))));
        }
        writes
    }

    /// Places new endpoints in slices that change anyway, then in the fullest slice that fits all the rest. Any
    /// remainder gets new slices.
    fn place(&self, planned_slices: &mut [PlannedSlice<'_>], unplaced: &mut BTreeMap<String, Endpoint>) {
        for planned in planned_slices.iter_mut().filter(|slice| slice.changed) {
            fill(planned, unplaced);
        }
        if unplaced.is_empty() || unplaced.len() >= MAX_ENDPOINTS {
            return;
        }
        let needed = unplaced.len();
        let fits = planned_slices.iter_mut().filter(|slice| slice.endpoints.len() + needed <= MAX_ENDPOINTS);
        if let Some(planned) = fits.max_by_key(|slice| slice.endpoints.len()) {
            fill(planned, unplaced);
        }
    }

    fn new_slice(&self, ports: &Ports, endpoints: Vec<Endpoint>) -> EndpointSlice {
        let ports = ports.iter().map(|(name, port, protocol, app_protocol)| EndpointPort {
            name: Some(name.clone()),
            port: *port,
            protocol: Some(protocol.clone()),
            app_protocol: app_protocol.clone(),
        });
        EndpointSlice {
            address_type: self.family.name().to_owned(),
            endpoints: Some(endpoints),
            metadata: ObjectMeta {
                generate_name: Some(format!("{}-", self.owner_meta.name.as_deref().unwrap_or_default())),
                namespace: self.owner_meta.namespace.clone(),
                labels: Some(self.labels.clone()),
                owner_references: Some(vec![self.owner.clone()]),
                ..ObjectMeta::default()
            },
            ports: Some(ports.collect()).filter(|p: &Vec<EndpointPort>| !p.is_empty()),
        }
    }
}

/// Keeps and updates a slice's endpoints that are still desired, and removes them from `unplaced`.
fn retain_desired<'a>(slice: &'a EndpointSlice, unplaced: &mut BTreeMap<String, Endpoint>) -> PlannedSlice<'a> {
    let mut changed = false;
    let before = slice.endpoints.as_deref().unwrap_or_default();
    let mut endpoints = Vec::with_capacity(before.len());
    for existing in before {
        let uid = existing.target_ref.as_ref().and_then(|t| t.uid.as_deref()).unwrap_or_default();
        match unplaced.remove(uid) {
            Some(desired) => {
                changed |= desired != *existing;
                endpoints.push(desired);
            }
            None => changed = true,
        }
    }
    PlannedSlice { observed: slice, endpoints, changed }
}

fn fill(planned: &mut PlannedSlice<'_>, unplaced: &mut BTreeMap<String, Endpoint>) {
    while planned.endpoints.len() < MAX_ENDPOINTS {
        let Some((_, endpoint)) = unplaced.pop_first() else { return };
        planned.endpoints.push(endpoint);
        planned.changed = true;
    }
}

#[cfg(test)]
mod tests;
