//! Authorization: runs the Node, RBAC and webhook authorizers in order.

pub mod config;
pub mod denial;
pub mod impersonation;
pub mod node;
pub mod node_graph;
pub mod rbac;
mod routes;

use std::{path::PathBuf, sync::Arc};

use kinds::status::Status;
use parking_lot::Mutex;

use self::{
    config::{Authorizer, Authorizers, Decision},
    denial::forbidden,
    node::{ingress::IngressSecrets, volume_secrets::VolumeSecrets},
    node_graph::NodeGraph,
    rbac::{Attributes, RbacIndex},
};
use crate::{
    error::Error,
    observations::denial_log::DenialLog,
    request::{
        info::{RequestInfo, Route, Verb},
        query::Query,
        user::{Identity, MASTERS},
    },
    storage::{
        Storage,
        index::{Freshness, WatchedIndex},
    },
    util::reloadable_file::Reloadable,
};

/// The configured authorizers, and the indexes that they consult.
pub struct Authorization {
    pub storage: Arc<Storage>,
    authorizers: Reloadable<Authorizers>,
    pub modes: AuthorizationModes,
    /// False on a standalone server, which stands in for a kube-apiserver and has no nodes to run Helm on.
    pub protects_helm_jobs: bool,
    pub rbac: WatchedIndex<RbacIndex>,
    node_graph: WatchedIndex<NodeGraph>,
    ingress_secrets: WatchedIndex<IngressSecrets>,
    volume_secrets: WatchedIndex<VolumeSecrets>,
    legacy_impersonators: impersonation::LegacyImpersonators,
    pub denials: Mutex<DenialLog>,
}

/// The built-in authorizers that `--authorization-mode` selects.
#[derive(Clone, Copy, Debug)]
pub struct AuthorizationModes {
    pub node: bool,
    pub rbac: bool,
}

impl Default for AuthorizationModes {
    fn default() -> Self {
        Self { node: true, rbac: true }
    }
}

impl Authorization {
    pub fn load(config_file: Option<PathBuf>, storage: Arc<Storage>) -> Result<Authorization, Error> {
        let authorizers = Reloadable::load(config_file)?;
        Ok(Authorization {
            storage,
            authorizers,
            modes: AuthorizationModes::default(),
            protects_helm_jobs: true,
            rbac: WatchedIndex::default(),
            node_graph: WatchedIndex::default(),
            ingress_secrets: WatchedIndex::default(),
            volume_secrets: WatchedIndex::default(),
            legacy_impersonators: impersonation::LegacyImpersonators::default(),
            denials: Mutex::default(),
        })
    }

    pub fn reload(&self) -> Result<(), String> {
        self.authorizers.reload().map(drop)
    }

    pub async fn watch_config(&self) {
        self.authorizers.watch_for_changes().await;
    }
}

/// Authorizes a request. Returns the reason for a denial, or `None` if it is allowed.
pub async fn denial_reason(
    authz: &Authorization,
    identity: &Identity,
    route: &Route,
    query: &Query,
    attributes: &Attributes<'_>,
) -> Result<Option<String>, Status> {
    let is_health_probe = matches!(route, Route::Health(health) if health.check.is_empty());
    // Cluster-internal and health routes skip RBAC and webhooks: no role may grant a user the Raft or tunnel routes,
    // and no webhook may lock out a node or fail a health probe.
    match route.is_cluster_internal() || is_health_probe || route.authorizes_items() {
        true => node::relations::denial_reason(authz, identity, route, query).await,
        false => run_authorizers(authz, identity, Some((route, query)), attributes, Freshness::Latest).await,
    }
}

/// Checks a permission other than that for the request's own URL, such as `impersonate` or `escalate`. Only RBAC and
/// webhooks are consulted.
pub async fn is_allowed(
    authz: &Authorization,
    identity: &Identity,
    attributes: &Attributes<'_>,
) -> Result<bool, Status> {
    Ok(run_authorizers(authz, identity, None, attributes, Freshness::Latest).await?.is_none())
}

/// Whether the user has every permission, as `cluster-admin` does.
pub async fn is_administrator(authz: &Authorization, identity: &Identity) -> Result<bool, Status> {
    let everything = Attributes::Resource {
        verb: "*",
        group: "*",
        version: "*",
        resource: "*",
        subresource: "",
        namespace: "",
        name: "",
    };
    is_allowed(authz, identity, &everything).await
}

/// Like [`is_allowed`], for a request that checks many permissions and has already taken a read barrier.
pub async fn is_allowed_locally(
    authz: &Authorization,
    identity: &Identity,
    attributes: &Attributes<'_>,
) -> Result<bool, Status> {
    Ok(run_authorizers(authz, identity, None, attributes, Freshness::Local).await?.is_none())
}

/// Whether the user may read every Secret of a namespace, or of all if it is empty. What a Secret's value may have
/// got into, such as an old value in the history, is only for such a user. The caller has taken a read barrier.
pub async fn may_read_secrets(authz: &Authorization, identity: &Identity, namespace: &str) -> Result<bool, Status> {
    Ok(is_allowed_locally(authz, identity, &on_secrets("list", namespace)).await?
        || is_allowed_locally(authz, identity, &on_secrets("get", namespace)).await?)
}

/// The 403 for a user without [`may_read_secrets`]. `reason` says what needs that permission.
pub fn needs_secrets(identity: &Identity, namespace: &str, reason: &str) -> Status {
    forbidden(identity, &on_secrets("get", namespace), reason)
}

fn on_secrets<'a>(verb: &'a str, namespace: &'a str) -> Attributes<'a> {
    Attributes::Resource { verb, group: "", version: "v1", resource: "secrets", subresource: "", namespace, name: "" }
}

/// Requires `create` for a request that turns out to create something: an update or apply of a missing object, or a
/// WebSocket GET into a pod.
pub async fn require_create(authz: &Authorization, identity: &Identity, target: &RequestInfo) -> Result<(), Status> {
    let target = RequestInfo { verb: Verb::Create, ..target.clone() };
    let route = Route::Resource(target.clone());
    let attributes = Attributes::of(&target, &target.name);
    match denial_reason(authz, identity, &route, &Query::parse(None), &attributes).await? {
        None => Ok(()),
        Some(reason) => Err(forbidden(identity, &attributes, &reason)),
    }
}

/// Runs the authorizers until one allows or denies. Returns the reason for a denial, or `None` if the request is
/// allowed. Without a `request`, the Node authorizer is skipped.
async fn run_authorizers(
    authz: &Authorization,
    identity: &Identity,
    request: Option<(&Route, &Query)>,
    attributes: &Attributes<'_>,
    rbac_freshness: Freshness,
) -> Result<Option<String>, Status> {
    if identity.in_group(MASTERS) {
        return Ok(None);
    }
    let mut reasons = Vec::new();
    for authorizer in &authz.authorizers.current().0 {
        match (authorizer, request) {
            (Authorizer::Node, _) if !authz.modes.node => {}
            (Authorizer::Rbac, _) if !authz.modes.rbac => {}
            (Authorizer::Node, None) => {}
            (Authorizer::Node, Some((route, query))) => {
                match node::relations::denial_reason(authz, identity, route, query).await? {
                    Some(reason) => reasons.push(reason),
                    None => return Ok(None),
                }
            }
            (Authorizer::Rbac, _) => {
                if authz
                    .rbac
                    .check_with(rbac_freshness, &authz.storage.store, |rbac| rbac.allows(identity, attributes))
                    .await?
                {
                    return Ok(None);
                }
            }
            (Authorizer::Webhook(webhook), _) => match webhook.authorize(identity, attributes).await {
                Decision::Allow => return Ok(None),
                Decision::Deny(reason) => return Ok(Some(reason)),
                Decision::NoOpinion(reason) => reasons.push(reason),
            },
        }
    }
    reasons.retain(|reason| !reason.is_empty());
    Ok(Some(reasons.join(", ")))
}
