//! The default RBAC roles and bindings. Each start restores missing rules and subjects, unless auto-update is disabled.

use std::{sync::Arc, time::Duration};

use api::{json::items, meta, well_known::BOOTSTRAPPING_LABEL};
use kinds::status::Status;
use serde_json::{Value, json};
use store::{Compare, Op, Txn};

use super::{RETRY_INTERVAL, kind_of, write};
use crate::{
    app::App,
    authz::rbac::{GROUP, Rule, missing},
    error::Error,
    request::info::Verb,
    storage::{self, keys},
    util::{
        self,
        clock::{self, LogThrottle},
    },
};

const TABLE: &str = concat!(include_str!("../../../data/roles.txt"), include_str!("../../../data/extra_roles.txt"));
/// `false` opts a role out of reconciliation.
const AUTO_UPDATE_ANNOTATION: &str = "rbac.authorization.kubernetes.io/autoupdate";
const AGGREGATE_TO_LABEL_PREFIX: &str = "rbac.authorization.k8s.io/aggregate-to-";
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Retries until all roles are reconciled.
pub async fn reconcile_until_done(app: Arc<App>) {
    let mut log_throttle = LogThrottle::default();
    while let Err(error) = reconcile_once(&app).await {
        if log_throttle.is_due(LOG_INTERVAL) {
            tracing::warn!(%error, "failed to reconcile default RBAC roles; retrying");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Below the 128 that an external etcd accepts by default. The embedded store takes all roles in one transaction.
const MAX_EXTERNAL_COMPARES: usize = 100;

/// Creates the missing default roles and bindings, and repairs the existing ones.
pub async fn reconcile_once(app: &App) -> Result<(), Error> {
    let (mut txn, state) = (Txn::default(), app.storage.store.snapshot());
    let is_external = app.storage.store.raw().datastore().is_some();
    let now = clock::seconds();
    for DefaultObject { plural, namespace, mut object } in default_objects() {
        let kind = kind_of(GROUP, plural);
        if let Some(found) = app.storage.find(kind, namespace, meta::name(&object)).map_err(failed)? {
            if let Some(repaired) = repaired(&found, &object) {
                app.write(&write(kind, Verb::Update, namespace, repaired)).await.map_err(failed)?;
            }
            continue;
        }
        (object["apiVersion"], object["kind"]) = (kind.api_version().into(), kind.kind.to_string().into());
        if kind.namespaced() {
            meta::set_namespace(&mut object, namespace);
        }
        meta::init_new_object(&mut object, meta::Identity { uid: &util::random::uid(), now });
        let key = keys::object(kind, namespace, meta::name(&object));
        let sealed = state.seal(&key, &storage::codec::encode(&object)).map_err(failed)?;
        txn.compare.push(Compare::ModRevision { key: key.clone(), equals: 0 });
        txn.compare.extend(sealed.guard);
        txn.then.push(Op::Put { key, value: sealed.value, lease: None });
        if is_external && txn.compare.len() >= MAX_EXTERNAL_COMPARES {
            commit(app, std::mem::take(&mut txn)).await?;
        }
    }
    commit(app, txn).await
}

fn failed(status: Status) -> Error {
    Error::Bootstrap { object: "roles".into(), problem: status.message }
}

async fn commit(app: &App, txn: Txn) -> Result<(), Error> {
    if txn.then.is_empty() {
        return Ok(());
    }
    match app.storage.store.txn(txn).await {
        Ok(result) if result.succeeded => Ok(()),
        Ok(_) => Err(failed(Status::service_unavailable("another server is creating them concurrently"))),
        Err(error) => Err(failed(app.storage.failure(error))),
    }
}

/// Returns the object with missing rules and subjects added, or `None` if it is complete.
fn repaired(found: &Value, desired: &Value) -> Option<Value> {
    if meta::annotation(found, AUTO_UPDATE_ANNOTATION) == Some("false") {
        return None;
    }
    let mut repaired = found.clone();
    let rules = |role: &Value| serde_json::from_value::<Vec<Rule>>(role["rules"].clone()).unwrap_or_default();
    // The aggregation controller owns an aggregated role's rules.
    if desired.get("aggregationRule").is_none() {
        let absent: Vec<Value> = missing(&rules(found), &rules(desired)).iter().map(Rule::to_json).collect();
        if !absent.is_empty() {
            repaired["rules"] = items(found, "rules").iter().cloned().chain(absent).collect();
        }
    }
    let is_present = |subject: &&Value| {
        items(found, "subjects")
            .iter()
            .any(|it| ["kind", "name", "namespace"].iter().all(|key| it.get(key) == subject.get(key)))
    };
    let absent: Vec<Value> =
        items(desired, "subjects").iter().filter(|subject| !is_present(subject)).cloned().collect();
    if !absent.is_empty() {
        repaired["subjects"] = items(found, "subjects").iter().cloned().chain(absent).collect();
    }
    (repaired != *found).then_some(repaired)
}

/// A role or a binding.
struct DefaultObject {
    plural: &'static str,
    namespace: &'static str,
    object: Value,
}

fn default_objects() -> Vec<DefaultObject> {
    let mut defaults: Vec<DefaultObject> = Vec::new();
    // The table lists bindings under their roles; they are created after all roles.
    let mut bindings = Vec::new();
    for line in TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&'static str> = line.split_ascii_whitespace().collect();
        match (words.as_slice(), defaults.last_mut()) {
            (["role", name, marks @ ..], _) => defaults.push(role(name, marks)),
            // `to SUBJECTS [as NAME]` binds the preceding role.
            (["to", subjects, rest @ ..], Some(role)) => bindings.push(binding(role, subjects, rest.get(1))),
            // `VERBS at URLS` is a rule for non-resource URLs.
            ([verbs, "at", urls], Some(role)) => {
                push(&mut role.object, json!({"verbs": list(verbs), "nonResourceURLs": list(urls)}));
            }
            ([verbs, groups, resources, names @ ..], Some(role)) => {
                let mut rule = json!({"verbs": list(verbs), "apiGroups": list(groups), "resources": list(resources)});
                if let [names] = names {
                    rule["resourceNames"] = list(names).into();
                }
                push(&mut role.object, rule);
            }
            (words, _) => unreachable!("malformed line in roles.txt: {words:?}"),
        }
    }
    defaults.extend(bindings);
    defaults
}

fn list(words: &str) -> Vec<&str> {
    words.split(',').map(|word| if word == "core" { "" } else { word }).collect()
}

fn push(role: &mut Value, rule: Value) {
    if let Some(rules) = role["rules"].as_array_mut() {
        rules.push(rule);
    }
}

fn metadata(name: &str) -> Value {
    json!({"name": name, "labels": {BOOTSTRAPPING_LABEL: "rbac-defaults"}, "annotations": {AUTO_UPDATE_ANNOTATION: "true"}})
}

/// Builds a role from a `role NAME MARKS...` line of the table. `NAMESPACE/NAME` gives a Role, a bare name a
/// ClusterRole. The marks set up role aggregation.
fn role(name: &'static str, marks: &[&str]) -> DefaultObject {
    let (plural, namespace, name) = match name.split_once('/') {
        Some((namespace, name)) => ("roles", namespace, name),
        None => ("clusterroles", "", name),
    };
    let mut object = json!({"metadata": metadata(name), "rules": []});
    for mark in marks {
        // `in:X` aggregates this role into X. `of:X` makes this role aggregate all roles marked `in:X`.
        match mark.split_once(':') {
            Some(("in", target_role)) => {
                object["metadata"]["labels"][format!("{AGGREGATE_TO_LABEL_PREFIX}{target_role}")] = "true".into()
            }
            Some((_, target_role)) => {
                let selector = json!({"matchLabels": {format!("{AGGREGATE_TO_LABEL_PREFIX}{target_role}"): "true"}});
                object["aggregationRule"] = json!({"clusterRoleSelectors": [selector]});
            }
            None => unreachable!("malformed role mark in roles.txt: {mark}"),
        }
    }
    DefaultObject { plural, namespace, object }
}

fn binding(role: &DefaultObject, subjects: &str, name: Option<&&'static str>) -> DefaultObject {
    let subject = |subject: &str| match subject.split_once(':') {
        Some(("account", account)) => {
            let (namespace, name) = account.split_once('/').unwrap_or_default();
            Some(json!({"kind": "ServiceAccount", "name": name, "namespace": namespace}))
        }
        Some(("user", name)) => Some(json!({"kind": "User", "apiGroup": GROUP, "name": name})),
        Some((_, name)) => Some(json!({"kind": "Group", "apiGroup": GROUP, "name": name})),
        None => None,
    };
    let (plural, kind) = match role.plural {
        "roles" => ("rolebindings", "Role"),
        _ => ("clusterrolebindings", "ClusterRole"),
    };
    let role_name = meta::name(&role.object);
    let object = json!({
        "metadata": metadata(name.map_or(role_name, |name| name)),
        "roleRef": {"apiGroup": GROUP, "kind": kind, "name": role_name},
        "subjects": subjects.split(',').filter_map(subject).collect::<Vec<_>>()});
    DefaultObject { plural, namespace: role.namespace, object }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_roles_are_unique_and_valid() {
        let defaults = default_objects();
        for plural in ["clusterroles", "clusterrolebindings", "roles", "rolebindings"] {
            assert!(defaults.iter().any(|default_object| default_object.plural == plural), "no {plural}");
        }
        let mut seen = std::collections::BTreeSet::new();
        for default_object in &defaults {
            let key = (default_object.plural, default_object.namespace, meta::name(&default_object.object));
            assert!(seen.insert(key), "{key:?} is defined twice");
            let (kind, mut object) = (kind_of(GROUP, default_object.plural), default_object.object.clone());
            if kind.namespaced() {
                object["metadata"]["namespace"] = default_object.namespace.into();
            }
            assert_eq!(kind.validate(&object), [], "{object}");
        }
    }

    #[test]
    fn restores_missing_rules_and_keeps_added_ones() {
        let rule = |verb: &str| json!({"verbs": [verb], "apiGroups": [""], "resources": ["pods"]});
        let desired = json!({"metadata": metadata("a"), "rules": [rule("get"), rule("list")]});
        assert_eq!(repaired(&desired, &desired), None);
        let found = json!({"metadata": metadata("a"), "rules": [rule("get"), rule("delete")]});
        assert_eq!(
            repaired(&found, &desired).map(|role| role["rules"].clone()),
            Some(json!([rule("get"), rule("delete"), rule("list")]))
        );
        let mut opted_out = found;
        meta::set_annotation(&mut opted_out, AUTO_UPDATE_ANNOTATION, "false");
        assert_eq!(repaired(&opted_out, &desired), None);
    }
}
