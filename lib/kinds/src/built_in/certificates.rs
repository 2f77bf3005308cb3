//! The `certificates.k8s.io` API group.

pub mod certificate_signing_request;
pub mod cluster_trust_bundle;
pub mod common;
pub mod pod_certificate_request;
