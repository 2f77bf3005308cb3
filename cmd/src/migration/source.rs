//! Reads everything that may be copied from a cluster. It sends only GET requests.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use api::json::{items, str_field};
use reqwest::StatusCode;
use serde_json::{Value, json};

use super::{
    cluster::{Cluster, Resource, status_of},
    object::{CRD, defined_kind, group_kind},
    scope, select,
};
use crate::cli::output::one_line;

#[derive(Default)]
pub struct Source {
    pub objects: Vec<Value>,
    /// Why each kind or API that is missing from `objects` could not be read.
    pub unread: Vec<String>,
}

impl Source {
    /// Reads the whole cluster if `namespaces` is empty.
    pub async fn read(cluster: &Cluster, namespaces: &[String]) -> Result<Source> {
        let mut source = Source::default();
        // The metrics APIs store nothing.
        let unavailable = cluster.unavailable.iter().filter(|(version, _)| !version.contains("metrics.k8s.io/"));
        source.unread.extend(unavailable.map(|(_, error)| one_line(error)));
        if let Some(definitions) = cluster.resources.iter().find(|resource| resource.group_kind() == CRD) {
            source.list(cluster, definitions, "").await?;
        }
        for name in namespaces {
            let found = cluster.get(&namespace(name)).await?;
            source.objects.push(found.with_context(|| format!("--namespace: the source has no namespace {name}"))?);
        }
        for resource in choose_versions(&cluster.resources, &source.objects) {
            if namespaces.is_empty() || (!resource.is_namespaced && scope::can_be_needed(resource.group_kind())) {
                source.list(cluster, resource, "").await?;
            } else if resource.is_namespaced {
                for name in namespaces {
                    source.list(cluster, resource, name).await?;
                }
            }
        }
        Ok(source)
    }

    async fn list(&mut self, cluster: &Cluster, resource: &Resource, namespace: &str) -> Result<()> {
        match cluster.list(resource, namespace).await {
            Ok(objects) => self.objects.extend(objects),
            Err(error) => match status_of(&error) {
                None | Some(StatusCode::UNAUTHORIZED) => return Err(error),
                Some(StatusCode::FORBIDDEN) => {
                    let place = if namespace.is_empty() { "the cluster" } else { namespace };
                    self.unread.push(format!("{} objects in {place}: forbidden for this user", resource.kind));
                }
                Some(_) => self.unread.push(one_line(&error)),
            },
        }
        Ok(())
    }
}

pub fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

/// Picks one version of each kind to read. For a custom resource that is the storage version, which the target accepts
/// before the conversion webhook runs.
fn choose_versions<'a>(resources: &'a [Resource], objects: &[Value]) -> Vec<&'a Resource> {
    let mut chosen = BTreeMap::new();
    for resource in resources.iter().filter(|it| it.group_kind() != CRD && !select::is_cluster_state(it.group_kind())) {
        let kind = resource.group_kind();
        let crd = objects.iter().find(|object| group_kind(object) == CRD && defined_kind(object) == kind);
        let stored = crd.and_then(|crd| items(&crd["spec"], "versions").iter().find(|it| it["storage"] == true));
        let is_stored = stored.map(|it| str_field(it, "name")) == resource.api_version.rsplit('/').next();
        if is_stored || !chosen.contains_key(&kind) {
            chosen.insert(kind, resource);
        }
    }
    chosen.into_values().collect()
}
