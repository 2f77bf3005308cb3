//! Keeps a route table current, by compiling only the namespaces that have changed. Pure.
//!
//! Invariant: the table equals one that is built from scratch. Limits, canaries and priorities act within a namespace,
//! so that is the unit. Whenever a change may reach another namespace, the whole table is rebuilt.

mod host_index;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::net::gateway::{GatewayGraph, Objects};
use client::object;
use ingress_config::{Environment, has_same_routes, hosts::HostOwners};
use k8s_openapi::api::networking::v1::Ingress;

use self::host_index::HostIndex;
use super::{
    Sources, build, compile,
    inputs::Inputs,
    patterns::Patterns,
    table::{Replaced, RouteTable},
};

type ByNamespace<'a> = BTreeMap<&'a str, Vec<&'a Arc<Ingress>>>;

static NO_OBJECTS: Objects = Objects::new();

#[derive(Default)]
pub struct TableBuilder {
    /// What the other fields were derived from. `None` before the first table.
    inputs: Option<Inputs>,
    table: Arc<RouteTable>,
    environment: Environment,
    patterns: Patterns,
    hosts: HostIndex,
    /// [`HostIndex::has_overlap`], once it was needed. A change of isolated namespaces keeps it valid.
    has_overlap: Option<bool>,
}

pub struct Update {
    pub table: Arc<RouteTable>,
    /// The namespaces that were compiled, or `None` for all.
    namespaces: Option<BTreeSet<String>>,
}

impl Update {
    pub fn has_compiled(&self, namespace: &str) -> bool {
        self.namespaces.as_ref().is_none_or(|namespaces| namespaces.contains(namespace))
    }
}

impl TableBuilder {
    /// Returns the new table, unless the previous one still holds.
    pub fn update(&mut self, inputs: Inputs) -> Option<Update> {
        let previous = self.inputs.take();
        let update = self.apply(previous, &inputs);
        if let Some(update) = &update {
            self.table = Arc::clone(&update.table);
        }
        self.inputs = Some(inputs);
        update
    }

    /// That of the current table.
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    fn apply(&mut self, old: Option<Inputs>, new: &Inputs) -> Option<Update> {
        let has_same_settings = old.as_ref().is_some_and(|old| old.has_same_settings(new));
        let old = old.unwrap_or_default();
        let has_same_record = old.has_same_record(new);
        let ingresses = by_namespace(&new.ingresses);
        let mut namespaces = changed_namespaces(&by_namespace(&old.ingresses), &ingresses);
        let with_new_middlewares = self.update_environment(&old, new);
        let has_new_shared_middlewares =
            with_new_middlewares.iter().any(|namespace| self.environment.sharing.lends_middlewares(namespace));
        namespaces.extend(with_new_middlewares.into_iter().filter(|it| ingresses.contains_key(it.as_str())));
        let is_local = has_same_settings && !has_new_shared_middlewares;
        if is_local && has_same_record && namespaces.is_empty() {
            return None;
        }

        let was_isolated = namespaces.iter().all(|namespace| self.hosts.is_isolated(namespace));
        let mut replaced = Replaced { namespaces, hosts: BTreeSet::new() };
        let mut changed = Vec::new();
        for namespace in &replaced.namespaces {
            let own = ingresses.get(namespace.as_str()).map(Vec::as_slice).unwrap_or_default();
            replaced.hosts.extend(self.hosts.set(namespace, own));
            changed.extend(own.iter().copied().cloned());
        }
        let is_isolated = was_isolated && replaced.namespaces.iter().all(|it| self.hosts.is_isolated(it));
        if !is_isolated {
            self.has_overlap = None;
        }

        let can_keep_routes = is_local && is_isolated && !new.has_gateways() && changed.len() < new.ingresses.len();
        if can_keep_routes && (has_same_record || !self.has_overlap()) {
            let own = sources(new, &changed, &self.environment);
            let owners = HostOwners::uncontested(own.ingresses, own.classes, own.graph);
            let part = compile(&own, owners, &mut self.patterns);
            self.patterns.finish_namespaces(&replaced.namespaces);
            if replaced.namespaces.is_empty() && self.table.owners.has_same_sharing(&part.owners) {
                return None;
            }
            if let Some(table) = self.table.with_replaced(&replaced, part) {
                return Some(Update { table: Arc::new(table), namespaces: Some(replaced.namespaces) });
            }
        }
        let table = build(&sources(new, &new.ingresses, &self.environment), &mut self.patterns);
        Some(Update { table: Arc::new(table), namespaces: None })
    }

    /// Returns the namespaces whose Middlewares have changed.
    fn update_environment(&mut self, old: &Inputs, new: &Inputs) -> BTreeSet<String> {
        self.environment = Environment::new(&new.classes, Arc::clone(&self.environment.middlewares));
        let old = old.middlewares.as_deref().unwrap_or(&NO_OBJECTS);
        let new = new.middlewares.as_deref().unwrap_or(&NO_OBJECTS);
        Arc::make_mut(&mut self.environment.middlewares).update(old, new)
    }

    fn has_overlap(&mut self) -> bool {
        *self.has_overlap.get_or_insert_with(|| self.hosts.has_overlap())
    }
}

fn sources<'a>(inputs: &'a Inputs, ingresses: &'a [Arc<Ingress>], environment: &'a Environment) -> Sources<'a> {
    let Inputs { classes, namespaces, gateway_services, .. } = inputs;
    let objects = inputs.gateway_objects.as_deref().unwrap_or(&NO_OBJECTS);
    Sources { ingresses, classes, environment, graph: GatewayGraph { objects, namespaces }, gateway_services }
}

fn by_namespace(ingresses: &[Arc<Ingress>]) -> ByNamespace<'_> {
    let mut grouped = ByNamespace::new();
    for run in ingresses.chunk_by(|a, b| a.metadata.namespace == b.metadata.namespace) {
        grouped.entry(object::namespace(&*run[0])).or_default().extend(run);
    }
    grouped
}

fn changed_namespaces(old: &ByNamespace<'_>, new: &ByNamespace<'_>) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    for (namespace, ingresses) in new {
        let before = old.get(*namespace).map(Vec::as_slice).unwrap_or_default();
        let is_same = before.len() == ingresses.len()
            && before.iter().zip(ingresses).all(|(&a, &b)| Arc::ptr_eq(a, b) || has_same_routes(a, b));
        if !is_same {
            changed.insert((*namespace).to_owned());
        }
    }
    changed.extend(old.keys().copied().filter(|namespace| !new.contains_key(*namespace)).map(str::to_owned));
    changed
}
