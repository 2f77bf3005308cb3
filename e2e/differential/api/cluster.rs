//! A client for a cluster behind `kubectl proxy`.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use reqwest::{Client, Method, RequestBuilder};
use serde_json::{Value, json};

use crate::request::{JSON, Kinds, NAMESPACE, POLICY_NAMESPACE, Request, object_name};

/// Long enough for a namespace to get its service account, or for an object to be deleted.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Controllers count as idle after this long without a change. It exceeds the sync period of Kubernetes'
/// PersistentVolume controller.
const SETTLE_TIME: Duration = Duration::from_secs(16);

pub struct Cluster {
    client: Client,
    user: Option<String>,
}

impl Cluster {
    pub fn connect(socket: &Path, user: Option<&str>) -> Result<Cluster> {
        let client = Client::builder().unix_socket(socket).timeout(TIMEOUT).build();
        let client = client.with_context(|| socket.display().to_string())?;
        Ok(Cluster { client, user: user.map(str::to_owned) })
    }

    pub async fn send(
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
    pub async fn prepare(&self, kinds: &Kinds, objects: &[Value]) -> Result<()> {
        for namespace in namespaces(objects) {
            let body = json!({"metadata": {"name": namespace}});
            let created =
                self.send(Method::POST, "/api/v1/namespaces", "application/json", Some((JSON, &body))).await?;
            ensure!(created.0 == 201, "{}", created.1);
        }
        let account = format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts/default");
        self.wait_for_status(&account, 200).await?;
        for (number, object) in objects.iter().enumerate() {
            let (mut object, path) = (object.clone(), kinds.collection(object)?);
            object["metadata"]["name"] = object_name(number).into();
            self.send(Method::POST, &path, "application/json", Some((JSON, &object))).await?;
        }
        self.settle(kinds, objects).await
    }

    /// Waits until controllers have stopped changing the new objects.
    async fn settle(&self, kinds: &Kinds, objects: &[Value]) -> Result<()> {
        let settled = async {
            let mut previous = Vec::new();
            loop {
                let mut current = Vec::new();
                for (number, object) in objects.iter().enumerate() {
                    let path = format!("{}/{}", kinds.collection(object)?, object_name(number));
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
    pub async fn clear(&self, kinds: &Kinds, objects: &[Value]) -> Result<()> {
        for (number, object) in objects.iter().enumerate() {
            let path = format!("{}/{}", kinds.collection(object)?, object_name(number));
            self.send(Method::DELETE, &path, "application/json", None).await?;
        }
        for namespace in namespaces(objects) {
            let path = format!("/api/v1/namespaces/{namespace}");
            self.send(Method::DELETE, &path, "application/json", None).await?;
            self.wait_for_status(&path, 404).await?;
        }
        Ok(())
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

fn namespaces(objects: &[Value]) -> impl Iterator<Item = &'static str> {
    let has_policies = objects.iter().any(|object| object["metadata"]["namespace"] == POLICY_NAMESPACE);
    [NAMESPACE].into_iter().chain(has_policies.then_some(POLICY_NAMESPACE))
}
