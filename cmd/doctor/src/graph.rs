//! Which object affects which: a pod affects its owner and its Services, a Service its routes, and so on.

use std::collections::{HashMap, HashSet};

use crate::{Ref, index::Index, views::View};

/// Identifies an object. The namespace of a cluster-scoped one is empty.
#[derive(Clone, Copy, Debug)]
pub struct Id<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

impl<'a> Id<'a> {
    pub fn core(kind: &'a str, namespace: &'a str, name: &'a str) -> Id<'a> {
        Id { api_version: "v1", kind, namespace, name }
    }

    /// A server is not an API object, so it has no API version.
    pub fn server(name: &'a str) -> Id<'a> {
        Id { api_version: "", kind: "Server", namespace: "", name }
    }

    pub fn of(Ref { api_version, kind, namespace, name }: &'a Ref) -> Id<'a> {
        Id { api_version, kind, namespace: namespace.as_deref().unwrap_or_default(), name }
    }

    pub fn to_ref(self) -> Ref {
        Ref {
            api_version: self.api_version.to_owned(),
            kind: self.kind.to_owned(),
            namespace: (!self.namespace.is_empty()).then(|| self.namespace.to_owned()),
            name: self.name.to_owned(),
        }
    }

    /// References to one object may use different versions of its group.
    pub fn group(self) -> &'a str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }
}

impl PartialEq for Id<'_> {
    fn eq(&self, other: &Self) -> bool {
        (self.name, self.namespace, self.kind, self.group()) == (other.name, other.namespace, other.kind, other.group())
    }
}

impl Eq for Id<'_> {}

impl std::hash::Hash for Id<'_> {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.namespace, self.name).hash(state);
    }
}

#[derive(Default)]
pub struct Graph<'a> {
    edges: HashMap<Id<'a>, Vec<Id<'a>>>,
}

impl<'a> Graph<'a> {
    pub fn new(index: &Index<'a>) -> Graph<'a> {
        let mut graph = Graph::default();
        for object in index.cluster.objects() {
            if let Some(owner) = object.controller() {
                graph.link(object.id(), owner);
            }
        }
        for service in index.cluster.services.iter() {
            for group in index.backends(service) {
                graph.link(group.id, service.id());
            }
        }
        for backend in index.route_backends.values().flatten() {
            graph.link(backend.service, backend.route);
        }
        for (user, dependency) in index.tls_references().chain(index.parent_gateways()) {
            graph.link(dependency, user);
        }
        for autoscaler in index.cluster.autoscalers.iter() {
            graph.link(autoscaler.target(), autoscaler.id());
        }
        graph
    }

    pub fn link(&mut self, cause: Id<'a>, effect: Id<'a>) {
        self.edges.entry(cause).or_default().push(effect);
    }

    /// Adds `pending` and all that it leads to to `reached`, without going past what is there already.
    pub fn spread(&self, mut pending: Vec<Id<'a>>, reached: &mut HashSet<Id<'a>>) {
        while let Some(id) = pending.pop() {
            if reached.insert(id) {
                pending.extend(self.edges.get(&id).into_iter().flatten());
            }
        }
    }

    /// Returns the objects that affect, at any distance, one that `is_wanted`.
    pub fn causes_of(&self, is_wanted: &dyn Fn(Id<'_>) -> bool) -> HashSet<Id<'a>> {
        let (mut reversed, mut causes) = (Graph::default(), HashSet::new());
        for (cause, effects) in &self.edges {
            effects.iter().for_each(|effect| reversed.link(*effect, *cause));
        }
        reversed.spread(reversed.edges.keys().copied().filter(|id| is_wanted(*id)).collect(), &mut causes);
        causes
    }
}
