//! An operator's accidents, none of which may lose data.

mod backups;
mod identity;
mod peers;
mod restore;
mod two_clusters;
mod volumes;
