//! What Ingresses, Gateways and their routes refer to.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use api::{cluster_api::observations::IngressFailure, net::ingress_class};
use ingress_config::{
    Annotations, Environment, Middlewares,
    hosts::{HostOwners, holds_record},
};
use k8s_openapi::api::core::v1::Namespace;

use super::{Index, RECENT_SECONDS};
use crate::{
    Cluster,
    cluster::GATEWAY_API,
    graph::Id,
    views::{
        Port, Reference, View,
        network::{Class, Ingress, Service, ServicePort},
    },
};

/// A Service port that an Ingress or a route sends requests to.
pub struct RouteBackend<'a> {
    pub route: Id<'a>,
    pub service: Id<'a>,
    pub port: Port,
}

impl RouteBackend<'_> {
    /// Its path in the Ingress, or that of the route's rules.
    pub fn field(&self, index: &Index<'_>) -> String {
        let Some(ingress) = self.ingress(index) else { return "spec.rules".to_owned() };
        let path = ingress.spec.paths().find(|it| it.backend == Some((self.service.name, self.port.clone())));
        path.map_or_else(|| "spec.defaultBackend".to_owned(), |path| path.field("backend.service"))
    }

    pub fn ingress<'i>(&self, index: &Index<'i>) -> Option<&'i Ingress> {
        index.cluster.ingresses.get(self.route.namespace, self.route.name).filter(|_| self.route.kind == "Ingress")
    }

    /// Returns the port that gets the requests. As in ingress-nginx, an Ingress may name a target port's number.
    pub fn service_port<'s>(&self, service: &'s Service) -> Option<&'s ServicePort> {
        if self.route.kind == "UDPRoute" {
            return service
                .spec
                .ports
                .iter()
                .find(|port| port.protocol == "UDP" && self.port == Port::Number(port.port));
        }
        let may_be_target = self.route.kind == "Ingress" && matches!(self.port, Port::Number(_));
        let by_target = || service.spec.ports.iter().find(|port| may_be_target && port.target() == self.port);
        service.port(&self.port).or_else(by_target)
    }

    /// The recent failures of the built-in ingress, unless the route or the Service has been edited since.
    pub fn failures<'i>(&self, index: &Index<'i>) -> Vec<&'i IngressFailure> {
        let is_edited_after = |time: i64| {
            index.cluster.history.iter().rev().take_while(|entry| entry.time > time).any(|entry| {
                let is_object = |id: Id<'_>| {
                    id.kind == entry.object.kind
                        && id.namespace == entry.object.namespace
                        && id.name == entry.object.name
                };
                entry.event.is_none() && (is_object(self.route) || is_object(self.service))
            })
        };
        let all = index.cluster.observations.ingress_failures.iter();
        all.filter(|it| it.name == self.route.name && it.namespace == self.route.namespace)
            .filter(|it| it.kind == self.route.kind && it.service == self.service.name)
            .filter(|it| index.cluster.now - it.seen.last < RECENT_SECONDS && !is_edited_after(it.seen.last))
            .collect()
    }

    /// Whether requests come from the built-in ingress. For a route, that is certain only if no other class exists.
    pub fn is_built_in(&self, index: &Index<'_>) -> bool {
        match self.route.kind {
            "Ingress" => {
                index.cluster.ingresses.get(self.route.namespace, self.route.name).is_some_and(|it| index.serves(it))
            }
            _ => {
                index.cluster.gateway_classes.iter().all(|class| class.spec.controller == api::net::gateway::CONTROLLER)
            }
        }
    }
}

pub fn backends(cluster: &Cluster) -> BTreeMap<(&str, &str), Vec<RouteBackend<'_>>> {
    let of_ingresses = cluster.ingresses.live().flat_map(|ingress| {
        let service = |name| Id::core("Service", ingress.namespace(), name);
        ingress.spec.backends().map(move |(name, port)| RouteBackend {
            route: ingress.id(),
            service: service(name),
            port,
        })
    });
    let of_routes = cluster.routes().flat_map(|route| {
        route.spec.rules.iter().flat_map(|rule| &rule.backend_refs).filter(|it| it.weight != Some(0)).filter_map(
            |backend| {
                let service = resolve(route.id(), backend, "v1", "Service")?;
                Some(RouteBackend { route: route.id(), service, port: Port::Number(backend.port?) })
            },
        )
    });
    let mut by_service = BTreeMap::<_, Vec<_>>::new();
    for backend in of_ingresses.chain(of_routes) {
        by_service.entry((backend.service.namespace, backend.service.name)).or_default().push(backend);
    }
    for backends in by_service.values_mut() {
        backends.sort_by_key(|it| it.route.namespace != it.service.namespace);
    }
    by_service
}

impl<'a> Index<'a> {
    /// Those of its own namespace. Another one may name it without a ReferenceGrant.
    pub fn routes_to(&self, service: &'a Service) -> &[RouteBackend<'a>] {
        let all = self.route_backends.get(&(service.namespace(), service.name())).map_or(&[][..], Vec::as_slice);
        &all[..all.partition_point(|it| it.route.namespace == service.namespace())]
    }

    /// Pairs Ingresses, Gateways and ListenerSets with their TLS Secrets.
    pub fn tls_references(&self) -> impl Iterator<Item = (Id<'a>, Id<'a>)> {
        let of_ingresses = self.cluster.ingresses.live().flat_map(|ingress| {
            let entries = ingress.spec.tls.iter().filter(|tls| !tls.secret_name.is_empty());
            entries.map(|tls| (ingress.id(), Id::core("Secret", ingress.namespace(), &tls.secret_name)))
        });
        let of_gateways = self.cluster.gateways.live().chain(self.cluster.listener_sets.live()).flat_map(|gateway| {
            gateway.spec.listeners.iter().map(|listener| (gateway.id(), &listener.tls.certificate_refs))
        });
        of_ingresses.chain(of_gateways.flat_map(|(user, secrets)| {
            secrets.iter().filter_map(move |secret| Some((user, resolve(user, secret, "v1", "Secret")?)))
        }))
    }

    /// The Services of webhooks and aggregated APIs.
    pub fn api_server_backends(&self) -> HashSet<Id<'a>> {
        let webhooks =
            self.cluster.webhook_configurations().flat_map(|it| &it.webhooks).map(|hook| &hook.client_config);
        webhooks.chain(self.cluster.api_services.iter().map(|it| &it.spec)).filter_map(|it| it.service_id()).collect()
    }

    /// Pairs routes with their Gateways.
    pub fn parent_gateways(&self) -> impl Iterator<Item = (Id<'a>, Id<'a>)> {
        self.cluster.routes().flat_map(|route| {
            let parents = route.spec.parent_refs.iter();
            parents.filter_map(|parent| Some((route.id(), resolve(route.id(), parent, GATEWAY_API, "Gateway")?)))
        })
    }

    /// Whether an Ingress has a class of the built-in controller.
    pub fn has_built_in_class(&self, ingress: &Ingress) -> bool {
        ingress_class::is_built_in_class(ingress.class(), None, |name| {
            self.cluster
                .ingress_classes
                .get("", name)
                .is_some_and(|class| class.spec.controller == ingress_class::CONTROLLER)
        })
    }

    /// The IngressClass whose annotations have the built-in controller's settings and records.
    pub fn built_in_ingress_class(&self) -> Option<&'a Class> {
        self.cluster.ingress_classes.get("", &ingress_config::acme::class_name())
    }

    pub fn settings(&self, ingress: &Ingress) -> Annotations {
        Annotations::in_environment(&ingress.with_paths(), self.ingress_environment())
    }

    pub fn ingress_environment(&self) -> &Environment {
        self.ingress_environment.get_or_init(|| {
            let all = self.cluster.old_middlewares.iter().chain(self.cluster.middlewares.iter());
            let middlewares = Middlewares::new(all.map(|it| (it.namespace(), it.name(), &it.spec)));
            let classes = self.cluster.ingress_classes.iter().map(|class| class.to_ingress_class().into());
            Environment::new(&Vec::from_iter(classes), middlewares.into())
        })
    }

    /// The recorded owners of hosts. Without a readable record, all hosts count as shared.
    pub fn host_owners(&self) -> HostOwners {
        let classes = Vec::from_iter(self.cluster.ingress_classes.iter().map(|it| Arc::new(it.to_ingress_class())));
        let ingresses = Vec::from_iter(self.cluster.ingresses.live().map(|it| Arc::new(it.with_paths())));
        let mut holders = Vec::new();
        for namespace in self.cluster.namespaces.iter().filter(|namespace| holds_record(namespace.name())) {
            let mut holder = Namespace::default();
            holder.metadata.name = Some(namespace.name().to_owned());
            holder.metadata.annotations = Some(namespace.metadata.annotations.clone());
            holders.push(Arc::new(holder));
        }
        HostOwners::stored(&classes, &holders).with_ingresses(&ingresses, &classes)
    }

    pub fn is_ingress_disabled(&self) -> bool {
        let mut annotations = self.cluster.ingress_classes.iter().map(|class| &class.metadata.annotations);
        annotations.any(|all| all.get(ingress_config::DISABLED_ANNOTATION).is_some_and(|value| value == "true"))
    }

    /// Whether the built-in controller serves an Ingress.
    pub fn serves(&self, ingress: &Ingress) -> bool {
        self.has_built_in_class(ingress) && !self.is_ingress_disabled()
    }
}

/// Returns `None` for a reference to another kind.
fn resolve<'a>(from: Id<'a>, to: &'a Reference, api_version: &'a str, kind: &'a str) -> Option<Id<'a>> {
    let namespace = to.namespace.as_deref().unwrap_or(from.namespace);
    (!to.name.is_empty() && (to.kind.is_empty() || to.kind == kind)).then_some(Id {
        api_version,
        kind,
        namespace,
        name: &to.name,
    })
}
