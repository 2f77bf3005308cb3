//! The writer of a HelmChart or HelmChartConfig must hold the rights that the Job gets.

use std::collections::BTreeSet;

use api::{
    json::{non_empty_str, str_field},
    meta::{self, group_resource::GroupResource},
};
use kinds::{
    policy::helm_chart::{self, CHARTS, CONFIGS, GROUP, WRITER_NAMESPACE_ANNOTATION},
    status::Status,
};
use serde_json::Value;

use super::{Stored, is_delete, subject};
use crate::{
    authz::{Authorization, is_allowed, rbac::Attributes},
    registry::change::Change,
    request::user::MASTERS,
};

const CRDS: GroupResource<'static> =
    GroupResource { group: "apiextensions.k8s.io", resource: "customresourcedefinitions" };

/// What Helm and the controller do with a release's Secrets.
const RELEASE_VERBS: [&str; 4] = ["list", "create", "update", "delete"];

pub(super) fn applies(change: &Change<'_>) -> bool {
    let is_ours = |group: &str, plural: &str| group == GROUP && [CHARTS, CONFIGS].contains(&plural);
    let steers_job = if change.kind.is(CRDS) {
        // The defaults in a schema apply to every HelmChart.
        let spec = &change.new["spec"];
        is_ours(str_field(spec, "group"), str_field(&spec["names"], "plural")) && *spec != change.old["spec"]
    } else {
        is_ours(&change.kind.group, &change.kind.plural) && (is_delete(change) || changes_job(change))
    };
    steers_job && !change.write.identity.in_group(MASTERS)
}

/// Whether a write changes what Helm does. A new owner can have the object deleted, which runs Helm too.
fn changes_job(change: &Change<'_>) -> bool {
    let Change { new, old, .. } = change;
    change.is_new()
        || new["spec"] != old["spec"]
        || new["status"]["releaseNamespace"] != old["status"]["releaseNamespace"]
        || meta::annotation(new, WRITER_NAMESPACE_ANNOTATION) != meta::annotation(old, WRITER_NAMESPACE_ANNOTATION)
        || meta::owner_references(new).iter().any(|owner| !meta::owner_references(old).contains(owner))
}

pub(super) async fn check(authz: &Authorization, change: &mut Change<'_>) -> Result<(), Status> {
    if is_allowed(authz, &change.write.identity, &permission("*", "*", "*", "")).await? {
        return Ok(());
    }
    if change.kind.is(CRDS) {
        return Err(deny(change, "only a cluster-admin may define this resource, because Helm runs as cluster-admin"));
    }
    if change.kind.plural == CONFIGS {
        return check_config(authz, change).await;
    }
    for chart in [&change.old, &change.new].into_iter().filter(|chart| chart.is_object()) {
        require_rights_of(chart, authz, change).await?;
    }
    Ok(())
}

async fn check_config(authz: &Authorization, change: &mut Change<'_>) -> Result<(), Status> {
    let namespace = change.write.target.namespace.clone();
    let stored = Stored { storage: &authz.storage, snapshot: change.state };
    let chart = stored.get(CHARTS, &namespace, meta::name(subject(change)))?;
    match chart {
        Some(chart) => require_rights_of(&chart, authz, change).await?,
        None if is_delete(change) => {}
        None => return Err(deny(change, "only a cluster-admin may write it before its HelmChart: create that first")),
    }
    // A later HelmChart of this name may have more rights.
    if !is_delete(change) {
        meta::set_annotation(&mut change.new, WRITER_NAMESPACE_ANNOTATION, &namespace);
    }
    Ok(())
}

/// Requires the rights of a HelmChart's Job from a user who is not cluster-admin. The creator of a Job can use every
/// ServiceAccount and Secret of its namespace.
async fn require_rights_of(chart: &Value, authz: &Authorization, change: &Change<'_>) -> Result<(), Status> {
    if helm_chart::service_account(&chart["spec"]).is_none() {
        let message = "Helm runs as cluster-admin for a HelmChart without spec.serviceAccountName, so only a \
                       cluster-admin may do this";
        return Err(deny(change, message));
    }
    let user = &change.write.identity;
    let namespace = change.write.target.namespace.as_str();
    if !is_allowed(authz, user, &permission("create", "batch", "jobs", namespace)).await? {
        return Err(deny(change, &format!("running Helm needs permission to create jobs in namespace {namespace:?}")));
    }
    let mut targets = BTreeSet::from([non_empty_str(&chart["spec"], "targetNamespace").unwrap_or(namespace)]);
    targets.extend(non_empty_str(&chart["status"], "releaseNamespace"));
    for target in targets {
        for verb in RELEASE_VERBS {
            if !is_allowed(authz, user, &permission(verb, "", "secrets", target)).await? {
                let message = format!("a release needs permission to {verb} secrets in namespace {target:?}");
                return Err(deny(change, &message));
            }
        }
    }
    Ok(())
}

fn permission<'a>(verb: &'a str, group: &'a str, resource: &'a str, namespace: &'a str) -> Attributes<'a> {
    Attributes::Resource { verb, group, version: "*", resource, subresource: "", namespace, name: "" }
}

fn deny(change: &Change<'_>, message: &str) -> Status {
    Status::forbidden(change.kind, meta::name(subject(change)), message)
}
