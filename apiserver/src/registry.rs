//! The stages of a write that are not admission: decoding, field management, allocation and deletion.

pub mod allocations;
pub mod change;
pub mod conflict_queue;
pub mod conversion;
pub mod decode;
pub mod delete;
pub mod delete_corrupt;
pub mod eviction;
pub mod field_manager;
pub mod field_manager_versions;
pub mod node_port_range;
pub mod prepare;
pub mod ratchet;
pub mod retry;
pub mod service_allocator;
pub mod token_secret;
pub mod write_priority;
