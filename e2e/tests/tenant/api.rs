//! An API client for one user. A round sends too many requests to start kubectl for each.

use std::{fs, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use e2e::{Cluster, netns_runtime::NetnsRuntime, wait::seconds};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use reqwest::{Certificate, Client, Identity, Method, header::CONTENT_TYPE};
use serde_json::{Value, json};

const REQUEST_TIMEOUT: Duration = seconds(120);

pub struct Api {
    /// Runs on the host outside the cluster.
    runtime: Arc<NetnsRuntime>,
    client: Client,
    server: String,
    pub ca: Vec<Certificate>,
}

pub struct Response {
    pub status: u16,
    /// A string, if the response is not JSON.
    pub body: Value,
}

impl Response {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The start of an error's message.
    pub fn message(&self) -> String {
        let message = self.body["message"].as_str().or(self.body.as_str()).unwrap_or_default();
        message.chars().take(400).collect()
    }
}

/// A resource in its preferred version, from discovery.
#[derive(Clone, Debug, Default)]
pub struct Resource {
    pub group: String,
    pub api_version: String,
    pub kind: String,
    pub plural: String,
    pub is_namespaced: bool,
}

impl Resource {
    /// The path of the collection. An empty `namespace` stands for all.
    pub fn path(&self, namespace: &str) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        let scope = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
        format!("/{root}/{}{scope}/{}", self.api_version, self.plural)
    }
}

impl Api {
    pub fn admin(cluster: &Cluster) -> Result<Api> {
        // Installing the crypto provider fails harmlessly if it is already installed.
        utils::tls::install_provider();
        let ca = "-o=jsonpath={.clusters[0].cluster.certificate-authority-data}";
        let ca = BASE64_STANDARD.decode(cluster.kubectl(&["config", "view", "--raw", ca])?)?;
        let ca = Certificate::from_pem_bundle(&ca)?;
        Ok(Api {
            runtime: Arc::new(NetnsRuntime::new(&cluster.client_host)?),
            client: client(&ca, &fs::read(cluster.client_certificate()?)?)?,
            server: format!("https://{}:6443", cluster.server_host.address),
            ca,
        })
    }

    /// Issues a client certificate to a user, and returns a client that presents it.
    pub fn for_user(&self, user: &str) -> Result<Api> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, user);
        let spec = json!({
            "request": BASE64_STANDARD.encode(params.serialize_request(&key)?.pem()?),
            "signerName": "kubernetes.io/kube-apiserver-client",
            "usages": ["client auth"],
        });
        let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
        let mut request = self.call(Method::POST, requests, &json!({"metadata": {"name": user}, "spec": spec}))?;
        request["status"] = json!({"conditions": [{"type": "Approved", "status": "True"}]});
        self.call(Method::PUT, &format!("{requests}/{user}/approval"), &request)?;
        let certificate = e2e::wait("signed certificate", seconds(60), || {
            Ok(self.get(&format!("{requests}/{user}"))?["status"]["certificate"].as_str().map(str::to_owned))
        })?;
        let identity = [BASE64_STANDARD.decode(certificate)?, key.serialize_pem().into_bytes()].join(&b'\n');
        Ok(Api {
            runtime: Arc::clone(&self.runtime),
            client: client(&self.ca, &identity)?,
            server: self.server.clone(),
            ca: self.ca.clone(),
        })
    }

    /// Fails only if there is no response. A null `body` is not sent, and a PATCH is a merge patch.
    pub fn send(&self, method: Method, path: &str, body: &Value) -> Result<Response> {
        let description = format!("{method} {path}");
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let mut request = self.client.request(method, format!("{}{path}", self.server));
        if !body.is_null() {
            request = request.header(CONTENT_TYPE, content_type).body(body.to_string());
        }
        let response = self.runtime.run(async move {
            let response = request.send().await?;
            let status = response.status().as_u16();
            let text = response.text().await?;
            anyhow::Ok(Response { status, body: serde_json::from_str(&text).unwrap_or(Value::String(text)) })
        })?;
        response.context(description)
    }

    /// Fails unless the request succeeds.
    pub fn call(&self, method: Method, path: &str, body: &Value) -> Result<Value> {
        let response = self.send(method.clone(), path, body)?;
        ensure!(response.is_success(), "{method} {path}: {} {}", response.status, response.message());
        Ok(response.body)
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        self.call(Method::GET, path, &Value::Null)
    }

    /// Lists objects, each with its `kind`. An empty `namespace` stands for all.
    pub fn list(&self, resource: &Resource, namespace: &str) -> Result<Vec<Value>> {
        let mut objects = items(&self.get(&resource.path(namespace))?["items"]).to_vec();
        for object in &mut objects {
            object["kind"] = resource.kind.as_str().into();
        }
        Ok(objects)
    }

    /// Returns the resources whose objects are stored: those that can be watched.
    pub fn discover(&self) -> Result<Vec<Resource>> {
        let mut paths = vec!["/api/v1".to_owned()];
        for group in items(&self.get("/apis")?["groups"]) {
            paths.push(format!("/apis/{}", text(&group["preferredVersion"]["groupVersion"])));
        }
        let mut resources = Vec::new();
        for path in paths {
            let list = self.get(&path)?;
            let api_version = text(&list["groupVersion"]);
            for resource in items(&list["resources"]) {
                if items(&resource["verbs"]).iter().any(|verb| verb == "watch") {
                    resources.push(Resource {
                        group: api_version.split_once('/').map_or("", |(group, _)| group).to_owned(),
                        api_version: api_version.to_owned(),
                        kind: text(&resource["kind"]).to_owned(),
                        plural: text(&resource["name"]).to_owned(),
                        is_namespaced: resource["namespaced"] == true,
                    });
                }
            }
        }
        // A seed must mean the same in whichever order the server lists them.
        resources.sort_by(|a, b| (&a.group, &a.plural).cmp(&(&b.group, &b.plural)));
        Ok(resources)
    }
}

/// The elements of a JSON array; none for another value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The content of a JSON string; empty for another value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn client(ca: &[Certificate], identity: &[u8]) -> Result<Client> {
    let builder = Client::builder().tls_certs_only(ca.to_vec()).identity(Identity::from_pem(identity)?);
    Ok(builder.no_proxy().timeout(REQUEST_TIMEOUT).build()?)
}
