//! The `autoscaling` API group.

pub mod horizontal_pod_autoscaler;
