//! The `policy` API group.

pub mod pod_disruption_budget;
