//! QoS classes. Pure.

use serde::{Deserialize, Serialize};

/// The pod's quality of service class; it decides the parent cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Default)]
pub enum Qos {
    Guaranteed,
    Burstable,
    #[default]
    BestEffort,
}

impl Qos {
    /// The class's cgroup below the node's. Empty for Guaranteed, whose pods are directly below the node's cgroup.
    pub fn cgroup(self) -> &'static str {
        match self {
            Qos::Guaranteed => "",
            Qos::Burstable => "burstable",
            Qos::BestEffort => "besteffort",
        }
    }
}
