//! Serves what nodes and servers have recently seen, for the doctor. See `docs/design/observations.md`.
//!
//! Invariant: a user gets only the namespaces in which they may list pods and read their logs. Disks name
//! the claims of all namespaces, so they need the right to read the kubelets' stats. Text that may have come
//! from a Secret needs the right to read the namespace's Secrets.

pub mod denial_log;
mod denied_requests;
mod node_reports;
mod public_text;
mod redaction;
mod store_breakdown;

use std::collections::BTreeSet;

use api::cluster_api::observations::Observations;
use axum::body::Body;
use http::{Response, StatusCode};
use kinds::{catalog::core, status::Status};

use crate::{
    app::App,
    authz::{denial::forbidden, is_allowed_locally, rbac::Attributes},
    egress::node_fanout,
    pki::SERVER_CLIENT_USER,
    request::{query::Query, user::Identity},
    response,
};

/// Bounds the URL. With more namespaces, nodes and servers are asked for all.
const MAX_LISTED_NAMESPACES: usize = 32;

pub async fn respond(app: &App, identity: &Identity, query: &Query) -> Result<Response<Body>, Status> {
    query.reject_unknown(&["namespace"])?;
    app.storage.read_barrier().await?;
    let mut observations = Observations::default();
    let namespaces = visible_namespaces(app, identity, query, &mut observations.warnings).await?;
    observations.denied_requests = denied_requests::local(&app.authz, &namespaces).await?;
    // Another server asks only for this one's share.
    if identity.user == SERVER_CLIENT_USER || namespaces.is_empty() {
        return response::message(StatusCode::OK, &observations);
    }

    observations.store = store_breakdown::collect(&app.authz, &app.storage, identity).await?;
    let selection = selection(&namespaces);
    let path = format!("/observations{selection}");
    let nodes = node_fanout::all_nodes(&app.storage)?;
    let (reports, ()) = tokio::join!(
        node_fanout::get::<Observations>(&app.egress, nodes, &path),
        denied_requests::add_from_peers(app, &selection, &mut observations)
    );
    observations.warnings.extend(reports.warnings);
    observations.denied_requests.retain(|request| namespaces.contains(&request.namespace));
    let kubelet_stats = Attributes::Resource {
        verb: "get",
        group: "",
        version: "v1",
        resource: "nodes",
        subresource: "proxy",
        namespace: "",
        name: "",
    };
    let may_see_disks = is_allowed_locally(&app.authz, identity, &kubelet_stats).await?;
    let mut failures = Vec::new();
    let mut traffic = Vec::new();
    for (node, mut report) in reports.by_node {
        for pod in report.pods.into_iter().filter(|pod| namespaces.contains(&pod.namespace)) {
            let stored = app.storage.find(core("pods"), &pod.namespace, &pod.name)?;
            if stored.is_some_and(|stored| node_reports::is_own_pod(&node, &pod, &stored)) {
                observations.pods.push(pod);
            }
        }
        if may_see_disks {
            observations.disks.extend(node_reports::disks(&node, report.disks));
        }
        report.ingress_failures.retain(|failure| namespaces.contains(&failure.namespace));
        failures.append(&mut report.ingress_failures);
        traffic.extend(report.traffic.into_iter().filter(|it| namespaces.contains(&it.namespace)));
        observations.warnings.extend(node_reports::warnings(&node, &report.warnings));
    }
    for failure in node_reports::merge_failures(failures) {
        let route =
            Route { kind: &failure.kind, namespace: &failure.namespace, name: &failure.name, uid: &failure.uid };
        if is_route_visible(app, identity, route).await? {
            observations.ingress_failures.push(failure);
        }
    }
    for traffic in node_reports::merge_traffic(traffic) {
        let route =
            Route { kind: &traffic.kind, namespace: &traffic.namespace, name: &traffic.name, uid: &traffic.uid };
        if is_route_visible(app, identity, route).await? {
            observations.traffic.push(traffic);
        }
    }
    redaction::apply(app, identity, &mut observations).await?;
    response::message(StatusCode::OK, &observations)
}

/// Returns the existing namespaces that the query selects and the user may see. Naming another one is forbidden.
async fn visible_namespaces(
    app: &App,
    identity: &Identity,
    query: &Query,
    warnings: &mut Vec<String>,
) -> Result<BTreeSet<String>, Status> {
    let mut existing = BTreeSet::from_iter(app.storage.names(core("namespaces"))?);
    let named: BTreeSet<&str> = query.all("namespace").filter(|name| !name.is_empty()).collect();
    if named.len() > MAX_LISTED_NAMESPACES {
        return Err(Status::bad_request(format!("namespace may be given at most {MAX_LISTED_NAMESPACES} times")));
    }
    for namespace in &named {
        if let Some(permission) = missing_permission(app, identity, namespace).await? {
            return Err(forbidden(identity, &permission, ""));
        }
    }
    existing.retain(|namespace| named.is_empty() || named.contains(namespace.as_str()));
    if !named.is_empty() || missing_permission(app, identity, "").await?.is_none() {
        return Ok(existing);
    }
    let mut visible = BTreeSet::new();
    let mut lacks_logs = false;
    for namespace in &existing {
        match missing_permission(app, identity, namespace).await? {
            Some(permission) => lacks_logs |= matches!(permission, Attributes::Resource { subresource: "log", .. }),
            None => _ = visible.insert(namespace.clone()),
        }
    }
    if lacks_logs {
        warnings.push("the namespaces in which this user may not get pods/log are left out".to_owned());
    }
    Ok(visible)
}

async fn missing_permission<'a>(
    app: &App,
    identity: &Identity,
    namespace: &'a str,
) -> Result<Option<Attributes<'a>>, Status> {
    for (verb, subresource) in [("list", ""), ("get", "log")] {
        let permission =
            Attributes::Resource { verb, group: "", version: "v1", resource: "pods", subresource, namespace, name: "" };
        if !is_allowed_locally(&app.authz, identity, &permission).await? {
            return Ok(Some(permission));
        }
    }
    Ok(None)
}

struct Route<'a> {
    kind: &'a str,
    namespace: &'a str,
    name: &'a str,
    uid: &'a str,
}

/// Whether the route still exists, and the user may list its kind.
async fn is_route_visible(app: &App, identity: &Identity, route: Route<'_>) -> Result<bool, Status> {
    let group = if route.kind == "Ingress" { "networking.k8s.io" } else { api::net::gateway::GROUP };
    let catalog = app.kinds.catalog();
    let Some(kind) = catalog.served().find(|kind| kind.group == group && kind.kind == route.kind) else {
        return Ok(false);
    };
    let namespace = route.namespace;
    if app.storage.find(kind, namespace, route.name)?.is_none_or(|stored| api::meta::uid(&stored) != route.uid) {
        return Ok(false);
    }
    let list = Attributes::Resource {
        verb: "list",
        group,
        version: &kind.version,
        resource: &kind.plural,
        subresource: "",
        namespace,
        name: "",
    };
    is_allowed_locally(&app.authz, identity, &list).await
}

/// Returns the query for nodes and other servers. The names of stored namespaces need no escaping.
fn selection(namespaces: &BTreeSet<String>) -> String {
    if namespaces.len() > MAX_LISTED_NAMESPACES {
        return String::new();
    }
    let parameters: Vec<String> = namespaces.iter().map(|namespace| format!("namespace={namespace}")).collect();
    format!("?{}", parameters.join("&"))
}
