//! Discovers the resources of any Kubernetes API server, and resolves their names (client-go's discovery client and
//! REST mapper).

use api::{
    json::{items, str_field},
    resource::{ApiResource, api_version},
};
use serde_json::Value;

use crate::{
    api_reader::{ApiReader, ResponseError},
    client::ACCEPT_JSON,
};

const ACCEPT_AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const ACTION: &str = "discover the API";

/// The resources that a server has, without subresources. `E` is the error of the [`ApiReader`].
pub struct Discovery<E> {
    /// In the server's order of preference.
    entries: Vec<Entry>,
    pub unavailable: Vec<Unavailable<E>>,
}

/// An API version whose resources are unknown or out of date, usually because its extension API server is down.
pub struct Unavailable<E> {
    pub api_version: String,
    pub error: E,
}

struct Entry {
    /// Discovery does not show conversion webhooks, so `has_conversion_webhook` is false.
    resource: ApiResource,
    verbs: Vec<String>,
    singular: String,
    short_names: Vec<String>,
}

impl<E> Default for Discovery<E> {
    fn default() -> Self {
        Discovery { entries: Vec::new(), unavailable: Vec::new() }
    }
}

impl<E: From<ResponseError>> Discovery<E> {
    /// Takes two requests, but needs Kubernetes 1.30. A stale version is unavailable, and keeps its last resources.
    pub async fn aggregated<R: ApiReader<Error = E>>(reader: &R) -> Result<Self, E> {
        let mut discovery = Self::default();
        for path in ["/api", "/apis"] {
            let groups = reader.get_json(path, ACCEPT_AGGREGATED, ACTION).await?;
            for group in items(&groups, "items") {
                discovery.add_aggregated_group(group);
            }
        }
        Ok(discovery)
    }

    /// Works with any release, and takes one request for each API version. A version that the server refuses to
    /// describe is unavailable. Any other failure, or one of the core group, ends the discovery.
    pub async fn legacy<R: ApiReader<Error = E>>(reader: &R) -> Result<Self, E> {
        let groups = reader.get_json("/apis", ACCEPT_JSON, ACTION).await?;
        let mut discovery = Self::of_version(reader, "v1").await?;
        for group in items(&groups, "groups") {
            for version in items(group, "versions") {
                let api_version = str_field(version, "groupVersion");
                match Self::of_version(reader, api_version).await {
                    Ok(found) => discovery.entries.extend(found.entries),
                    Err(error) if R::status_of(&error).is_some() => {
                        discovery.unavailable.push(Unavailable { api_version: api_version.to_owned(), error });
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(discovery)
    }

    /// Discovers one API version, such as `apps/v1`. Works with any release.
    pub async fn of_version<R: ApiReader<Error = E>>(reader: &R, api_version: &str) -> Result<Self, E> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let path = if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{api_version}") };
        let list = reader.get_json(&path, ACCEPT_JSON, &format!("discover {api_version}")).await?;
        let resources = items(&list, "resources").iter().filter(|resource| !str_field(resource, "name").contains('/'));
        let entries = resources.map(|resource| Entry::from_legacy(group, version, resource)).collect();
        Ok(Discovery { entries, unavailable: Vec::new() })
    }

    fn add_aggregated_group(&mut self, group: &Value) {
        let group_name = str_field(&group["metadata"], "name");
        for version in items(group, "versions") {
            let version_name = str_field(version, "version");
            for resource in items(version, "resources") {
                self.entries.push(Entry::from_aggregated(group_name, version_name, resource));
            }
            if version["freshness"] == "Stale" {
                let api_version = api_version(group_name, version_name);
                let error = ResponseError::StaleDiscovery { api_version: api_version.clone() }.into();
                self.unavailable.push(Unavailable { api_version, error });
            }
        }
    }
}

impl<E> Discovery<E> {
    /// The resources that support all of `verbs`, in the server's order of preference.
    pub fn with_verbs(&self, verbs: &[&str]) -> Vec<&ApiResource> {
        let is_supported = |entry: &&Entry| verbs.iter().all(|verb| entry.verbs.iter().any(|it| it == verb));
        self.entries.iter().filter(is_supported).map(|entry| &entry.resource).collect()
    }

    pub fn by_kind(&self, api_version: &str, kind: &str) -> Option<&ApiResource> {
        let mut resources = self.entries.iter().map(|entry| &entry.resource);
        resources.find(|resource| resource.kind == kind && resource.api_version() == api_version)
    }

    /// Resolves `NAME`, `NAME.GROUP` or `NAME.VERSION.GROUP`, as kubectl does.
    pub fn by_name(&self, text: &str) -> Option<&ApiResource> {
        let (name, suffix) = text.split_once('.').unwrap_or((text, ""));
        let mut resources = self.entries.iter().filter(|entry| entry.has_name(name)).map(|entry| &entry.resource);
        resources.find(|resource| {
            resource.group.starts_with(suffix) || suffix.split_once('.') == Some((&*resource.version, &*resource.group))
        })
    }
}

impl Entry {
    fn from_aggregated(group: &str, version: &str, resource: &Value) -> Entry {
        Entry {
            resource: ApiResource {
                group: group.to_owned().into(),
                version: version.to_owned().into(),
                kind: str_field(&resource["responseKind"], "kind").to_owned().into(),
                plural: str_field(resource, "resource").to_owned().into(),
                namespaced: resource["scope"] == "Namespaced",
                has_conversion_webhook: false,
            },
            verbs: strings(resource, "verbs"),
            singular: str_field(resource, "singularResource").to_owned(),
            short_names: strings(resource, "shortNames"),
        }
    }

    fn from_legacy(group: &str, version: &str, resource: &Value) -> Entry {
        Entry {
            resource: ApiResource {
                group: group.to_owned().into(),
                version: version.to_owned().into(),
                kind: str_field(resource, "kind").to_owned().into(),
                plural: str_field(resource, "name").to_owned().into(),
                namespaced: resource["namespaced"] == true,
                has_conversion_webhook: false,
            },
            verbs: strings(resource, "verbs"),
            singular: str_field(resource, "singularName").to_owned(),
            short_names: strings(resource, "shortNames"),
        }
    }

    fn has_name(&self, name: &str) -> bool {
        let names = [&*self.resource.kind, &*self.resource.plural, self.singular.as_str()];
        names.into_iter().chain(self.short_names.iter().map(String::as_str)).any(|it| it.eq_ignore_ascii_case(name))
    }
}

fn strings(object: &Value, key: &str) -> Vec<String> {
    items(object, key).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::api_reader::tests::{Failure, Script};

    fn names(resources: Vec<&ApiResource>) -> Vec<String> {
        resources.into_iter().map(ApiResource::qualified_name).collect()
    }

    async fn legacy_with_failing_group(failure: Failure) -> Result<Discovery<Failure>, Failure> {
        let group = |api_version: &str| json!({"versions": [{"groupVersion": api_version}]});
        let core = json!({"resources": [
            {"name": "pods", "kind": "Pod", "namespaced": true, "verbs": ["create", "list"]},
            {"name": "pods/eviction", "kind": "Eviction", "verbs": ["create"]},
            {"name": "bindings", "kind": "Binding", "verbs": ["create"]},
        ]});
        let apps = json!({"resources": [{"name": "deployments", "kind": "Deployment", "verbs": ["create", "list"]}]});
        let script = Script::new([
            ("/apis", Ok(json!({"groups": [group("example.org/v1"), group("apps/v1")]}))),
            ("/api/v1", Ok(core)),
            ("/apis/example.org/v1", Err(failure)),
            ("/apis/apps/v1", Ok(apps)),
        ]);
        Discovery::legacy(&script).await
    }

    #[tokio::test]
    async fn legacy_discovery_continues_after_a_refused_version() {
        for status in [StatusCode::FORBIDDEN, StatusCode::SERVICE_UNAVAILABLE] {
            let discovery = legacy_with_failing_group(Failure::Status(status)).await.unwrap();
            assert_eq!(names(discovery.with_verbs(&["create"])), ["pods", "bindings", "deployments.apps"]);
            assert_eq!(names(discovery.with_verbs(&["create", "list"])), ["pods", "deployments.apps"]);
            assert!(discovery.by_kind("v1", "Pod").unwrap().namespaced);
            let [unavailable] = discovery.unavailable.as_slice() else { panic!("expected one unavailable version") };
            assert_eq!(unavailable.api_version, "example.org/v1");
            assert_eq!(unavailable.error, Failure::Status(status));
        }
        assert_eq!(legacy_with_failing_group(Failure::NoResponse).await.err(), Some(Failure::NoResponse));
    }

    #[tokio::test]
    async fn aggregated_discovery_resolves_names_as_kubectl_does() {
        let widgets = json!([
            {"resource": "widgets", "singularResource": "wid", "shortNames": ["w"], "responseKind": {"kind": "Widget"}},
        ]);
        let versions = json!([
            {"version": "v2", "resources": widgets, "freshness": "Current"},
            {"version": "v1", "resources": widgets, "freshness": "Stale"},
        ]);
        let groups = json!({"items": [{"metadata": {"name": "example.org"}, "versions": versions}]});
        let script = Script::new([("/api", Ok(json!({"items": []}))), ("/apis", Ok(groups))]);
        let discovery = Discovery::aggregated(&script).await.unwrap();
        for (name, version) in [
            ("widgets", Some("v2")),
            ("WIDGET", Some("v2")),
            ("wid.example", Some("v2")),
            ("w.v1.example.org", Some("v1")),
            ("widgets.apps", None),
            ("gadgets", None),
        ] {
            assert_eq!(discovery.by_name(name).map(|resource| &*resource.version), version, "{name}");
        }
        let [unavailable] = discovery.unavailable.as_slice() else { panic!("expected one unavailable version") };
        assert_eq!(unavailable.api_version, "example.org/v1");
    }
}
