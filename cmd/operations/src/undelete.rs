//! Lists, restores and purges what the trash keeps: deleted objects on the servers, and their volumes on the nodes.
//!
//! - `client`, `existing`: the requests; `contents`: what the trash has, and which objects were deleted together
//! - `bulk`: the objects that are never in memory together; `objects`: creates them with the others
//! - `helm`: Helm's records of a release; `target`: what the user has named; `reports`: which volumes to believe
//! - `bursts`: what a user deleted without a pause; `choice`: which deletion the user means
//! - [`list`], [`restore`], [`purge`]: the operations
//! - `settle`: waits for deletions in progress; `claims`: what workloads need; `volumes`: their data
//!
//! Invariant: a restore removes no object from the trash, so that repeating it finds the same deletion.

mod bulk;
mod bursts;
mod choice;
mod claims;
pub(crate) mod client;
mod contents;
mod existing;
mod helm;
pub mod list;
mod objects;
pub mod purge;
mod reports;
pub mod restore;
mod settle;
mod target;
#[cfg(test)]
mod tests;
mod volumes;

pub use self::target::Name;
