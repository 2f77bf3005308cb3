//! The `storagemigration.k8s.io` API group.

pub mod storage_version_migration;
