//! Auto-registers local APIServices for the group versions that this server serves.

use std::sync::Arc;

use api::meta;
use kinds::catalog::Catalog;
use serde_json::{Value, json};

use super::api_service_kind;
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
pub async fn reconcile(app: &App, api_services: &[Value]) {
    if !app.storage.store.raw().membership().borrow().is_leader() {
        return;
    }
    let catalog = Arc::clone(&app.kinds.catalog.borrow());
    for change in changes(&catalog, api_services) {
        let (verb, name, op) = match change {
            Change::Add(object) => {
                (Verb::Create, meta::name(&object).to_owned(), WriteOp::Create(Payload::Value(object)))
            }
            Change::Remove(name) => (Verb::Delete, name, WriteOp::Delete(Default::default())),
        };
        let target = RequestInfo {
            kind: api_service_kind().clone(),
            verb,
            namespace: String::new(),
            name,
            subresource_spec: None,
        };
        if let Err(error) = app.write(&Write::internal(target, op)).await {
            tracing::debug!(%error, "failed to sync local APIService; retrying");
        }
    }
}

fn changes(catalog: &Catalog, api_services: &[Value]) -> Vec<Change> {
    // Each group in discovery order, with its versions and whether they are built in.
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
    let is_served = |service_name: &str| {
        groups.iter().any(|(group, versions)| versions.iter().any(|(version, _)| name(group, version) == service_name))
    };
    let is_managed =
        |object: &&Value| meta::labels(object).is_some_and(|labels| labels.contains_key(AUTOMANAGED_LABEL));
    let removals = api_services.iter().filter(is_managed).map(meta::name).filter(|name| !is_served(name));
    let removals = removals.map(|name| Change::Remove(name.to_owned()));
    let versions = groups.iter().enumerate().flat_map(|(group_index, (group, versions))| {
        versions.iter().enumerate().map(move |(version_index, version)| (group_index, *group, version_index, *version))
    });
    let new = versions.filter(|(_, group, _, (version, _))| {
        let name = name(group, version);
        !api_services.iter().any(|object| meta::name(object) == name)
    });
    let new = new.map(|(group_index, group, version_index, (version, is_built_in))| {
        // Priorities follow discovery order, within kube-apiserver's range.
        let (group_priority, version_priority) =
            if is_built_in { (18_000 - 100 * group_index, 15 - version_index.min(14)) } else { (1_000, 100) };
        // The label values are those of kube-apiserver.
        let label = if is_built_in { "onstart" } else { "true" };
        Change::Add(json!({"metadata": {"name": name(group, version), "labels": {AUTOMANAGED_LABEL: label}}, "spec": {
            "group": group, "version": version, "groupPriorityMinimum": group_priority, "versionPriority": version_priority}}))
    });
    removals.chain(new).collect()
}

#[cfg(test)]
mod tests {
    use kinds::catalog::built_in;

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
        let mut api_services = added(changes(built_in(), &[]));
        assert_eq!(api_services[0]["metadata"]["name"], "v1.");
        assert!(api_services.iter().any(|object| object["metadata"]["name"] == "v2.autoscaling"));
        assert_eq!(changes(built_in(), &api_services), [], "a second reconcile changes nothing");
        api_services.push(json!({"metadata": {"name": "v1.gone.example.org", "labels": {AUTOMANAGED_LABEL: "true"}}}));
        api_services.push(json!({"metadata": {"name": "v1.others.example.org"}, "spec": {"service": {"name": "s"}}}));
        assert_eq!(changes(built_in(), &api_services), [Change::Remove("v1.gone.example.org".to_owned())]);
    }
}
