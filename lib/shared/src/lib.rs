//! Per-kind logic that the controllers, the scheduler and the node share.
//!
//! - [`views`]: compact Pods, Services and EndpointSlices for informer caches
//! - [`ingress`], [`gateway`]: Ingress selection and annotations; the watch on Gateway API objects
//! - [`load_balancer`], [`network_policy`]: LoadBalancer Services and NetworkPolicy peers
//! - [`storage`], [`resource_claim`], [`resources`]: volumes and claims, DRA, and pod requests and node capacity
//! - [`backup_status`]: the state of backup schedules

pub mod backup_status;
pub mod gateway;
pub mod ingress;
pub mod load_balancer;
pub mod network_policy;
pub mod resource_claim;
pub mod resources;
pub mod storage;
pub mod views;
