//! Parses a request into its route, user, options, media types and body.

pub(crate) mod body;
pub mod certificates;
pub(crate) mod info;
pub(crate) mod negotiation;
pub(crate) mod options;
pub mod paths;
pub(crate) mod query;
pub(crate) mod user;
