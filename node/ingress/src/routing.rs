//! Builds the route table from Ingress and Gateway API objects.

pub mod acme;
pub mod annotations;
pub mod canary;
pub mod filters;
pub mod gateway;
pub mod ingress;
pub mod last_known;
mod path_forms;
pub mod patterns;
pub mod sticky_cookie;
pub mod table;
#[cfg(test)]
mod tenant_tests;

use std::sync::Arc;

use api::net::gateway::GatewayGraph;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use shared::ingress::hosts::{HostOwners, claims};

use self::{gateway::GatewayServices, patterns::Patterns, table::RouteTable};

/// The objects that a table is built from.
pub struct Sources<'a> {
    pub ingresses: &'a [Arc<Ingress>],
    pub classes: &'a [Arc<IngressClass>],
    pub graph: GatewayGraph<'a>,
    pub gateway_services: &'a GatewayServices,
}

pub fn build(sources: &Sources<'_>, patterns: &mut Patterns) -> RouteTable {
    let Sources { ingresses, classes, graph, gateway_services } = *sources;
    let owners = HostOwners::decide(classes, &claims(ingresses, classes, graph));
    let mut table = RouteTable { owners: Arc::new(owners), ..RouteTable::default() };
    ingress::add(&mut table, ingresses, classes, patterns);
    gateway::add(&mut table, graph, gateway_services, patterns);
    acme::add(&mut table, ingresses, classes, Some(graph.objects));
    patterns.finish_table();
    table.sorted()
}
