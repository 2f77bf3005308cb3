//! Redirects the plain HTTP of a route to HTTPS, for the hosts whose certificate the ACME controller orders. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    meta,
    net::{
        gateway::{Protocol, hostnames_intersect},
        ingress_class::listen::{HTTP_PORT, HTTPS_PORT},
    },
};
use ingress_config::acme::REQUEST_ANNOTATION;

use super::Attachment;
use crate::routing::table::{ListenerHost, Route, RouteMatch, RouteTable, Rule, host_key};

/// Takes the attachments of one route, before its own matches are added. Each redirect ranks just before the
/// match that it replaces, so it takes no request from another route, such as one that has only the HTTP listener.
pub fn add<'a, 'r>(
    table: &mut RouteTable,
    listener_keys: &BTreeMap<u16, Arc<BTreeSet<String>>>,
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
        let Some(port_keys) = listener_keys.get(&secure.listen_port).cloned() else { continue };
        let certified = Arc::new(ListenerHost { key: host_key(secure.listener.host), port_keys });
        let is_twin = |it: &&&Attachment<'_>| {
            it.host == secure.host
                && meta::uid(it.listener.gateway) == meta::uid(secure.listener.gateway)
                && hostnames_intersect(secure.listener.host, it.listener.host)
        };
        for Attachment { listen_port, protocol, listener, host, .. } in plain.iter().filter(is_twin) {
            let namespace: Arc<str> = meta::namespace(listener.gateway).into();
            for route in routes(secure) {
                let meter = route.rule.meter.clone();
                let rule = Rule { redirects_to_https: true, is_of_route: true, meter, ..Rule::default() };
                let matcher = RouteMatch { only_for_host: Some(Arc::clone(&certified)), ..route.matcher.clone() };
                let redirect = Route { matcher, rule: Arc::new(rule) };
                table.listener(*listen_port, listener.host, listener.port, *protocol).add(
                    host,
                    &namespace,
                    redirect.into(),
                );
            }
        }
    }
}
