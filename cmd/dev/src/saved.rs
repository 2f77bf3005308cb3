//! Saved clusters: `minik8s dev save` and `minik8s dev --from`. `docs/develop/save-and-clone.md` has the file format.
//!
//! - `create`, `restore`: the two commands
//! - `archive`: the members of the file; `manifest`: what it contains
//! - `objects`, `volumes`, `images`: the three parts of a cluster
//! - `scrub`: what a file must not hold; `reset`: what no longer holds in a clone
//!
//! Invariant: a file has no key or token that its cluster has generated for itself. Every later release reads it.

mod archive;
mod create;
mod images;
mod manifest;
mod objects;
mod reset;
mod restore;
mod scrub;
#[cfg(test)]
mod tests;
mod volumes;

pub use self::{
    create::save,
    restore::{Source, Target},
};
