//! Builds the route table from Ingress and Gateway API objects.

pub mod acme;
pub mod annotations;
pub mod builder;
pub mod canary;
pub mod edits;
pub mod filters;
pub mod gateway;
pub mod ingress;
pub mod inputs;
pub mod last_known;
pub mod path_forms;
pub mod patterns;
pub mod sticky_cookie;
pub mod table;
#[cfg(test)]
mod tenant_tests;

use std::sync::Arc;

use api::{meta, net::gateway::GatewayGraph};
use ingress_config::{Environment, hosts::HostOwners};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::Value;

use self::{gateway::GatewayServices, patterns::Patterns, table::RouteTable};

/// The objects that a table is built from.
pub struct Sources<'a> {
    pub ingresses: &'a [Arc<Ingress>],
    pub classes: &'a [Arc<IngressClass>],
    pub environment: &'a Environment,
    pub graph: GatewayGraph<'a>,
    pub gateway_services: &'a GatewayServices,
}

pub fn build(sources: &Sources<'_>, patterns: &mut Patterns) -> RouteTable {
    let owners = HostOwners::current(sources.ingresses, sources.classes, sources.graph);
    let table = compile(sources, owners, patterns);
    patterns.finish_table();
    table
}

/// Like [`build`], but the caller tells `patterns` what the table replaces.
fn compile(sources: &Sources<'_>, owners: HostOwners, patterns: &mut Patterns) -> RouteTable {
    let Sources { ingresses, classes, environment, graph, gateway_services } = *sources;
    let mut table = RouteTable { owners: Arc::new(owners), ..RouteTable::default() };
    acme::add(&mut table, ingresses, classes, Some(graph.objects));
    ingress::add(&mut table, ingresses, classes, environment, patterns);
    gateway::add(&mut table, graph, gateway_services, patterns);
    let key = |gateway: &Value| (meta::namespace(gateway).to_owned(), meta::uid(gateway).to_owned());
    for service in graph.gateways().into_iter().filter_map(|gateway| gateway_services.get(&key(gateway))) {
        table.gateway_ips.extend(service.cluster_ips.iter().chain(&service.pool_ips));
    }
    table.sorted()
}
