//! Reads the `/scale` subresource of any namespaced kind, for the HPA and disruption controllers.

use std::sync::Arc;

use client::Client;
use http::Method;
use kinds::{
    catalog::Catalog,
    kind::{Kind, SubresourceAction},
};
use serde_json::Value;

use crate::framework::plan::{ObjectRef, Resource};

pub enum ScaleLookup {
    Found {
        target: ObjectRef,
        scale: Value,
    },
    /// No object of this resource has the name.
    NotFound(Resource),
    /// The kind is not served, or has no scale subresource.
    NotScalable,
    /// The kind is cluster-scoped, so a reference from a namespace must not reach it.
    ClusterScoped,
}

pub async fn get_scale(
    client: &Client,
    catalog: &Catalog,
    namespace: &str,
    api_version: &str,
    kind: &str,
    name: &str,
) -> client::Result<ScaleLookup> {
    let Some(kind) = scalable_kind(catalog, api_version, kind) else { return Ok(ScaleLookup::NotScalable) };
    if !kind.namespaced() {
        return Ok(ScaleLookup::ClusterScoped);
    }
    let target = ObjectRef::named(Resource::of_kind(kind), namespace, name);
    match client.call(Method::GET, target.path() + "/scale", None).await {
        Ok(scale) => Ok(ScaleLookup::Found { target, scale }),
        Err(error) if error.is_not_found() => Ok(ScaleLookup::NotFound(target.resource)),
        Err(error) => Err(error),
    }
}

/// Returns the served versions of a referenced kind, the named one first. A reference outlives the version it names.
pub fn versions_of<'c>(catalog: &'c Catalog, api_version: &str, kind: &str) -> Vec<&'c Arc<Kind>> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let mut versions: Vec<_> = catalog.served().filter(|served| served.group == group && served.kind == kind).collect();
    versions.sort_by_key(|served| served.version != version);
    versions
}

fn scalable_kind<'c>(catalog: &'c Catalog, api_version: &str, kind: &str) -> Option<&'c Arc<Kind>> {
    versions_of(catalog, api_version, kind).into_iter().find(|kind| {
        kind.subresources.iter().any(|subresource| matches!(subresource.action, SubresourceAction::Scale(_)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_target_by_group_and_kind() {
        for (api_version, kind, expected) in [
            ("apps/v1beta1", "Deployment", Some("apps/v1")),
            ("apps/v1beta2", "StatefulSet", Some("apps/v1")),
            ("", "ReplicationController", Some("v1")),
            ("extensions/v1beta1", "Deployment", None),
            ("apps/v1", "DaemonSet", None),
        ] {
            let found = scalable_kind(kinds::catalog::built_in(), api_version, kind).map(|kind| kind.api_version());
            assert_eq!(found.as_deref(), expected, "{api_version} {kind}");
        }
    }
}
