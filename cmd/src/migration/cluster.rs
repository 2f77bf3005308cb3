//! Reads and writes objects of any kind, in any Kubernetes cluster.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::{
    json::{items, items_mut, str_field},
    meta,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, RequestBuilder, StatusCode, header::CONTENT_TYPE};
use serde_json::Value;

use super::object::{GroupKind, ObjectId};
use crate::util::admin_client::{AdminClient, RequestError};

/// As in kubectl.
const PAGE_SIZE: usize = 500;
/// For a throttled request, and for a list whose continue token expires.
const MAX_ATTEMPTS: usize = 4;
const THROTTLE_DELAY: Duration = Duration::from_secs(1);
/// Longer than the API server's own limit, so that its error is reported.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');

pub struct Cluster {
    pub admin: AdminClient,
    /// Those that can be listed and created, in the server's order of preference.
    pub resources: Vec<Resource>,
    /// The API versions whose discovery failed, each with its error.
    pub unavailable: Vec<(String, anyhow::Error)>,
}

pub struct Resource {
    pub api_version: String,
    pub kind: String,
    pub is_namespaced: bool,
    plural: String,
}

impl Resource {
    pub fn group_kind(&self) -> GroupKind<'_> {
        (self.api_version.split_once('/').map_or("", |(group, _)| group), &self.kind)
    }

    fn path(&self, namespace: &str) -> String {
        let root = version_path(&self.api_version);
        if self.is_namespaced && !namespace.is_empty() {
            format!("{root}/namespaces/{}/{}", encode(namespace), self.plural)
        } else {
            format!("{root}/{}", self.plural)
        }
    }
}

impl Cluster {
    /// Discovers each API version separately, because clusters before 1.30 lack aggregated discovery v2.
    pub async fn connect(admin: AdminClient) -> Result<Cluster> {
        let mut cluster = Cluster { admin, resources: Vec::new(), unavailable: Vec::new() };
        let groups = cluster.read("/apis", "discover the API").await?;
        cluster.discover("v1").await?;
        for version in items(&groups, "groups").iter().flat_map(|group| items(group, "versions")) {
            let api_version = str_field(version, "groupVersion");
            match cluster.discover(api_version).await {
                Err(error) if status_of(&error).is_some() => cluster.unavailable.push((api_version.to_owned(), error)),
                result => result?,
            }
        }
        Ok(cluster)
    }

    /// Updates the resources of one API version.
    pub async fn discover(&mut self, api_version: &str) -> Result<()> {
        let list = self.read(&version_path(api_version), &format!("discover {api_version}")).await?;
        self.resources.retain(|resource| resource.api_version != api_version);
        for resource in items(&list, "resources") {
            if ["list", "create"].iter().all(|verb| items(resource, "verbs").iter().any(|it| it == verb)) {
                self.resources.push(Resource {
                    api_version: api_version.to_owned(),
                    kind: str_field(resource, "kind").to_owned(),
                    is_namespaced: resource["namespaced"] == true,
                    plural: str_field(resource, "name").to_owned(),
                });
            }
        }
        Ok(())
    }

    /// Lists one namespace, or all if `namespace` is empty.
    pub async fn list(&self, resource: &Resource, namespace: &str) -> Result<Vec<Value>> {
        for _ in 1..MAX_ATTEMPTS {
            match self.list_pages(resource, namespace).await {
                Err(error) if status_of(&error) == Some(StatusCode::GONE) => {}
                result => return result,
            }
        }
        self.list_pages(resource, namespace).await
    }

    /// Gets the object that has the type, namespace and name of `object`.
    pub async fn get(&self, object: &Value) -> Result<Option<Value>> {
        match self.read(&self.object_path(object)?, &format!("get {}", ObjectId::of(object))).await {
            Err(error) if status_of(&error) == Some(StatusCode::NOT_FOUND) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns false if the object exists.
    pub async fn create(&self, object: &Value) -> Result<bool> {
        self.create_as(object, "minik8s").await
    }

    /// Validation is strict, so that no field is dropped silently.
    pub async fn create_as(&self, object: &Value, manager: &str) -> Result<bool> {
        let path = self.resource(object)?.path(meta::namespace(object));
        let request =
            self.admin.request(Method::POST, &format!("{path}?fieldValidation=Strict&fieldManager={manager}"));
        match self.send(request.json(object), &format!("create {}", ObjectId::of(object))).await {
            Err(error) if status_of(&error) == Some(StatusCode::CONFLICT) && self.get(object).await?.is_some() => {
                Ok(false)
            }
            result => result.map(|_| true),
        }
    }

    pub async fn merge_patch(&self, object: &Value, patch: &Value) -> Result<()> {
        let request = self.admin.request(Method::PATCH, &format!("{}?fieldManager=minik8s", self.object_path(object)?));
        let request = request.header(CONTENT_TYPE, "application/merge-patch+json").body(patch.to_string());
        self.send(request, &format!("update {}", ObjectId::of(object))).await.map(drop)
    }

    pub fn resource(&self, object: &Value) -> Result<&Resource> {
        let (api_version, kind) = (str_field(object, "apiVersion"), str_field(object, "kind"));
        let resource = self.resources.iter().find(|it| it.api_version == api_version && it.kind == kind);
        resource
            .with_context(|| format!("{}: the cluster does not serve this kind in {api_version}", ObjectId::of(object)))
    }

    fn object_path(&self, object: &Value) -> Result<String> {
        Ok(format!("{}/{}", self.resource(object)?.path(meta::namespace(object)), encode(meta::name(object))))
    }

    async fn list_pages(&self, resource: &Resource, namespace: &str) -> Result<Vec<Value>> {
        let (path, action) = (resource.path(namespace), format!("list {}", resource.plural));
        let (mut objects, mut token) = (Vec::new(), String::new());
        loop {
            let mut page = self.read(&format!("{path}?limit={PAGE_SIZE}&continue={token}"), &action).await?;
            for object in items_mut(&mut page, "items") {
                ensure!(!meta::name(object).is_empty(), "cannot {action}: an object in the response has no name");
                object["apiVersion"] = resource.api_version.as_str().into();
                object["kind"] = resource.kind.as_str().into();
                objects.push(object.take());
            }
            match encode(str_field(&page["metadata"], "continue")) {
                next if next.is_empty() => return Ok(objects),
                next if next == token => bail!("cannot {action}: the server returned the same page again"),
                next => token = next,
            }
        }
    }

    async fn read(&self, path: &str, action: &str) -> Result<Value> {
        let body = self.send(self.admin.request(Method::GET, path), action).await?;
        serde_json::from_slice(&body).with_context(|| format!("cannot {action}: the response is not valid JSON"))
    }

    async fn send(&self, request: RequestBuilder, action: &str) -> Result<Vec<u8>> {
        let request = request.timeout(REQUEST_TIMEOUT);
        for _ in 1..MAX_ATTEMPTS {
            let Some(attempt) = request.try_clone() else { break };
            match self.admin.send(attempt, action).await {
                Err(error) if status_of(&error) == Some(StatusCode::TOO_MANY_REQUESTS) => {}
                result => return result,
            }
            tokio::time::sleep(THROTTLE_DELAY).await;
        }
        self.admin.send(request, action).await
    }
}

/// Returns the status with which the server refused a request.
pub fn status_of(error: &anyhow::Error) -> Option<StatusCode> {
    error.downcast_ref::<RequestError>()?.status
}

fn version_path(api_version: &str) -> String {
    format!("/{}/{api_version}", if api_version.contains('/') { "apis" } else { "api" })
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}
