//! The resources that the server has, from aggregated discovery.

use anyhow::{Context, Result};
use serde_json::Value;

use super::reader::{Reader, encode};

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

#[derive(Default)]
pub struct Discovery {
    /// In the server's order of preference.
    pub resources: Vec<ApiResource>,
}

pub struct ApiResource {
    pub group: String,
    pub api_version: String,
    pub kind: String,
    pub plural: String,
    pub is_namespaced: bool,
    /// Whether it has stored objects, unlike reviews and metrics.
    pub is_stored: bool,
    /// The singular and the short names.
    aliases: Vec<String>,
}

impl ApiResource {
    pub fn path(&self, namespace: Option<&str>) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        let scope = namespace.filter(|_| self.is_namespaced).map(|name| format!("/namespaces/{}", encode(name)));
        format!("/{root}/{}{}/{}", self.api_version, scope.unwrap_or_default(), self.plural)
    }
}

impl Discovery {
    pub async fn fetch(reader: &Reader) -> Result<Discovery> {
        let mut resources = Vec::new();
        for path in ["/api", "/apis"] {
            let body = reader.get(path, AGGREGATED, "discover the API").await?;
            let groups: Value = serde_json::from_slice(&body).context("cannot discover the API")?;
            for group in items(&groups["items"]) {
                let name = text(&group["metadata"]["name"]);
                for version in items(&group["versions"]) {
                    resources.extend(items(&version["resources"]).map(|resource| ApiResource {
                        group: name.clone(),
                        api_version: api::resource::api_version(&name, &text(&version["version"])),
                        kind: text(&resource["responseKind"]["kind"]),
                        plural: text(&resource["resource"]),
                        is_namespaced: resource["scope"] == "Namespaced",
                        is_stored: items(&resource["verbs"]).any(|verb| verb == "delete"),
                        aliases:
                            items(&resource["shortNames"]).chain([&resource["singularResource"]]).map(text).collect(),
                    }));
                }
            }
        }
        Ok(Discovery { resources })
    }

    pub fn by_kind(&self, api_version: &str, kind: &str) -> Option<&ApiResource> {
        self.resources.iter().find(|resource| resource.api_version == api_version && resource.kind == kind)
    }

    /// Resolves `NAME`, `NAME.GROUP` or `NAME.VERSION.GROUP`, as kubectl does.
    pub fn by_name(&self, text: &str) -> Option<&ApiResource> {
        let (name, suffix) = text.split_once('.').unwrap_or((text, ""));
        let api_version = suffix.split_once('.').map(|(version, group)| api::resource::api_version(group, version));
        self.resources.iter().find(|resource| {
            (resource.group.starts_with(suffix) || api_version.as_ref() == Some(&resource.api_version))
                && resource
                    .aliases
                    .iter()
                    .chain([&resource.kind, &resource.plural])
                    .any(|it| it.eq_ignore_ascii_case(name))
        })
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
