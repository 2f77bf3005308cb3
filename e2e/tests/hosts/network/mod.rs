//! Packets between pods, nodes and strangers.

mod ingresses;
mod links;
mod place;
mod policies;
mod verdicts;
