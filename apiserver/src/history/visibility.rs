//! Decides which records a user may see, by the permissions that the user has now.

use std::collections::{BTreeMap, BTreeSet};

use api::cluster_api::history::Entry;
use kinds::status::Status;

use super::{capture::namespace_uid, filter::Filter, record::decode};
use crate::{
    app::App,
    authz::{self, rbac::Attributes},
    replicated_log::record::{Header, Record},
    request::user::Identity,
};

const EVENTS: &str = "events";
const NAMESPACES: &str = "namespaces";

/// The namespaces to authorize, by resource.
#[derive(Default)]
pub struct Scopes(BTreeMap<String, BTreeSet<String>>);

impl Scopes {
    pub fn add(&mut self, resource: &str, namespace: &str) {
        if !self.0.get(resource).is_some_and(|namespaces| namespaces.contains(namespace)) {
            self.0.entry(resource.to_owned()).or_default().insert(namespace.to_owned());
        }
    }
}

pub struct Visibility {
    /// By resource and namespace.
    records: BTreeMap<String, BTreeMap<String, Grant>>,
    /// The namespaces whose Secrets the user may read.
    secrets: BTreeMap<String, Grant>,
}

/// `None` is no restriction.
#[derive(Default)]
struct Grant {
    namespace_uid: Option<String>,
    name: Option<String>,
}

impl Grant {
    fn covers_namespace(&self, header: &Header<'_>) -> bool {
        self.namespace_uid.as_ref().is_none_or(|uid| uid == header.namespace_uid)
    }
}

impl Visibility {
    /// The caller has taken a read barrier.
    pub async fn resolve(app: &App, user: &Identity, filter: &Filter, scopes: Scopes) -> Result<Visibility, Status> {
        let mut resources = BTreeMap::new();
        for (resource, namespaces) in scopes.0 {
            let access = Access { app, user, resource: &resource };
            let lists_all = access.may_list("").await?;
            let mut grants = BTreeMap::new();
            for namespace in namespaces {
                let grant = if lists_all { Some(Grant::default()) } else { access.grant(&namespace, filter).await? };
                grants.extend(grant.map(|grant| (namespace, grant)));
                tokio::task::consume_budget().await;
            }
            resources.insert(resource, grants);
        }
        let namespaces: BTreeSet<String> = resources.values().flat_map(BTreeMap::keys).cloned().collect();
        Ok(Visibility { records: resources, secrets: secret_grants(app, user, namespaces).await? })
    }

    /// Decodes a record, if the user may see it.
    pub fn entry(&self, record: &Record<'_>) -> Option<Entry> {
        let grant = self.records.get(record.header.resource)?.get(record.header.namespace)?;
        if !grant.covers_namespace(&record.header) {
            return None;
        }
        decode(record).filter(|entry| grant.name.as_ref().is_none_or(|name| *name == entry.object.name))
    }

    /// Whether the user may see all values of a record.
    pub fn shows_values(&self, header: &Header<'_>) -> bool {
        self.secrets.get(header.namespace).is_some_and(|grant| grant.covers_namespace(header))
    }

    /// The namespaces in which the user sees the messages of existing Events only.
    pub fn limited_to_live_events(&self) -> impl Iterator<Item = &str> {
        self.listable(EVENTS).into_iter().filter(move |namespace| !self.secrets.contains_key(*namespace))
    }

    /// The namespaces of the scopes in which the user may list a resource.
    pub fn listable(&self, resource: &str) -> Vec<&str> {
        let grants = self.records.get(resource).into_iter().flatten();
        grants.filter(|(_, grant)| grant.name.is_none()).map(|(namespace, _)| namespace.as_str()).collect()
    }
}

/// The values of cluster-scoped objects and of deleted namespaces need the permission in all namespaces.
async fn secret_grants(
    app: &App,
    user: &Identity,
    namespaces: BTreeSet<String>,
) -> Result<BTreeMap<String, Grant>, Status> {
    let reads_all = authz::may_read_secrets(&app.authz, user, "").await?;
    let mut grants = BTreeMap::new();
    for namespace in namespaces {
        if reads_all {
            grants.insert(namespace, Grant::default());
            continue;
        }
        let uid = namespace_uid(&app.storage.store.snapshot(), &namespace);
        if uid.is_some() && authz::may_read_secrets(&app.authz, user, &namespace).await? {
            grants.insert(namespace, Grant { namespace_uid: uid, name: None });
        }
    }
    Ok(grants)
}

/// One user's access to one resource.
#[derive(Clone, Copy)]
struct Access<'a> {
    app: &'a App,
    user: &'a Identity,
    resource: &'a str,
}

impl Access<'_> {
    /// For a user who may not list the resource in all namespaces.
    async fn grant(self, namespace: &str, filter: &Filter) -> Result<Option<Grant>, Status> {
        let current_uid = || namespace_uid(&self.app.storage.store.snapshot(), namespace);
        let uid = current_uid();
        if uid.is_none() && !namespace.is_empty() {
            return Ok(None);
        }
        // `get` reveals only an object that the query names. An Event's entry has the name of another object.
        let name = match self.resource {
            EVENTS => None,
            NAMESPACES => filter.namespace.as_ref().or(filter.name.as_ref()).filter(|name| *name == namespace),
            _ => filter.name.as_ref(),
        };
        let scope = if self.resource == NAMESPACES { "" } else { namespace };
        let name = match name {
            _ if !scope.is_empty() && self.may_list(scope).await? => None,
            Some(name) if self.allows("get", scope, name).await? => Some(name.clone()),
            _ => return Ok(None),
        };
        // The permission could be from a namespace that has replaced this one meanwhile.
        Ok((uid == current_uid()).then_some(Grant { namespace_uid: uid, name }))
    }

    async fn may_list(self, namespace: &str) -> Result<bool, Status> {
        let alias = Access { resource: "events.events.k8s.io", ..self };
        Ok(self.allows("list", namespace, "").await?
            || self.resource == EVENTS && alias.allows("list", namespace, "").await?)
    }

    async fn allows(self, verb: &str, namespace: &str, name: &str) -> Result<bool, Status> {
        let (resource, group) = self.resource.split_once('.').unwrap_or((self.resource, ""));
        let attributes = Attributes::Resource { verb, group, version: "*", resource, subresource: "", namespace, name };
        authz::is_allowed_locally(&self.app.authz, self.user, &attributes).await
    }
}
