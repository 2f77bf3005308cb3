//! Decides which findings an annotation mutes.

use std::collections::{BTreeSet, HashMap};

use crate::{
    graph::Id,
    index::Index,
    rules::RULES,
    views::{Meta, View},
};

/// The rules, separated by commas, whose findings on an object are listed as skipped.
pub const MUTE_ANNOTATION: &str = "minik8s.io/doctor-mute";
/// Rules, and another rule whose name in an annotation mutes them too. Stored annotations rely on it.
const ALSO_MUTED_BY: &[(&str, &str)] = &[("failed-requests", "ingress-backend")];
/// Owner references may form a cycle. Real chains end sooner: pod, ReplicaSet, Deployment, custom resource.
const MAX_CHAIN_LENGTH: usize = 6;

#[derive(Default)]
pub struct Mutes<'a> {
    rules: HashMap<Id<'a>, Vec<&'a str>>,
    owners: HashMap<Id<'a>, Id<'a>>,
}

impl<'a> Mutes<'a> {
    pub fn new(index: &Index<'a>) -> Mutes<'a> {
        let mut mutes = Mutes::default();
        let objects = index.cluster.objects();
        for &object in &objects {
            mutes.add(object.id(), object.meta());
        }
        for workload in index.cluster.workloads() {
            mutes.add(workload.id(), &workload.template().metadata);
        }
        if !mutes.rules.is_empty() {
            mutes.owners = objects.into_iter().filter_map(|it| Some((it.id(), it.controller()?))).collect();
        }
        mutes
    }

    /// An affected object counts only if it belongs to `object`, so that no tenant mutes a finding about a node.
    pub fn covers(&self, rule: &str, object: Id<'a>, affected: &[Id<'a>]) -> bool {
        let is_name = |name: &&str| *name == rule || ALSO_MUTED_BY.contains(&(rule, *name));
        let has_rule = |id: Id<'a>| self.rules.get(&id).is_some_and(|names| names.iter().any(is_name));
        let is_muted_part = |id: &Id<'a>| has_rule(*id) && self.chain(*id).any(|owner| owner == object);
        self.chain(annotated_object(object)).any(has_rule) || !affected.is_empty() && affected.iter().all(is_muted_part)
    }

    /// The rules in an object's annotation, without any other text of it.
    pub fn rules_of(&self, object: Id<'a>) -> Vec<&'static str> {
        let names = self.rules.get(&annotated_object(object)).into_iter().flatten();
        let known = names.filter_map(|name| RULES.iter().map(|(rule, _)| *rule).find(|rule| rule == name));
        BTreeSet::from_iter(known).into_iter().collect()
    }

    fn add(&mut self, id: Id<'a>, meta: &'a Meta) {
        if let Some(rules) = meta.annotations.get(MUTE_ANNOTATION) {
            self.rules.entry(id).or_default().extend(rules.split(',').map(str::trim));
        }
    }

    /// An object and its owners.
    fn chain(&self, id: Id<'a>) -> impl Iterator<Item = Id<'a>> {
        std::iter::successors(Some(id), |id| self.owners.get(id).copied()).take(MAX_CHAIN_LENGTH)
    }
}

/// A server is not an API object, so it has no annotations of its own.
pub fn annotated_object(object: Id<'_>) -> Id<'_> {
    if object.api_version.is_empty() { Id::core("Namespace", "", "kube-system") } else { object }
}
