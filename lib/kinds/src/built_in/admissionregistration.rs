//! The `admissionregistration.k8s.io` API group.

pub mod admission_policy;
pub mod admission_policy_binding;
pub mod common;
pub mod webhook_configuration;
