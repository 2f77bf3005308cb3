//! The `networking.k8s.io` API group.

pub(crate) mod ingress;
pub mod ingress_class;
pub(crate) mod ip_address;
pub(crate) mod network_policy;
pub(crate) mod service_cidr;
