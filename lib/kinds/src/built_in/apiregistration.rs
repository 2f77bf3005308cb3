//! The `apiregistration.k8s.io` API group.

pub mod api_service;
