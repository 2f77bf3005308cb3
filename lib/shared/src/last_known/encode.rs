//! Writes cached objects as Kubernetes JSON, so that any release can read them, with only the fields that the network
//! uses. Resource versions and statuses that change often are left out, so most updates leave the file as it is. Pure.

use std::sync::Arc;

use api::{
    net::gateway::GROUP,
    well_known::{ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION, SERVICE_NAME_LABEL, SERVICE_PROXY_NAME_LABEL},
};
use client::object;
use k8s_openapi::api::{
    core::v1::{Namespace, Node},
    networking::v1::NetworkPolicy,
};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::{
    agent_ports::{PROGRAM_PORTS_ANNOTATION, WIREGUARD_ANNOTATION, WIREGUARD_KEY_ANNOTATION},
    annotations::{HOST_OWNER_CHANGES, INGRESS_HOST_PORTS, NODE_IP_KEY, VXLAN_MODE, VXLAN_PEERS},
    load_balancer::FROM_POOL_CONDITION,
    network_policy::MANAGED_BY,
    node_addresses, pod_network,
    port_grant::{self, REVIEWED_ANNOTATION},
    views::{
        endpoint_slice::{Endpoint, EndpointSlice, EndpointState, GATEWAY_MANAGER, HEADLESS, SELECTOR_MANAGER},
        service::{Protocol, Service, ServiceKind, TrafficPolicy},
    },
};

#[derive(Default, Serialize)]
pub struct State {
    #[serde(serialize_with = "list")]
    pub services: Vec<Arc<Service>>,
    #[serde(serialize_with = "list")]
    pub slices: Vec<Arc<EndpointSlice>>,
    #[serde(serialize_with = "list")]
    pub namespaces: Vec<Arc<Namespace>>,
    #[serde(serialize_with = "list")]
    pub nodes: Vec<Arc<Node>>,
    #[serde(serialize_with = "list")]
    pub policies: Vec<Arc<NetworkPolicy>>,
}

trait Encode {
    /// Absent fields are null.
    fn encode(&self) -> Value;
}

/// Encodes one object at a time, which bounds the memory.
fn list<K: Encode, S: Serializer>(objects: &[Arc<K>], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(objects.iter().map(|object| without_nulls(object.encode())))
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        Value::Object(fields) => {
            let present = fields.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(present.map(|(name, value)| (name, without_nulls(value))).collect())
        }
        other => other,
    }
}

impl Encode for Service {
    fn encode(&self) -> Value {
        let (kind, external_name) = match &self.kind {
            ServiceKind::ClusterIp | ServiceKind::Headless => ("ClusterIP", None),
            ServiceKind::NodePort => ("NodePort", None),
            ServiceKind::LoadBalancer => ("LoadBalancer", None),
            ServiceKind::ExternalName(name) => ("ExternalName", Some(name)),
        };
        let ports = self.ports.iter().map(|port| {
            let target = port.target_name.as_ref().map_or(json!(port.target), |name| json!(name));
            json!({"name": port.name, "protocol": protocol(port.protocol), "port": port.number,
                "targetPort": target, "nodePort": port.node_port,
                "appProtocol": port.is_h2c.then_some("kubernetes.io/h2c")})
        });
        let owner = self
            .gateway
            .as_ref()
            .map(|uid| json!([{"apiVersion": GROUP, "kind": "Gateway", "name": "", "uid": uid, "controller": true}]));
        let pool_ips: Vec<String> = self.pool_ips.iter().map(ToString::to_string).collect();
        let from_pool = (!pool_ips.is_empty()).then(|| condition(FROM_POOL_CONDITION, pool_ips.join(",")));
        let grant = self.grant.as_ref().map(|grant| condition(port_grant::CONDITION, grant.to_string()));
        let conditions = Some(Vec::from_iter(from_pool.into_iter().chain(grant))).filter(|all| !all.is_empty());
        // A pool IP that has no forwarding rule must stay out of `load_balancer_ips`, which `ipMode: Proxy` ensures.
        let unforwarded_ips = self.pool_ips.iter().filter(|ip| !self.load_balancer_ips.contains(ip));
        let unforwarded_ips = unforwarded_ips.map(|ip| json!({"ip": ip, "ipMode": "Proxy"}));
        let ingress: Vec<Value> =
            self.load_balancer_ips.iter().map(|ip| json!({"ip": ip})).chain(unforwarded_ips).collect();
        let policy = |traffic: TrafficPolicy| (traffic == TrafficPolicy::Local).then_some("Local");
        let affinity = self.affinity_seconds.map(|seconds| json!({"clientIP": {"timeoutSeconds": seconds}}));
        let metadata = json!({"namespace": self.identity.key.namespace, "name": self.identity.key.name, "ownerReferences": owner,
            "labels": {SERVICE_PROXY_NAME_LABEL: self.has_other_proxy.then_some("")},
            "annotations": self.ingress_annotations.as_ref().map(|annotations| annotations.values())});
        // The cache keeps neither invalid ranges nor the class. Any such value decodes to the same flag.
        let source_ranges = if self.admits_no_client { json!(["invalid"]) } else { json!(self.source_ranges) };
        let has_class = self.kind == ServiceKind::LoadBalancer && !self.has_built_in_load_balancer;
        let spec = json!({
            "type": kind,
            "externalName": external_name,
            "clusterIP": (self.kind == ServiceKind::Headless).then_some("None"),
            "clusterIPs": self.cluster_ips,
            "externalIPs": self.external_ips,
            "ports": ports.collect::<Value>(),
            "loadBalancerSourceRanges": source_ranges,
            "loadBalancerClass": has_class.then_some("other"),
            "internalTrafficPolicy": policy(self.internal_traffic),
            "externalTrafficPolicy": policy(self.external_traffic),
            "healthCheckNodePort": self.health_check_node_port,
            "sessionAffinity": self.affinity_seconds.map(|_| "ClientIP"),
            "sessionAffinityConfig": affinity,
            "trafficDistribution": self.has_traffic_distribution.then_some("PreferClose"),
            "publishNotReadyAddresses": self.publishes_not_ready_addresses.then_some(true),
        });
        json!({"metadata": metadata, "spec": spec, "status": {"loadBalancer": {"ingress": ingress}, "conditions": conditions}})
    }
}

impl Encode for EndpointSlice {
    fn encode(&self) -> Value {
        let manager = self.is_of_gateway.then_some(GATEWAY_MANAGER).or(self.is_of_selector.then_some(SELECTOR_MANAGER));
        let labels = json!({SERVICE_NAME_LABEL: self.service().map(|key| key.name),
            HEADLESS: self.is_headless.then_some(""), MANAGED_BY: manager});
        let ports = self
            .ports
            .iter()
            .map(|port| json!({"name": port.name, "protocol": protocol(port.protocol), "port": port.number}));
        json!({
            "metadata": {"namespace": self.identity.key.namespace, "name": self.identity.key.name, "labels": labels},
            "addressType": self.family.map_or("FQDN", |family| family.name()),
            "ports": ports.collect::<Value>(),
            "endpoints": self.endpoints.iter().map(Encode::encode).collect::<Value>(),
        })
    }
}

impl Encode for Endpoint {
    fn encode(&self) -> Value {
        let conditions = match self.state {
            EndpointState::Ready => Value::Null,
            EndpointState::Terminating => json!({"ready": false, "serving": true, "terminating": true}),
            EndpointState::NotReady => json!({"ready": false}),
        };
        let [nodes, zones] =
            self.hints().map(|names| names.iter().map(|name| json!({"name": name})).collect::<Vec<_>>());
        let hints = (nodes.len() + zones.len() > 0).then(|| json!({"forNodes": nodes, "forZones": zones}));
        json!({"addresses": self.ips().collect::<Vec<_>>(), "conditions": conditions, "nodeName": self.node(),
            "hostname": self.hostname(), "hints": hints})
    }
}

impl Encode for Namespace {
    fn encode(&self) -> Value {
        // Without the first, an agent serves `externalIPs` that have no grant.
        let names =
            [REVIEWED_ANNOTATION, ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION, api::components::ANNOTATION, HOST_OWNER_CHANGES];
        let annotations: Value =
            names.into_iter().filter_map(|name| Some((name, object::annotation(self, name)?))).collect();
        json!({"metadata": {"name": self.metadata.name, "labels": self.metadata.labels, "annotations": annotations}})
    }
}

impl Encode for Node {
    fn encode(&self) -> Value {
        let spec = self.spec.as_ref().map(|spec| json!({"podCIDR": spec.pod_cidr, "podCIDRs": spec.pod_cidrs}));
        let status = self.status.as_ref().map(|status| {
            let features = pod_network::published_key(self).map(|_| [pod_network::WIREGUARD_FEATURE]);
            json!({"addresses": status.addresses, "declaredFeatures": features})
        });
        let annotations = [
            node_addresses::ANNOTATION,
            WIREGUARD_ANNOTATION,
            WIREGUARD_KEY_ANNOTATION,
            NODE_IP_KEY,
            VXLAN_MODE,
            VXLAN_PEERS,
            INGRESS_HOST_PORTS,
            PROGRAM_PORTS_ANNOTATION,
        ];
        let annotations: Value = annotations.into_iter().map(|name| (name, object::annotation(self, name))).collect();
        // The age decides between two nodes with the same address.
        let metadata = json!({"name": self.metadata.name, "labels": self.metadata.labels, "annotations": annotations,
            "creationTimestamp": self.metadata.creation_timestamp});
        json!({"metadata": metadata, "spec": spec, "status": status})
    }
}

/// Encodes a policy without its rules. A saved policy is never enforced: it only tells which pods a policy selects, and
/// those must wait for an API server.
impl Encode for NetworkPolicy {
    fn encode(&self) -> Value {
        let spec =
            self.spec.as_ref().map(|spec| json!({"podSelector": spec.pod_selector, "policyTypes": spec.policy_types}));
        json!({"metadata": {"namespace": self.metadata.namespace, "name": self.metadata.name}, "spec": spec})
    }
}

/// Encodes a condition of which the network uses only the message.
fn condition(type_: &str, message: String) -> Value {
    json!({"type": type_, "status": "True", "reason": "Saved", "message": message, "lastTransitionTime": "1970-01-01T00:00:00Z"})
}

fn protocol(protocol: Protocol) -> String {
    protocol.name().to_uppercase()
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use serde::de::DeserializeOwned;
    use serde_json::from_value;

    use super::*;

    fn assert_round_trip<K: Encode + DeserializeOwned + PartialEq + Debug>(object: Value) {
        let object: K = from_value(object).unwrap();
        assert_eq!(from_value::<K>(without_nulls(object.encode())).unwrap(), object);
    }

    #[test]
    fn node_keeps_its_age_and_the_ports_that_the_ingress_needs() {
        let annotations = json!({INGRESS_HOST_PORTS: "80",
            PROGRAM_PORTS_ANNOTATION: "22"});
        let metadata = json!({"name": "a", "creationTimestamp": "2026-01-01T00:00:00Z", "annotations": annotations});
        assert_round_trip::<Node>(json!({"metadata": metadata}));
    }

    #[test]
    fn namespace_keeps_the_journal_of_host_owners() {
        assert_round_trip::<Namespace>(json!({"metadata": {"name": "n", "annotations": {HOST_OWNER_CHANGES: "[]"}}}));
    }

    #[test]
    fn services_survive_encoding() {
        let owner = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "name": "g", "uid": "u", "controller": true});
        let metadata = json!({"namespace": "n", "name": "web", "labels": {SERVICE_PROXY_NAME_LABEL: "x"},
            "ownerReferences": [owner],
            "annotations": {"konghq.com/plugins": "key-auth", crate::views::service::SCHEME_ANNOTATION: "h2c"}});
        let condition = json!({"type": FROM_POOL_CONDITION, "status": "True", "reason": "A", "message": "192.0.2.7",
            "lastTransitionTime": "2020-01-01T00:00:00Z"});
        let conditions = [condition, super::condition(port_grant::CONDITION, "TCP/80 at nodes,192.0.2.1".to_owned())];
        let status =
            json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}, {"ip": "192.0.2.8"}]}, "conditions": conditions});
        let ports = json!([{"name": "a", "port": 80, "nodePort": 30080, "appProtocol": "kubernetes.io/h2c"},
            {"name": "b", "port": 53, "protocol": "UDP"}]);
        for spec in [
            json!({"clusterIP": "None", "publishNotReadyAddresses": true}),
            json!({"type": "ExternalName", "externalName": "a.org"}),
            json!({"type": "NodePort", "clusterIPs": ["fd00::1", "10.96.0.2"], "ports": ports, "externalIPs": ["192.0.2.1"],
                "sessionAffinity": "ClientIP", "trafficDistribution": "PreferSameNode", "internalTrafficPolicy": "Local"}),
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30001,
                "loadBalancerSourceRanges": ["10.0.0.0/8"]}),
            json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["invalid"]}),
            json!({"type": "LoadBalancer", "loadBalancerClass": "example.com/lb"}),
        ] {
            assert_round_trip::<Service>(json!({"metadata": metadata, "spec": spec, "status": status}));
        }
    }

    #[test]
    fn endpoint_slices_survive_encoding() {
        let endpoints = json!([
            {"addresses": ["fd00::1", "fd00::2"], "hostname": "h", "nodeName": "a",
                "hints": {"forZones": [{"name": "z"}], "forNodes": [{"name": "a"}]}},
            {"addresses": ["fd00::3"], "conditions": {"ready": false}},
            {"addresses": ["fd00::4"], "conditions": {"ready": false, "serving": true, "terminating": true}},
        ]);
        let metadata = json!({"namespace": "n", "name": "web-1",
            "labels": {SERVICE_NAME_LABEL: "web", HEADLESS: "", MANAGED_BY: GATEWAY_MANAGER}});
        assert_round_trip::<EndpointSlice>(json!({"metadata": metadata, "addressType": "IPv6", "endpoints": endpoints,
            "ports": [{"name": "a", "port": 80, "protocol": "SCTP"}, {}]}));
    }
}
