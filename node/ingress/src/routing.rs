//! Builds the route table from Ingress and Gateway API objects.

pub mod acme;
pub mod annotations;
pub mod canary;
pub mod filters;
pub mod gateway;
pub mod ingress;
pub mod last_known;
mod path_forms;
pub mod sticky_cookie;
pub mod table;
