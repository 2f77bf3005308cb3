//! Compact forms of Pods, Services and EndpointSlices, for caches that hold many.

pub mod endpoint_slice;
pub(crate) mod intern;
pub mod pod;
pub mod service;
