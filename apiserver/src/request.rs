//! Parses a request into its route, user, options, media types and body.

pub mod body;
pub mod info;
pub mod negotiation;
pub mod options;
pub mod query;
pub mod user;
