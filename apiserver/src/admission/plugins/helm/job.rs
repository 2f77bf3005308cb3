//! Protects a cluster-admin Job from the editors of its HelmChart's namespace: its ServiceAccount and every way to act
//! as that, its pod, and the Secrets and ConfigMaps that it reads.
//!
//! Editors may still delete the Job and its pod. What they created before the HelmChart is the controller's concern: it
//! binds only a new ServiceAccount, and only while no other pod uses its name.

use std::sync::Arc;

use api::{
    json::{non_empty_str, str_field},
    meta::{
        self,
        group_resource::{GroupResource, PODS, SECRETS},
    },
    well_known::{LEGACY_TOKEN_TYPE, SERVICE_ACCOUNT_NAME_ANNOTATION},
};
use kinds::{
    catalog::{built_in, core},
    kind::{Kind, SubresourceAction},
    policy::helm_chart::{self, CHARTS, CONFIGS, JOB_OBJECT_PREFIX, Source},
    status::Status,
};
use serde_json::Value;

use super::{ADMIN_NAMESPACE, Stored, is_allowed_in, is_delete, request_of, subject};
use crate::{
    authz::{Authorization, is_allowed, rbac::Attributes},
    registry::change::Change,
    request::{
        info::{RequestInfo, Verb},
        options::ReadConsistency,
        user::{Identity, MASTERS},
    },
    storage::{Storage, keys},
};

const CONFIG_MAPS: GroupResource<'static> = GroupResource { group: "", resource: "configmaps" };
const SERVICE_ACCOUNTS: GroupResource<'static> = GroupResource { group: "", resource: "serviceaccounts" };
const JOBS: GroupResource<'static> = GroupResource { group: "batch", resource: "jobs" };

pub(super) fn applies(change: &Change<'_>) -> bool {
    let is_checked = if is_exempt(&change.write.identity) {
        // Controllers create pods and fill in tokens on the word of editors.
        change.kind.is(PODS) && change.is_new() && chart_name(change).is_some() || token_chart(change).is_some()
    } else {
        change.kind.is(SECRETS) || change.kind.is(CONFIG_MAPS) || chart_name(change).is_some()
    };
    is_checked && change.write.target.namespace != ADMIN_NAMESPACE
}

pub(super) async fn check_write(authz: &Authorization, change: &Change<'_>) -> Result<(), Status> {
    let namespace = change.write.target.namespace.as_str();
    let name = meta::name(subject(change));
    let reserved = |chart: &str| {
        let message = format!("ServiceAccount {JOB_OBJECT_PREFIX}{chart} is reserved for the Job of HelmChart {chart}");
        Err(Status::forbidden(change.kind, name, &message))
    };
    if let Some(chart) = token_chart(change)
        && is_reserved(&authz.storage, namespace, chart).await?
    {
        return reserved(chart);
    }
    let owner = match chart_name(change) {
        Some(chart) if is_reserved(&authz.storage, namespace, chart).await? => {
            if change.kind.is(PODS) && change.is_new() && !is_from_job(&authz.storage, change, chart)? {
                return reserved(chart);
            }
            Some(chart.to_owned())
        }
        _ => referrer(&authz.storage, change, name)?,
    };
    match owner {
        Some(chart) => require_admin(authz, &change.write.identity, &request_of(change), name, &chart).await,
        None => Ok(()),
    }
}

/// Checks a request that stores nothing: a TokenRequest, or an exec or attach.
pub async fn check_request(authz: &Authorization, user: &Identity, target: &RequestInfo) -> Result<(), Status> {
    if !authz.protects_helm_jobs || is_exempt(user) || target.namespace == ADMIN_NAMESPACE {
        return Ok(());
    }
    let account = match target.action() {
        Some(SubresourceAction::Exec | SubresourceAction::Attach) => {
            // Without the pod, the request fails by itself.
            let pod = authz.storage.find(core("pods"), &target.namespace, &target.name)?.unwrap_or_default();
            account_name(&pod["spec"]).to_owned()
        }
        _ if target.kind.is(SERVICE_ACCOUNTS) => target.name.clone(),
        _ => return Ok(()),
    };
    match account.strip_prefix(JOB_OBJECT_PREFIX) {
        Some(chart) if is_reserved(&authz.storage, &target.namespace, chart).await? => {
            let request = RequestInfo { verb: Verb::Create, ..target.clone() };
            require_admin(authz, user, &request, &target.name, chart).await
        }
        _ => Ok(()),
    }
}

/// Checks that `user` may impersonate the user named `target`, if that is the ServiceAccount of a Job.
pub async fn check_impersonation(authz: &Authorization, user: &Identity, target: &str) -> Result<(), Status> {
    if !authz.protects_helm_jobs {
        return Ok(());
    }
    let account = target.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
    let Some((namespace, name)) = account else { return Ok(()) };
    let Some(chart) = name.strip_prefix(JOB_OBJECT_PREFIX) else { return Ok(()) };
    let impersonate = Attributes::Resource {
        verb: "impersonate",
        group: "",
        version: "",
        resource: SERVICE_ACCOUNTS.resource,
        subresource: "",
        namespace: ADMIN_NAMESPACE,
        name,
    };
    if is_reserved(&authz.storage, namespace, chart).await? && !is_allowed(authz, user, &impersonate).await? {
        return Err(denial(core("serviceaccounts"), name, chart));
    }
    Ok(())
}

/// The Node authorizer and NodeRestriction already limit a node to the pods that are bound to it.
fn is_exempt(user: &Identity) -> bool {
    user.in_group(MASTERS) || user.node().is_some()
}

/// Returns the name of the HelmChart whose Job would own the written object, or lend it its ServiceAccount.
fn chart_name<'c>(change: &'c Change<'_>) -> Option<&'c str> {
    let object = subject(change);
    let name = match change.kind.group_resource() {
        SECRETS => meta::name(object),
        _ if is_delete(change) => return None,
        SERVICE_ACCOUNTS => meta::name(object),
        PODS => account_name(&object["spec"]),
        JOBS => account_name(&object["spec"]["template"]["spec"]),
        _ => return None,
    };
    name.strip_prefix(JOB_OBJECT_PREFIX)
}

/// Neither a pod nor a Job can change its ServiceAccount.
fn account_name(pod_spec: &Value) -> &str {
    non_empty_str(pod_spec, "serviceAccountName").unwrap_or(str_field(pod_spec, "serviceAccount"))
}

/// Like [`chart_name`], for a Secret that this write would fill with a token.
fn token_chart<'c>(change: &'c Change<'_>) -> Option<&'c str> {
    let secret = &change.new;
    let gets_token = change.kind.is(SECRETS)
        && !is_delete(change)
        && str_field(secret, "type") == LEGACY_TOKEN_TYPE
        && secret["data"].get("token").is_none();
    if !gets_token {
        return None;
    }
    meta::annotation(secret, SERVICE_ACCOUNT_NAME_ANNOTATION)?.strip_prefix(JOB_OBJECT_PREFIX)
}

/// Whether a HelmChart exists, or still has its binding. A HelmChart that names a ServiceAccount counts too, so that
/// nothing lies in wait for the day on which it names none.
async fn is_reserved(storage: &Storage, namespace: &str, chart: &str) -> Result<bool, Status> {
    let snapshot = storage.snapshot(ReadConsistency::Latest).await?;
    let bindings = built_in_kind("rbac.authorization.k8s.io", "clusterrolebindings");
    let is_bound = snapshot.contains(&keys::object(bindings, "", &helm_chart::binding_name(namespace, chart)));
    let stored = Stored { storage, snapshot: &snapshot }.get(CHARTS, namespace, chart)?;
    Ok(is_bound || stored.is_some())
}

/// Whether a new pod belongs to a Job of the HelmChart. No editor can have created such a Job: its owner reference
/// needs the HelmChart's UID, and the ServiceAccount is reserved from the moment that this exists.
fn is_from_job(storage: &Storage, change: &Change<'_>, chart: &str) -> Result<bool, Status> {
    let namespace = &change.write.target.namespace;
    let controls =
        |owner: &Value, object: &Value| meta::controller(object).is_some_and(|it| it["uid"] == meta::uid(owner));
    let job_name = meta::controller(&change.new).map_or("", |owner| str_field(owner, "name"));
    let job = storage.find(built_in_kind(JOBS.group, JOBS.resource), namespace, job_name)?;
    let snapshot = storage.store.snapshot();
    let chart = Stored { storage, snapshot: &snapshot }.get(CHARTS, namespace, chart)?;
    Ok(job.zip(chart).is_some_and(|(job, chart)| controls(&job, &change.new) && controls(&chart, &job)))
}

/// Returns the name of a cluster-admin HelmChart that reads the written Secret or ConfigMap.
fn referrer(storage: &Storage, change: &Change<'_>, name: &str) -> Result<Option<String>, Status> {
    let source = match change.kind.group_resource() {
        SECRETS => Source::Secret(name.to_owned()),
        CONFIG_MAPS => Source::ConfigMap(name.to_owned()),
        _ => return Ok(None),
    };
    let namespace = &change.write.target.namespace;
    let stored = Stored { storage, snapshot: change.state };
    let charts = stored.list(CHARTS, &format!("{namespace}/"), "")?;
    for chart in charts.iter().filter(|chart| helm_chart::service_account(&chart["spec"]).is_none()) {
        let config = stored.get(CONFIGS, namespace, meta::name(chart))?.unwrap_or_default();
        if helm_chart::references(&chart["spec"], &config["spec"]).contains(&source) {
            return Ok(Some(meta::name(chart).to_owned()));
        }
    }
    Ok(None)
}

async fn require_admin(
    authz: &Authorization,
    user: &Identity,
    request: &RequestInfo,
    name: &str,
    chart: &str,
) -> Result<(), Status> {
    if is_exempt(user) || is_allowed_in(authz, user, request, ADMIN_NAMESPACE).await? {
        return Ok(());
    }
    Err(denial(&request.kind, name, chart))
}

fn denial(kind: &Kind, name: &str, chart: &str) -> Status {
    let message = format!(
        "the Job of HelmChart {chart} uses it, so this needs the same permission in namespace {ADMIN_NAMESPACE}"
    );
    Status::forbidden(kind, name, &message)
}

fn built_in_kind(group: &str, plural: &str) -> &'static Arc<Kind> {
    built_in().by_plural(group, "v1", plural).expect("a built-in kind")
}
