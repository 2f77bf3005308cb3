//! Auto-registers local APIServices for the group versions that this server serves.

use std::sync::Arc;

use api::{catalog::Catalog, meta};
use serde_json::{Value, json};

use super::kind;
use crate::{
    app::App,
    request::info::{RequestInfo, Verb},
    write::{Payload, Write, WriteOp},
};

/// Marks the APIServices managed here.
const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";

#[derive(Debug, PartialEq)]
enum Change {
    Add(Value),
    Remove(String),
}

/// Creates and deletes local APIServices. Only the leader writes.
pub async fn reconcile(app: &App, all: &[Value]) {
    if !app.storage.store.raw().membership().borrow().is_leader() {
        return;
    }
    let catalog = Arc::clone(&app.kinds.catalog.borrow());
    for change in changes(&catalog, all) {
        let (verb, name, op) = match change {
            Change::Add(object) => {
                (Verb::Create, meta::name(&object).to_owned(), WriteOp::Create(Payload::Value(object)))
            }
            Change::Remove(name) => (Verb::Delete, name, WriteOp::Delete(Default::default())),
        };
        let target = RequestInfo { kind: kind().clone(), verb, namespace: String::new(), name, subresource_spec: None };
        if let Err(error) = app.write(&Write::internal(target, op)).await {
            tracing::debug!(%error, "failed to sync local APIService; retrying");
        }
    }
}

fn changes(catalog: &Catalog, all: &[Value]) -> Vec<Change> {
    let mut groups: Vec<(&str, Vec<(&str, bool)>)> = Vec::new();
    for kind in catalog.served() {
        let version = (&*kind.version, kind.schema.crd_schema.is_none());
        match groups.iter_mut().find(|(group, _)| *group == kind.group) {
            Some((_, versions)) if versions.contains(&version) => {}
            Some((_, versions)) => versions.push(version),
            None => groups.push((&kind.group, vec![version])),
        }
    }
    let name = |group: &str, version: &str| format!("{version}.{group}");
    let served = |wanted: &str| {
        groups.iter().any(|(group, versions)| versions.iter().any(|(version, _)| name(group, version) == wanted))
    };
    let is_managed =
        |object: &&Value| meta::labels(object).is_some_and(|labels| labels.contains_key(AUTOMANAGED_LABEL));
    let gone = all.iter().filter(is_managed).map(meta::name).filter(|name| !served(name));
    let gone = gone.map(|name| Change::Remove(name.to_owned()));
    let versions = groups.iter().enumerate().flat_map(|(group_at, (group, versions))| {
        versions.iter().enumerate().map(move |(at, version)| (group_at, *group, at, *version))
    });
    let new = versions.filter(|(_, group, _, (version, _))| {
        let name = name(group, version);
        !all.iter().any(|object| meta::name(object) == name)
    });
    let new = new.map(|(group_at, group, at, (version, is_built_in))| {
        // Priorities follow discovery order, within kube-apiserver's range.
        let (of_group, of_version) =
            if is_built_in { (18_000 - 100 * group_at, 15 - at.min(14)) } else { (1_000, 100) };
        let label = if is_built_in { "onstart" } else { "true" };
        Change::Add(json!({"metadata": {"name": name(group, version), "labels": {AUTOMANAGED_LABEL: label}}, "spec": {
            "group": group, "version": version, "groupPriorityMinimum": of_group, "versionPriority": of_version}}))
    });
    gone.chain(new).collect()
}

#[cfg(test)]
mod tests {
    use api::catalog::built_in;

    use super::*;

    #[test]
    fn registers_each_served_version() {
        let added = |changes: Vec<Change>| -> Vec<Value> {
            let added = changes.into_iter().map(|change| match change {
                Change::Add(object) => object,
                Change::Remove(name) => panic!("{name} is served"),
            });
            added.collect()
        };
        let mut all = added(changes(built_in(), &[]));
        assert_eq!(all[0]["metadata"]["name"], "v1.");
        assert!(all.iter().any(|object| object["metadata"]["name"] == "v2.autoscaling"));
        assert_eq!(changes(built_in(), &all), [], "they stay");
        all.push(json!({"metadata": {"name": "v1.gone.example.org", "labels": {AUTOMANAGED_LABEL: "true"}}}));
        all.push(json!({"metadata": {"name": "v1.others.example.org"}, "spec": {"service": {"name": "s"}}}));
        assert_eq!(changes(built_in(), &all), [Change::Remove("v1.gone.example.org".to_owned())]);
    }
}
