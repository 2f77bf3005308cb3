//! Protects Helm's records of a release, which are Secrets in the target namespace. Helm runs the hooks in a record and
//! deletes the objects that it lists, with the rights of the Job.
//!
//! The records of a release that a HelmChart has claimed are closed to the namespace's editors. Their writes to other
//! records are annotated, so that a HelmChart that claims the release later does not trust them.

use std::collections::BTreeSet;

use api::{
    json::str_field,
    meta::{self, group_resource::SECRETS},
};
use kinds::{
    policy::helm_chart::{self, CHARTS, WRITER_NAMESPACE_ANNOTATION},
    status::Status,
};
use serde_json::Value;

use super::{ADMIN_NAMESPACE, Stored, is_allowed_in, is_delete, request_of, subject};
use crate::{
    authz::Authorization,
    registry::change::Change,
    request::{options::ReadConsistency, user::MASTERS},
};

pub(super) fn applies(change: &Change<'_>) -> bool {
    change.kind.is(SECRETS) && !change.write.identity.in_group(MASTERS) && !release_names(change).is_empty()
}

pub(super) async fn check(authz: &Authorization, change: &mut Change<'_>) -> Result<(), Status> {
    let user = &change.write.identity;
    let request = request_of(change);
    if is_allowed_in(authz, user, &request, ADMIN_NAMESPACE).await? {
        return Ok(());
    }
    let snapshot = authz.storage.snapshot(ReadConsistency::Latest).await?;
    let mut charts = Vec::new();
    for release in release_names(change) {
        let stored = Stored { storage: &authz.storage, snapshot: &snapshot };
        charts.extend(stored.list(CHARTS, "", &format!("/{release}"))?);
    }
    charts.retain(|chart| str_field(&chart["status"], "releaseNamespace") == request.namespace);
    for chart in &charts {
        let namespace = meta::namespace(chart);
        let account = helm_chart::service_account(&chart["spec"]);
        let is_job = account.is_some_and(|account| user.user == format!("system:serviceaccount:{namespace}:{account}"));
        let required = required_namespace(chart);
        if !is_job && !is_allowed_in(authz, user, &request, required).await? {
            let message = format!(
                "it records the release of HelmChart {namespace}/{}, so this needs the same permission in namespace \
                 {required}",
                meta::name(chart)
            );
            return Err(Status::forbidden(change.kind, meta::name(subject(change)), &message));
        }
    }
    // A record that is moved between releases is as untrusted as a new one.
    let is_moved = release_names(change).len() > 1;
    let writer_namespace = match charts.last() {
        Some(chart) if !is_moved => required_namespace(chart),
        _ => &request.namespace,
    };
    if !is_delete(change) {
        meta::set_annotation(&mut change.new, WRITER_NAMESPACE_ANNOTATION, writer_namespace);
    }
    Ok(())
}

/// Returns the namespace whose editors hold the rights of a HelmChart's Job.
fn required_namespace(chart: &Value) -> &str {
    if helm_chart::service_account(&chart["spec"]).is_some() { meta::namespace(chart) } else { ADMIN_NAMESPACE }
}

/// Returns the releases of which Helm takes the Secret for a record, before or after the write.
fn release_names<'c>(change: &'c Change<'_>) -> BTreeSet<&'c str> {
    [&change.old, &change.new].into_iter().flat_map(|secret| [by_label(secret), by_name(secret)]).flatten().collect()
}

fn by_label(secret: &Value) -> Option<&str> {
    meta::label(secret, "name").filter(|_| meta::label(secret, "owner") == Some("helm"))
}

fn by_name(secret: &Value) -> Option<&str> {
    let (release, _revision) = meta::name(secret).strip_prefix("sh.helm.release.v1.")?.rsplit_once(".v")?;
    Some(release)
}
