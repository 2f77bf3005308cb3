//! Describes a resource as far as a client needs it to list, watch and address objects.

use std::sync::Arc;

use crate::schema::CowStr;

/// A resource in one version, built-in or custom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiResource {
    pub group: CowStr,
    pub version: CowStr,
    pub kind: CowStr,
    pub plural: CowStr,
    pub namespaced: bool,
    /// Reading whole objects may call a webhook, which can be down.
    pub has_conversion_webhook: bool,
}

/// A description of a resource, such as a kind in the API server's catalog.
pub trait AsApiResource {
    fn api_resource(&self) -> ApiResource;
}

impl AsApiResource for ApiResource {
    fn api_resource(&self) -> ApiResource {
        self.clone()
    }
}

impl<T: AsApiResource> AsApiResource for Arc<T> {
    fn api_resource(&self) -> ApiResource {
        T::api_resource(self)
    }
}

impl ApiResource {
    pub fn api_version(&self) -> String {
        api_version(&self.group, &self.version)
    }

    /// `pods` or `deployments.apps`.
    pub fn qualified_name(&self) -> String {
        qualified_name(&self.group, &self.plural)
    }
}

/// `v1` or `apps/v1`.
pub fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// `pods` or `deployments.apps`, as messages and store keys name a resource.
pub fn qualified_name(group: &str, plural: &str) -> String {
    if group.is_empty() { plural.to_owned() } else { format!("{plural}.{group}") }
}
