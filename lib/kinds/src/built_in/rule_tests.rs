//! Validation and defaulting rules that the recorded responses of the differential test may not cover.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use super::*;
use crate::kind::{Context, UpdateScope};

/// Returns the fields that a create is rejected for.
fn create_errors(kind: &Kind, mut object: Value) -> String {
    object["metadata"]["name"] = "a".into();
    object["metadata"]["namespace"] = if kind.namespaced() { "n" } else { "" }.into();
    kind.default(&mut object);
    kind.validate(&object).into_iter().map(|cause| cause.field).collect::<Vec<_>>().join(" ")
}

fn update_errors(kind: &Kind, new: &Value, old: &Value, scope: UpdateScope) -> String {
    kind.validate_update(new, old, scope).into_iter().map(|cause| cause.field).collect::<Vec<_>>().join(" ")
}

#[test]
fn endpoint_addresses_match_their_type() {
    for (address_type, valid, invalid) in
        [("IPv4", "239.0.0.1", "224.0.0.1"), ("IPv6", "fd00::1", "FD00:0::1"), ("FQDN", "a.b.", "a.")]
    {
        let slice = |address| json!({"addressType": address_type, "endpoints": [{"addresses": [address]}]});
        assert_eq!(create_errors(&endpoint_slice::kind(), slice(valid)), "");
        assert_eq!(create_errors(&endpoint_slice::kind(), slice(invalid)), "endpoints[0].addresses[0]");
    }
}

#[test]
fn secret_size_excludes_base64_padding() {
    let with_size = |size| json!({"data": {"a": BASE64_STANDARD.encode(vec![0; size])}});
    assert_eq!(create_errors(&secret::kind(), with_size(config_map::MAX_DATA_BYTES)), "");
    assert_eq!(create_errors(&secret::kind(), with_size(config_map::MAX_DATA_BYTES + 1)), "data");
}

#[test]
fn certificate_request_must_be_signed_by_its_key() {
    let pem = include_bytes!("../../../../e2e/differential/api/kubectl/request.pem");
    let mut der = certificates::common::read_pem(pem).unwrap().remove(0).contents;
    for expected in ["", "spec.request"] {
        let label = "CERTIFICATE REQUEST";
        let pem = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(&der));
        let spec = json!({"request": BASE64_STANDARD.encode(pem), "signerName": "a.b/c", "usages": ["any"]});
        assert_eq!(create_errors(&certificate_signing_request::kind(), json!({"spec": spec})), expected);
        *der.last_mut().unwrap() ^= 1;
    }
}

#[test]
fn service_loses_load_balancer_status_with_its_type() {
    let old = json!({"spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}});
    let mut new = json!({"spec": {"type": "ClusterIP"}, "status": old["status"]});
    let context = Context { now: 0, user: "", uid: "", groups: &[], extra: &[] };
    service::kind().strategy.prepare_update(&mut new, &old, UpdateScope::Main, &context);
    assert_eq!(new["status"], json!({"loadBalancer": {}}));
}

#[test]
fn invalid_status_is_rejected_unless_it_is_stored() {
    let address = json!({"type": "InternalIP", "address": "10.0.0.1"});
    for (kind, status, field) in [
        (service::kind(), json!({"loadBalancer": {"ingress": [{"ip": "x"}]}}), "status.loadBalancer.ingress"),
        (self::core::node::kind(), json!({"addresses": [address, address]}), "status.addresses[1]"),
        (namespace::kind(), json!({"phase": "Terminating"}), "status.Phase"),
    ] {
        let object = json!({"status": status});
        assert_eq!(update_errors(&kind, &object, &json!({}), UpdateScope::Status), field);
        assert_eq!(update_errors(&kind, &object, &object, UpdateScope::Status), "");
    }
}

#[test]
fn volume_affinity_may_only_replace_beta_labels() {
    let [beta, stable] = ["beta.kubernetes.io/os", "kubernetes.io/os"].map(|key| {
        let term = json!({"matchExpressions": [{"key": key, "operator": "Exists"}]});
        json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}})
    });
    assert_eq!(update_errors(&persistent_volume::kind(), &stable, &beta, UpdateScope::Main), "");
    assert_eq!(update_errors(&persistent_volume::kind(), &beta, &stable, UpdateScope::Main), "nodeAffinity");
}
