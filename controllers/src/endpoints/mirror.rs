//! EndpointSlice mirroring: copies the user-managed Endpoints of selectorless Services into slices, which nodes read.

use std::{collections::BTreeMap, sync::Arc};

use api::well_known::{LAST_APPLIED_ANNOTATION, LAST_CHANGE_ANNOTATION, SERVICE_NAME_LABEL, SKIP_MIRROR_LABEL};
use client::{DeleteOptions, object};
use k8s_openapi::{
    api::{
        core::v1::{EndpointAddress, Endpoints, Service},
        discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::{
    family_of,
    slices::{MANAGED_BY, deletes_last},
};
use crate::framework::plan::{ObjectRef, Plan, Write};

/// The `managed-by` label value of mirrored slices.
pub const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";

/// Marks Endpoints that are a leader election lock.
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that apply only to the Endpoints object.
const ANNOTATIONS_TO_SKIP: [&str; 2] = [LAST_APPLIED_ANNOTATION, LAST_CHANGE_ANNOTATION];

/// As in Kubernetes, addresses beyond this many per subset are dropped. It also limits the size of a slice.
const MAX_ENDPOINTS: usize = 1000;

pub struct Input<'a> {
    pub service: Option<&'a Service>,
    pub endpoints: Option<&'a Endpoints>,
    /// The Service's slices that this controller manages.
    pub slices: &'a [Arc<EndpointSlice>],
}

pub fn plan(input: &Input<'_>) -> Plan {
    let mirrored =
        input.service.filter(|service| is_selectorless(service)).and(input.endpoints).filter(|e| should_mirror(e));
    let mut desired = mirrored.map(groups).unwrap_or_default();
    let mut writes = Vec::new();
    for slice in input.slices {
        let key = (slice.address_type.clone(), slice.ports.clone().unwrap_or_default());
        let found = desired.iter().position(|group| (&group.family, &group.ports) == (&key.0, &key.1));
        match (found, mirrored) {
            (Some(index), Some(endpoints)) => {
                let new = desired.swap_remove(index).slice(endpoints);
                if (&new.endpoints, &new.metadata.labels, &new.metadata.annotations)
                    != (&slice.endpoints, &slice.metadata.labels, &slice.metadata.annotations)
                {
                    let metadata = ObjectMeta {
                        labels: new.metadata.labels,
                        annotations: new.metadata.annotations,
                        ..slice.metadata.clone()
                    };
                    writes.push(Write::replace(&EndpointSlice { metadata, ..new }));
                }
            }
            _ => writes.push(Write::delete(ObjectRef::of(&**slice), DeleteOptions::uid(object::uid(&**slice)))),
        }
    }
    if let Some(endpoints) = mirrored {
        writes.extend(desired.into_iter().map(|group| Write::create(&group.slice(endpoints))));
    }
    deletes_last(writes)
}

/// Returns whether the Service has no selector and is not being deleted.
pub fn is_selectorless(service: &Service) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_none_or(BTreeMap::is_empty) && !object::is_deleting(service)
}

fn should_mirror(endpoints: &Endpoints) -> bool {
    let is_leader_lock =
        endpoints.metadata.annotations.as_ref().is_some_and(|entries| entries.contains_key(LEADER_ANNOTATION));
    object::label(endpoints, SKIP_MIRROR_LABEL) != Some("true") && !is_leader_lock && !object::is_deleting(endpoints)
}

/// The contents of one slice: addresses with the same family and ports.
struct Group {
    family: String,
    ports: Vec<EndpointPort>,
    endpoints: Vec<Endpoint>,
}

fn groups(endpoints: &Endpoints) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for subset in endpoints.subsets.iter().flatten() {
        let ports: Vec<EndpointPort> = subset.ports.iter().flatten().map(port).collect();
        let ready = subset.addresses.iter().flatten().map(|address| (address, true));
        let unready = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
        for (address, ready) in ready.chain(unready).take(MAX_ENDPOINTS) {
            let family = family_of(&address.ip).name();
            let index = groups.iter().position(|group| group.family == family && group.ports == ports);
            let index = index.unwrap_or_else(|| {
                groups.push(Group { family: family.to_owned(), ports: ports.clone(), endpoints: Vec::new() });
                groups.len() - 1
            });
            let group = &mut groups[index];
            if group.endpoints.len() < MAX_ENDPOINTS {
                group.endpoints.push(endpoint(address, ready));
            }
        }
    }
    groups
}

fn port(port: &k8s_openapi::api::core::v1::EndpointPort) -> EndpointPort {
    EndpointPort {
        // Apply the API defaults, so that comparisons with stored slices match.
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.port),
        protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
        app_protocol: port.app_protocol.clone(),
    }
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![super::canonical(&address.ip)],
        conditions: Some(EndpointConditions { ready: Some(ready), ..EndpointConditions::default() }),
        hostname: address.hostname.clone().filter(|name| !name.is_empty()),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

impl Group {
    fn slice(self, source: &Endpoints) -> EndpointSlice {
        let mut labels = source.metadata.labels.clone().unwrap_or_default();
        labels.insert(SERVICE_NAME_LABEL.to_owned(), object::name(source).to_owned());
        labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
        let mut annotations = source.metadata.annotations.clone().unwrap_or_default();
        annotations.retain(|name, _| !ANNOTATIONS_TO_SKIP.contains(&name.as_str()));
        EndpointSlice {
            address_type: self.family,
            endpoints: Some(self.endpoints),
            metadata: ObjectMeta {
                generate_name: Some(format!("{}-", object::name(source))),
                namespace: source.metadata.namespace.clone(),
                labels: Some(labels),
                annotations: Some(annotations).filter(|entries| !entries.is_empty()),
                owner_references: Some(vec![object::controller_reference(source)]),
                ..ObjectMeta::default()
            },
            ports: Some(self.ports).filter(|ports| !ports.is_empty()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::framework::plan::Action;

    fn service(spec: Value) -> Service {
        serde_json::from_value(json!({"metadata": {"name": "web", "namespace": "n"}, "spec": spec})).expect("a service")
    }

    fn endpoints(metadata: Value) -> Endpoints {
        let mut merged = json!({"name": "web", "namespace": "n", "uid": "e"});
        for (name, value) in metadata.as_object().expect("fields") {
            merged[name] = value.clone();
        }
        let subsets = json!([
            {"addresses": [{"ip": "192.0.2.1", "hostname": "a"}, {"ip": "FD00:0::1"}], "notReadyAddresses": [{"ip": "192.0.2.2"}],
             "ports": [{"name": "http", "port": 5000}]},
            {"addresses": [{"ip": "192.0.2.3"}], "ports": [{"name": "http", "port": 5001, "protocol": "TCP"}]}]);
        serde_json::from_value(json!({"metadata": merged, "subsets": subsets})).expect("endpoints")
    }

    fn written_slices(plan: &Plan) -> Vec<Arc<EndpointSlice>> {
        let written_slices = plan.writes().map(|write| match &write.action {
            Action::Create { object, .. } | Action::Replace { object, .. } => object.clone(),
            other => panic!("expected a slice write: {other:?}"),
        });
        written_slices.map(|slice| Arc::new(serde_json::from_value(slice).expect("a slice"))).collect()
    }

    /// Family, port, and each address with whether it is ready.
    fn summarize(slices: &[Arc<EndpointSlice>]) -> Vec<String> {
        let show = |slice: &Arc<EndpointSlice>| {
            let ready = |e: &Endpoint| e.conditions.as_ref().and_then(|c| c.ready);
            let entries: Vec<String> =
                slice.endpoints.iter().flatten().map(|e| format!("{}={:?}", e.addresses[0], ready(e))).collect();
            let port = slice.ports.as_ref().and_then(|ports| ports[0].port);
            format!("{} {port:?} {}", slice.address_type, entries.join(" "))
        };
        slices.iter().map(show).collect()
    }

    #[test]
    fn mirrors_manual_endpoints() {
        let service = service(json!({"clusterIP": "10.96.0.7"}));
        let manual = endpoints(json!({"labels": {"x": "y"},
            "annotations": {"kubectl.kubernetes.io/last-applied-configuration": "{}", "note": "kept"}}));
        let run = |endpoints: Option<&Endpoints>, slices: &[Arc<EndpointSlice>]| {
            plan(&Input { service: Some(&service), endpoints, slices })
        };
        let slices = written_slices(&run(Some(&manual), &[]));
        let expected = [
            "IPv4 Some(5000) 192.0.2.1=Some(true) 192.0.2.2=Some(false)",
            "IPv6 Some(5000) fd00::1=Some(true)",
            "IPv4 Some(5001) 192.0.2.3=Some(true)",
        ];
        assert_eq!(summarize(&slices), expected);
        let meta = &slices[0].metadata;
        assert_eq!(meta.annotations, Some(BTreeMap::from([("note".to_owned(), "kept".to_owned())])));
        let labels = meta.labels.as_ref().expect("labels");
        assert_eq!(
            (labels["x"].as_str(), labels[SERVICE_NAME_LABEL].as_str(), labels[MANAGED_BY].as_str()),
            ("y", "web", MANAGER)
        );
        assert_eq!(meta.owner_references.as_ref().map(|owners| owners[0].kind.as_str()), Some("Endpoints"));
        assert_eq!(run(Some(&manual), &slices), Plan::nothing(), "a second reconcile writes nothing");

        // Changing one subset updates only its slice.
        let mut changed = manual.clone();
        changed.subsets.as_mut().expect("subsets")[1].addresses.as_mut().expect("addresses")[0].ip = "192.0.2.9".into();
        assert_eq!(summarize(&written_slices(&run(Some(&changed), &slices))), ["IPv4 Some(5001) 192.0.2.9=Some(true)"]);
        let deletes = run(None, &slices);
        assert_eq!(deletes.writes().filter(|w| matches!(w.action, Action::Delete { .. })).count(), 3);
    }

    #[test]
    fn skips_ineligible_endpoints() {
        let plain = service(json!({"clusterIP": "10.96.0.7"}));
        let selecting = service(json!({"selector": {"app": "web"}}));
        let manual = endpoints(json!({}));
        let skipped = endpoints(json!({"labels": {SKIP_MIRROR_LABEL: "true"}}));
        let lock = endpoints(json!({"annotations": {LEADER_ANNOTATION: "{}"}}));
        let before = written_slices(&plan(&Input { service: Some(&plain), endpoints: Some(&manual), slices: &[] }));
        for (service, endpoints) in
            [(None, &manual), (Some(&selecting), &manual), (Some(&plain), &skipped), (Some(&plain), &lock)]
        {
            assert_eq!(plan(&Input { service, endpoints: Some(endpoints), slices: &[] }), Plan::nothing());
            // Existing mirrored slices are deleted.
            let plan = plan(&Input { service, endpoints: Some(endpoints), slices: &before });
            let deletes = plan.writes().map(|write| matches!(write.action, Action::Delete { .. }));
            assert_eq!(deletes.collect::<Vec<_>>(), [true; 3]);
        }
    }
}
