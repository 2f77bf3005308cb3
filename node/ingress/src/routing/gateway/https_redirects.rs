//! Redirects the plain HTTP of a route to HTTPS, for the hosts whose certificate the ACME controller orders. Pure.

use std::sync::Arc;

use api::{
    meta,
    net::{
        gateway::{Protocol, hostnames_intersect},
        ingress_class::listen::{HTTP_PORT, HTTPS_PORT},
    },
};
use shared::ingress::acme::REQUEST_ANNOTATION;

use super::Attachment;
use crate::routing::table::{Route, RouteTable, Rule};

/// Takes the attachments of one route, before its own matches are added. A route that is attached only to the HTTP
/// listener adds no redirect.
pub fn add<'a, 'r>(
    table: &mut RouteTable,
    attachments: &[Attachment<'a>],
    routes: impl Fn(&Attachment<'a>) -> &'r Vec<Arc<Route>>,
) {
    let has_certificate = |it: &&Attachment<'_>| {
        (it.protocol, it.listener.port) == (Protocol::Https, HTTPS_PORT)
            && !it.listener.host.is_empty()
            && meta::annotation(it.listener.owner, REQUEST_ANNOTATION) == Some("true")
    };
    let plain = attachments.iter().filter(|it| (it.protocol, it.listener.port) == (Protocol::Http, HTTP_PORT));
    let plain = Vec::from_iter(plain);
    for secure in attachments.iter().filter(has_certificate) {
        let is_narrower = !secure.host.starts_with('*') && !secure.host.is_empty();
        let host = if is_narrower { secure.host } else { secure.listener.host };
        let is_twin = |it: &&&Attachment<'_>| {
            it.host == secure.host
                && meta::uid(it.listener.gateway) == meta::uid(secure.listener.gateway)
                && hostnames_intersect(host, it.listener.host)
        };
        for Attachment { listen_port, protocol, listener, .. } in plain.iter().filter(is_twin) {
            let namespace: Arc<str> = meta::namespace(listener.gateway).into();
            for route in routes(secure) {
                let rule = Rule { redirects_to_https: true, meter: route.rule.meter.clone(), ..Rule::default() };
                let redirect = Route { matcher: route.matcher.clone(), rule: Arc::new(rule) };
                table.listener(*listen_port, listener.host, listener.port, *protocol).add(
                    host,
                    &namespace,
                    redirect.into(),
                );
            }
        }
    }
}
