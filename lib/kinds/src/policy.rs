//! The rules of admission plugins, such as LimitRanger, ResourceQuota and PodSecurity.

pub mod helm_chart;
pub mod limit_range;
pub mod pod_security;
pub mod quota;
pub mod tolerations;
