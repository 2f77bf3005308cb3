//! Disks that hang, fail or are replaced.

mod data_directory;
mod faults;
pub mod share;
mod slow;
pub mod small_disk;
