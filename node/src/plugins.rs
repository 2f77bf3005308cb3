//! Kubelet plugins over gRPC: CSI drivers, device plugins and DRA drivers.

pub mod csi;
pub mod devices;
pub mod grpc;
pub mod messages;
pub mod pod_resources;
pub mod watcher;
