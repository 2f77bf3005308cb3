//! The `storage.k8s.io` API group.

pub(crate) mod csi_driver;
pub(crate) mod csi_node;
pub(crate) mod csi_storage_capacity;
pub mod storage_class;
pub(crate) mod volume_attachment;
pub mod volume_attributes_class;
