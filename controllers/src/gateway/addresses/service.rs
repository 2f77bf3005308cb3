//! A Gateway's Service and its EndpointSlices, which route to the proxy on the receiving node. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{json::entries, meta, net::gateway::GROUP, well_known::SERVICE_NAME_LABEL};
use client::object;
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{Node, ObjectReference, Service, ServicePort},
        discovery::v1::{Endpoint, EndpointConditions, EndpointHints, EndpointSlice, ForNode},
    },
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use serde_json::{Value, json};
use shared::{
    gateway::owner_uid,
    port_grant::{self, Grant, Port},
    views::service::Protocol,
};

use super::{Exposure, MANAGER, pool_annotations};
use crate::{
    endpoints::{
        self,
        slices::{DesiredEndpoints, MANAGED_BY, SliceReconciler},
    },
    framework::plan::{ObjectRef, Subresource, Write},
    loadbalancer,
};

pub const NAME_PREFIX: &str = "gateway-";
/// The label that names a Service's Gateway.
const GATEWAY_NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
/// These list the keys that came from the Gateway, so that they can be removed while those of other writers stay.
const RECORD_ANNOTATIONS: [&str; 2] = [COPIED_LABELS_ANNOTATION, COPIED_ANNOTATIONS_ANNOTATION];
const COPIED_LABELS_ANNOTATION: &str = "minik8s.io/gateway-labels";
const COPIED_ANNOTATIONS_ANNOTATION: &str = "minik8s.io/gateway-annotations";
/// The maximum length of a label value.
const MAX_LABEL_LEN: usize = 63;

/// Returns whether a Service is that of a built-in Gateway. Those of other implementations have the same owner kind.
pub fn is_gateway_service(service: &Service) -> bool {
    owner_uid(service).is_some_and(|uid| {
        let name = object::name(service);
        // An imported Gateway has a new UID.
        name == service_name(uid) || name.starts_with(NAME_PREFIX) && loadbalancer::selector(service).is_none()
    })
}

/// Returns whether a Service records the ports of a Gateway at the node addresses.
pub fn has_listener_grant(service: &Service) -> bool {
    let mut conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    is_gateway_service(service)
        && conditions.any(|it| it.type_ == port_grant::CONDITION && port_grant::is_for_listeners(&it.message))
}

fn service_name(gateway_uid: &str) -> String {
    format!("{NAME_PREFIX}{}", gateway_uid.split('-').next().unwrap_or_default())
}

pub struct DesiredService<'a> {
    pub gateway: &'a Value,
    pub ports: BTreeSet<Port>,
    pub annotations: BTreeMap<&'a str, String>,
    pub exposure: Exposure,
}

impl DesiredService<'_> {
    pub fn create(&self) -> Value {
        let mut service = self.fields(&[]);
        let uid = meta::uid(self.gateway);
        meta::set_name(&mut service, &service_name(uid));
        meta::set_namespace(&mut service, meta::namespace(self.gateway));
        let owner = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "name": meta::name(self.gateway),
            "uid": uid, "controller": true, "blockOwnerDeletion": true});
        meta::set(&mut service, "ownerReferences", vec![owner]);
        // Each node routes to its own proxy, which preserves the client address.
        service["spec"]["internalTrafficPolicy"] = "Local".into();
        service["spec"]["ipFamilyPolicy"] = "PreferDualStack".into();
        service
    }

    pub fn update(&self, service: &Service) -> Option<Write> {
        let mut patch = self.fields(service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default());
        let copied = |record: &'static str| object::annotation(service, record).unwrap_or_default().split(',');
        let mut withdrawn = Vec::new();
        for key in copied(COPIED_LABELS_ANNOTATION).filter(|key| object::label(service, key).is_some()) {
            withdrawn.push(("labels", key));
        }
        let mut managed: Vec<&str> = pool_annotations().chain(RECORD_ANNOTATIONS).collect::<Vec<&'static str>>();
        managed.extend(copied(COPIED_ANNOTATIONS_ANNOTATION));
        for key in managed.into_iter().filter(|key| object::annotation(service, key).is_some()) {
            withdrawn.push(("annotations", key));
        }
        withdrawn.retain(|&(field, key)| patch["metadata"][field].get(key).is_none());
        let is_current = Exposure::of(service) == Some(self.exposure)
            && loadbalancer::ports(service).eq(self.ports.iter().copied())
            && entries(&patch["metadata"], "labels").all(|(key, value)| object::label(service, key) == Some(value))
            && entries(&patch["metadata"], "annotations")
                .all(|(key, value)| object::annotation(service, key) == Some(value))
            && withdrawn.is_empty();
        if is_current {
            return None;
        }
        for (field, key) in withdrawn {
            patch["metadata"][field][key] = Value::Null;
        }
        meta::set(&mut patch, "resourceVersion", service.metadata.resource_version.clone());
        Some(Write::merge(ObjectRef::of(service), Subresource::Main, patch))
    }

    /// Records the ports at the node addresses, so that the API server allocates none of them as a node port.
    pub fn update_grant(&self, service: &Service, now: Timestamp) -> Option<Write> {
        let grant = (self.exposure == Exposure::Shared).then(|| Condition {
            type_: port_grant::CONDITION.to_owned(),
            status: "True".to_owned(),
            reason: "Granted".to_owned(),
            message: port_grant::listeners_message(&self.ports),
            last_transition_time: Time(now),
            observed_generation: None,
        });
        let old = service.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
        let mut new = old.clone();
        // The load balancer controller writes the condition for a pool address or an external IP.
        if Grant::of(service).is_none() || has_listener_grant(service) {
            loadbalancer::set_condition(&mut new, port_grant::CONDITION, grant);
        }
        Write::status(service, &json!({"conditions": old}), &json!({"conditions": new}))
    }

    /// Returns the fields that follow the Gateway, keeping already allocated node ports.
    fn fields(&self, existing: &[ServicePort]) -> Value {
        let has_node_ports = self.exposure != Exposure::Shared;
        let port = |port: &Port| {
            let previous = existing.iter().find(|it| Port::new(it.protocol.as_deref(), it.port) == Some(*port));
            let node_port = previous.and_then(|previous| previous.node_port).filter(|_| has_node_ports);
            let prefix = if port.protocol == Protocol::Tcp { "port" } else { port.protocol.name() };
            json!({"name": format!("{prefix}-{}", port.number), "port": port.number,
                "protocol": port.protocol.name().to_uppercase(), "nodePort": node_port})
        };
        let mut labels: BTreeMap<&str, &str> = entries(&self.gateway["spec"]["infrastructure"], "labels").collect();
        let mut annotations = self.annotations.clone();
        annotations.retain(|key, _| !RECORD_ANNOTATIONS.contains(key));
        let records = [
            (COPIED_LABELS_ANNOTATION, Vec::from_iter(labels.keys().copied()).join(",")),
            (COPIED_ANNOTATIONS_ANNOTATION, Vec::from_iter(annotations.keys().copied()).join(",")),
        ];
        annotations.extend(records.into_iter().filter(|(_, keys)| !keys.is_empty()));
        if meta::name(self.gateway).len() <= MAX_LABEL_LEN {
            labels.insert(GATEWAY_NAME_LABEL, meta::name(self.gateway));
        }
        let policy = has_node_ports.then_some("Local");
        let ports: Vec<Value> = self.ports.iter().map(port).collect();
        json!({
            "metadata": {"labels": labels, "annotations": annotations},
            "spec": {"type": self.exposure.service_type(), "externalTrafficPolicy": policy, "ports": ports},
        })
    }
}

/// Reconciles the slices that point a Gateway's Service at the node proxies.
pub fn sync_node_slices(service: &Service, slices: &[Arc<EndpointSlice>], nodes: &[Arc<Node>]) -> Vec<Write> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    // A dedicated Gateway's endpoints use its node port; a shared one's use the listener port.
    let port = |served: &ServicePort| {
        let protocol = served.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
        (served.name.clone().unwrap_or_default(), served.node_port.or(Some(served.port)), protocol, None)
    };
    let mut ports: Vec<_> = ports.map(port).collect();
    ports.sort();
    let labels = [(SERVICE_NAME_LABEL, object::name(service)), (MANAGED_BY, MANAGER)];
    let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let owner = object::controller_reference(service);
    let mut writes = Vec::new();
    for family in endpoints::families(service) {
        let endpoint = |node: &Arc<Node>| {
            let ips = node.status.as_ref()?.addresses.iter().flatten().filter(|address| address.type_ == "InternalIP");
            let ip = ips.map(|address| &address.address).find(|ip| endpoints::family_of(ip) == family)?;
            let uid = node.metadata.uid.clone();
            let target = ObjectReference {
                kind: Some("Node".to_owned()),
                name: node.metadata.name.clone(),
                uid: uid.clone(),
                ..ObjectReference::default()
            };
            // No traffic policy applies to pods that call a pool address. The hint keeps them off failed nodes.
            let hints = (Exposure::of(service) == Some(Exposure::Pool)).then(|| EndpointHints {
                for_nodes: Some(vec![ForNode { name: object::name(&**node).to_owned() }]),
                for_zones: None,
            });
            let endpoint = Endpoint {
                hints,
                addresses: vec![ip.clone()],
                conditions: Some(EndpointConditions { ready: Some(true), ..EndpointConditions::default() }),
                node_name: node.metadata.name.clone(),
                target_ref: Some(target),
                ..Endpoint::default()
            };
            Some((uid.unwrap_or_default(), endpoint))
        };
        let desired = DesiredEndpoints::from([(ports.clone(), nodes.iter().filter_map(endpoint).collect())]);
        let existing = slices.iter().filter(|slice| slice.address_type == family.name()).collect();
        let reconciler = SliceReconciler { owner_meta: &service.metadata, owner: &owner, family, labels: &labels };
        writes.extend(reconciler.plan(desired, existing));
    }
    writes
}
