//! A client for a cluster behind `kubectl proxy`, and the requests built from its discovery data.

use std::{borrow::Cow, collections::HashMap, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use reqwest::{Client, Method, RequestBuilder};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::mutation::Change;

const DISCOVERY_ACCEPT: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/// Long enough for a namespace to get its service account, or for an object to be deleted.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Controllers count as idle after this long without a change. It exceeds the sync period of Kubernetes'
/// PersistentVolume controller.
const SETTLE_TIME: Duration = Duration::from_secs(16);

pub struct Cluster {
    client: Client,
    user: Option<String>,
}

/// A request that is sent to both clusters.
#[derive(Deserialize, Serialize)]
pub struct Request {
    pub method: Cow<'static, str>,
    pub path: String,
    pub content_type: Cow<'static, str>,
    pub accept: Cow<'static, str>,
    pub body: Value,
    /// Describes the request without object-specific values, such as `Pod PATCH spec.hostname text merge:`.
    /// Differences are grouped by it, and `KNOWN_DIFFERENCES` matches fragments of it.
    pub what: String,
    /// The mutated value as JSON, shown with a difference. Empty for a read.
    pub example: String,
}

impl Cluster {
    pub fn connect(socket: &Path, user: Option<&str>) -> Result<Cluster> {
        let client = Client::builder().unix_socket(socket).timeout(TIMEOUT).build();
        let client = client.with_context(|| socket.display().to_string())?;
        Ok(Cluster { client, user: user.map(str::to_owned) })
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<(&str, &Value)>,
    ) -> Result<(u16, Value)> {
        send_request(self.request(method, path, accept, body)).await
    }

    fn request(&self, method: Method, path: &str, accept: &str, body: Option<(&str, &Value)>) -> RequestBuilder {
        let mut request = self.client.request(method, format!("http://localhost{path}")).header("accept", accept);
        if let Some((content_type, body)) = body {
            request = request.header("content-type", content_type).body(body.to_string());
        }
        request
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        let (code, response) = self.send(Method::GET, path, "application/json", None).await?;
        ensure!(code == 200, "{path}: {response}");
        Ok(response)
    }

    /// Sends a request, impersonating the configured user if there is one.
    pub async fn execute(&self, request: &Request) -> Result<(u16, Value)> {
        let method = Method::from_bytes(request.method.as_bytes())?;
        let body = (method != Method::GET).then_some((&*request.content_type, &request.body));
        let mut builder = self.request(method, &request.path, &request.accept, body);
        if let Some(user) = &self.user {
            builder = builder.header("impersonate-user", user.as_str());
        }
        send_request(builder).await
    }

    /// Creates the namespace and the objects that updates apply to, named `d-N` by their index. An object may be
    /// rejected, since some kinds do not allow such a name. Its updates then find no object.
    pub async fn prepare(&self, namespace: &str, kinds: &Kinds, objects: &[Value]) -> Result<()> {
        let body = json!({"metadata": {"name": namespace}});
        let created = self.send(Method::POST, "/api/v1/namespaces", "application/json", Some((JSON, &body))).await?;
        ensure!(created.0 == 201, "{}", created.1);
        let account = format!("/api/v1/namespaces/{namespace}/serviceaccounts/default");
        self.wait_for_status(&account, 200).await?;
        for (number, object) in objects.iter().enumerate() {
            let (mut object, path) = (object.clone(), kinds.collection(object, namespace)?);
            object["metadata"]["name"] = object_name(number).into();
            self.send(Method::POST, &path, "application/json", Some((JSON, &object))).await?;
        }
        self.settle(namespace, kinds, objects).await
    }

    /// Waits until controllers have stopped changing the new objects.
    async fn settle(&self, namespace: &str, kinds: &Kinds, objects: &[Value]) -> Result<()> {
        let settled = async {
            let mut previous = Vec::new();
            loop {
                let mut current = Vec::new();
                for (number, object) in objects.iter().enumerate() {
                    let path = format!("{}/{}", kinds.collection(object, namespace)?, object_name(number));
                    let (_, mut found) = self.send(Method::GET, &path, JSON, None).await?;
                    current.push(found["metadata"]["resourceVersion"].take());
                }
                if current == previous {
                    return anyhow::Ok(());
                }
                previous = current;
                tokio::time::sleep(SETTLE_TIME).await;
            }
        };
        tokio::time::timeout(SETTLE_TIME * 10, settled).await.context("the objects never stopped changing")?
    }

    /// Deletes the prepared objects and their namespace.
    pub async fn clear(&self, namespace: &str, kinds: &Kinds, objects: &[Value]) -> Result<()> {
        for (number, object) in objects.iter().enumerate() {
            let path = format!("{}/{}", kinds.collection(object, namespace)?, object_name(number));
            self.send(Method::DELETE, &path, "application/json", None).await?;
        }
        let path = format!("/api/v1/namespaces/{namespace}");
        self.send(Method::DELETE, &path, "application/json", None).await?;
        self.wait_for_status(&path, 404).await
    }

    async fn wait_for_status(&self, path: &str, expected_code: u16) -> Result<()> {
        let reached = async {
            while self.send(Method::GET, path, "application/json", None).await?.0 != expected_code {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(TIMEOUT, reached).await.with_context(|| format!("{path} is still not {expected_code}"))?
    }
}

/// Sends a request and returns the status code and the body.
async fn send_request(request: RequestBuilder) -> Result<(u16, Value)> {
    let response = request.send().await?;
    let (code, bytes) = (response.status().as_u16(), response.bytes().await?);
    Ok((code, serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into())))
}

const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC_MERGE_PATCH: &str = "application/strategic-merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
const APPLY_PATCH: &str = "application/apply-patch+yaml";
/// The Accept headers that objects are read with.
const ACCEPT_HEADERS: [&str; 4] = [
    JSON,
    "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
    "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io,application/json",
    "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json",
];
/// Query parameters to try on lists, besides a name selector.
const SELECTORS: [&str; 10] = [
    "labelSelector=a%3Db",
    "labelSelector=a%20in%20(b,c),!d",
    "labelSelector=a%3D%3D%3Db",
    "labelSelector=A%20b",
    "labelSelector=a%3E1",
    "fieldSelector=spec.nonsense%3Da",
    "fieldSelector=status.phase%3DPending",
    "fieldSelector=type!%3DOpaque",
    "resourceVersionMatch=Exact",
    "resourceVersion=a",
];

fn object_name(number: usize) -> String {
    format!("d-{number}")
}

/// Maps each kind to its resource name and whether it is namespaced.
pub struct Kinds(HashMap<(String, String), (String, bool)>);

impl Kinds {
    pub async fn of(cluster: &Cluster) -> Result<Kinds> {
        let mut kinds = HashMap::new();
        for root in ["/api", "/apis"] {
            let (_, groups) = cluster.send(Method::GET, root, DISCOVERY_ACCEPT, None).await?;
            for group in groups["items"].as_array().context("no discovery")? {
                let group_name = group["metadata"]["name"].as_str().unwrap_or_default();
                for version in group["versions"].as_array().into_iter().flatten() {
                    let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_owned();
                    let version_name = text(version, "version");
                    let api_version =
                        if group_name.is_empty() { version_name } else { format!("{group_name}/{version_name}") };
                    for resource in version["resources"].as_array().into_iter().flatten() {
                        let kind = text(&resource["responseKind"], "kind");
                        let resource_info = (text(resource, "resource"), resource["scope"] == "Namespaced");
                        kinds.insert((api_version.clone(), kind), resource_info);
                    }
                }
            }
        }
        Ok(Kinds(kinds))
    }

    fn collection(&self, object: &Value, namespace: &str) -> Result<String> {
        let field = |key: &str| object[key].as_str().unwrap_or_default().to_owned();
        let (api_version, kind) = (field("apiVersion"), field("kind"));
        let root = if api_version.contains('/') { "/apis" } else { "/api" };
        let (plural, namespaced) =
            self.0.get(&(api_version.clone(), kind)).with_context(|| format!("not served: {object}"))?;
        let namespace_segment = if *namespaced { format!("/namespaces/{namespace}") } else { String::new() };
        Ok(format!("{root}/{api_version}{namespace_segment}/{plural}"))
    }

    /// Builds a dry-run create of the mutated object.
    pub fn create(&self, change: &Change, namespace: &str) -> Result<Request> {
        let path = format!("{}?dryRun=All", self.collection(&change.object, namespace)?);
        Ok(request("POST", path, JSON, change, change.object.clone()))
    }

    /// Builds a dry-run update of the prepared object, and patches of each type. `number` is the object's index.
    pub fn update(&self, change: &Change, namespace: &str, number: usize) -> Result<Vec<Request>> {
        let path = format!("{}/{}?dryRun=All", self.collection(&change.object, namespace)?, object_name(number));
        let with_name = |mut body: Value| {
            if !change.path.starts_with("metadata.name") && body["metadata"].is_object() {
                body["metadata"]["name"] = object_name(number).into();
            }
            body
        };
        let replace = request("PUT", path.clone(), JSON, change, with_name(change.object.clone()));
        let patch = |media_type, path: String, body| request("PATCH", path, media_type, change, body);
        let mut applied = with_name(change.minimal.clone());
        for key in ["apiVersion", "kind"] {
            applied[key] = change.object[key].clone();
        }
        let operation = if change.value.is_null() { "remove" } else { "add" };
        let operations = json!([{"op": operation, "path": change.pointer, "value": change.value}]);
        Ok(vec![
            replace,
            patch(MERGE_PATCH, path.clone(), with_name(change.object.clone())),
            patch(STRATEGIC_MERGE_PATCH, path.clone(), change.minimal.clone()),
            patch(JSON_PATCH, path.clone(), operations),
            patch(APPLY_PATCH, format!("{path}&fieldManager=a"), applied.clone()),
            patch(APPLY_PATCH, format!("{path}&fieldManager=a&force=true"), applied),
        ])
    }

    /// Builds reads of the prepared object in each format, and lists with each selector.
    pub fn read(&self, object: &Value, namespace: &str, number: usize) -> Result<Vec<Request>> {
        let (list, name) = (self.collection(object, namespace)?, object_name(number));
        let read = |path: String, accept: &'static str| {
            let what = format!(
                "{} GET {} {accept}:",
                object["kind"].as_str().unwrap_or_default(),
                path.replace(&name, "NAME")
            );
            let (method, body) = ("GET".into(), json!({"kind": object["kind"], "metadata": {"name": name}}));
            Request {
                method,
                path,
                content_type: JSON.into(),
                accept: accept.into(),
                body,
                what,
                example: String::new(),
            }
        };
        let mut requests = Vec::new();
        for media_type in ACCEPT_HEADERS {
            requests.push(read(format!("{list}/{name}"), media_type));
            requests.push(read(format!("{list}?fieldSelector=metadata.name%3D{name}"), media_type));
        }
        for selector in SELECTORS {
            requests.push(read(format!("{list}?{selector}"), JSON));
        }
        requests.extend(
            ["status", "scale", "nonsense"].map(|subresource| read(format!("{list}/{name}/{subresource}"), JSON)),
        );
        Ok(requests)
    }
}

fn request(method: &'static str, path: String, content_type: &'static str, change: &Change, body: Value) -> Request {
    let kind = change.object["kind"].as_str().unwrap_or_default();
    let media_type = content_type.trim_start_matches("application/").trim_end_matches("-patch+json");
    let what = format!("{kind} {method} {} {} {media_type}:", change.path, change.description);
    let (method, example) = (method.into(), change.value.to_string());
    Request { method, path, content_type: content_type.into(), accept: JSON.into(), body, what, example }
}
