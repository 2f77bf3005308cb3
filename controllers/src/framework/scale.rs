//! Reads the `/scale` subresource of any kind, for the HPA and disruption controllers.

use api::kind::SubresourceAction;
use client::Client;
use http::Method;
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
}

pub async fn get_scale(
    client: &Client,
    namespace: &str,
    api_version: &str,
    kind: &str,
    name: &str,
) -> client::Result<ScaleLookup> {
    let catalog = client.catalog().borrow().clone();
    let kind = catalog.by_kind(api_version, kind).filter(|kind| {
        kind.subresources.iter().any(|subresource| matches!(subresource.action, SubresourceAction::Scale(_)))
    });
    let Some(kind) = kind else { return Ok(ScaleLookup::NotScalable) };
    let target = ObjectRef::named(Resource::of_kind(kind), namespace, name);
    match client.call(Method::GET, target.path() + "/scale", None).await {
        Ok(scale) => Ok(ScaleLookup::Found { target, scale }),
        Err(error) if error.is_not_found() => Ok(ScaleLookup::NotFound(target.resource)),
        Err(error) => Err(error),
    }
}
