//! The rules of LimitRange, ResourceQuota and Pod Security admission.

pub mod limit_range;
pub mod pod_security;
pub mod quota;
