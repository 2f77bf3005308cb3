//! Helpers for files, locks and crashes.

pub mod blocking;
pub mod crashes;
pub mod fs_tree;
pub mod keyed_mutex;
pub mod pod_object;
