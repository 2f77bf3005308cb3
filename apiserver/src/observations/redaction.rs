//! Hides what may have come from a Secret, in the namespaces whose Secrets the user may not read.

use std::collections::BTreeSet;

use api::{
    cluster_api::observations::{DeniedRequest, Observations},
    json::{items, member, non_empty_str, str_field},
    meta,
    net::{cidr::Cidr, ip_family::HasIpFamily},
};
use kinds::{catalog::core, status::Status};
use serde_json::Value;

use super::public_text::PublicText;
use crate::{
    app::App,
    authz::{is_allowed_locally, may_read_secrets, rbac::Attributes},
    request::user::Identity,
    storage::{codec, keys},
};

const WARNING: &str = "some host names, addresses and paths are hidden, because they may have come from a Secret that \
                       this user may not read";

pub async fn apply(app: &App, identity: &Identity, observations: &mut Observations) -> Result<(), Status> {
    let of_pods = observations.pods.iter().filter(|pod| {
        let has_written = pod.containers.iter().any(|container| !container.written.is_empty());
        has_written || !pod.dns_misses.is_empty() || !pod.policy_drops.is_empty()
    });
    let of_requests = observations.denied_requests.iter().map(|request| request.namespace.clone());
    let namespaces: BTreeSet<String> = of_pods.map(|pod| pod.namespace.clone()).chain(of_requests).collect();
    let mut ranges = None;
    let mut has_hidden = false;
    for namespace in &namespaces {
        if may_read_secrets(&app.authz, identity, namespace).await? {
            continue;
        }
        if ranges.is_none() {
            ranges = Some(cluster_ranges(app)?);
        }
        let text = public_text(app, identity, namespace, ranges.clone().unwrap_or_default()).await?;
        for pod in observations.pods.iter_mut().filter(|pod| pod.namespace == *namespace) {
            has_hidden |= text.hide_others(pod);
        }
        observations.denied_requests.retain_mut(|request| {
            if request.namespace != *namespace {
                return true;
            }
            if !request.name.is_empty() && !text.has(&request.name) {
                request.name.clear();
                has_hidden = true;
            }
            let is_shown = has_public_target(app, &text, request);
            has_hidden |= !is_shown;
            is_shown
        });
    }
    if has_hidden {
        observations.warnings.push(WARNING.to_owned());
    }
    Ok(())
}

/// The user may list the namespace's pods, or would not have got its observations.
async fn public_text(app: &App, identity: &Identity, namespace: &str, ranges: Vec<Cidr>) -> Result<PublicText, Status> {
    let mut text = PublicText::new(ranges);
    for name in [namespace, "svc", "kubernetes", "default", "kube-system"] {
        text.add_name(name);
    }
    for_each(app, "pods", namespace, |pod| {
        let spec = member(pod, "spec");
        text.add_name(meta::name(pod));
        if let Some(subdomain) = non_empty_str(spec, "subdomain") {
            text.add_name(subdomain);
        }
        text.add_strings(spec);
    })?;
    if may_list(app, identity, "services", namespace).await? {
        for_each(app, "services", namespace, |service| {
            text.add_name(meta::name(service));
            text.add_strings(member(service, "spec"));
        })?;
    }
    if may_list(app, identity, "configmaps", namespace).await? {
        for_each(app, "configmaps", namespace, |map| {
            text.add_name(meta::name(map));
            text.add_strings(member(map, "data"));
        })?;
    }
    Ok(text)
}

/// The addresses of nodes and pods, which the cluster has assigned.
fn cluster_ranges(app: &App) -> Result<Vec<Cidr>, Status> {
    let mut ranges = Vec::new();
    for_each(app, "nodes", "", |node| {
        let pod_cidrs = items(member(node, "spec"), "podCIDRs").iter().filter_map(Value::as_str);
        ranges.extend(pod_cidrs.filter_map(|text| text.parse::<Cidr>().ok()));
        for address in items(member(node, "status"), "addresses") {
            let ip = str_field(address, "address").parse::<std::net::IpAddr>().ok();
            ranges.extend(ip.and_then(|ip| Cidr::containing(ip, ip.family().bits())));
        }
    })?;
    Ok(ranges)
}

/// Whether the server has the request's resource, and its namespace is known to the user.
fn has_public_target(app: &App, text: &PublicText, request: &DeniedRequest) -> bool {
    let (plural, subresource) = request.resource.split_once('/').unwrap_or((&request.resource, ""));
    let catalog = app.kinds.catalog();
    let mut kinds = catalog.served().filter(|kind| kind.group == request.group && kind.plural == plural);
    let is_served =
        kinds.any(|kind| subresource.is_empty() || kind.subresources.iter().any(|it| it.name == subresource));
    is_served && (request.resource_namespace.is_empty() || text.has(&request.resource_namespace))
}

async fn may_list(app: &App, identity: &Identity, resource: &str, namespace: &str) -> Result<bool, Status> {
    let list =
        Attributes::Resource { verb: "list", group: "", version: "v1", resource, subresource: "", namespace, name: "" };
    is_allowed_locally(&app.authz, identity, &list).await
}

/// An object that cannot be decoded is skipped, so its text counts as hidden.
fn for_each(app: &App, plural: &str, namespace: &str, mut visit: impl FnMut(&Value)) -> Result<(), Status> {
    let snapshot = app.storage.store.snapshot();
    let range = keys::collection(core(plural), namespace);
    for kv in snapshot.range(&range.start, &range.end) {
        let kv = kv?;
        if let Ok(object) = codec::decode(&kv.value, kv.mod_revision) {
            visit(&object);
        }
    }
    Ok(())
}
