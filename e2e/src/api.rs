//! An API client that keeps the credentials it was created with, as a user's copy of a kubeconfig does.

use std::{fs, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use harness::{host::Host, wait::seconds};
use reqwest::{Certificate, Client, Identity, Method, RequestBuilder, header::CONTENT_TYPE};
use serde_json::Value;

use crate::netns_runtime::NetnsRuntime;

pub const NAMESPACE: &str = "/api/v1/namespaces/default";
const REQUEST_TIMEOUT: Duration = seconds(15);

#[derive(Clone)]
pub struct Api {
    /// The URL in the kubeconfig.
    pub server: String,
    runtime: Arc<NetnsRuntime>,
    admin: Client,
    without_certificate: Client,
}

impl Api {
    pub fn new(host: &Host, kubeconfig: &Path) -> Result<Api> {
        // Installing the crypto provider fails harmlessly if it is already installed.
        utils::tls::install_provider();
        let config: Value = serde_saphyr::from_str(&fs::read_to_string(kubeconfig).context("read the kubeconfig")?)?;
        let decode = |value: &Value| BASE64_STANDARD.decode(text(value));
        let ca = decode(&config["clusters"][0]["cluster"]["certificate-authority-data"])?;
        let ca = Certificate::from_pem_bundle(&ca)?;
        let user = &config["users"][0]["user"];
        let identity = [decode(&user["client-certificate-data"])?, decode(&user["client-key-data"])?].join(&b'\n');
        // With HTTP/1, a timeout closes the connection, so none to a machine that is gone stays in the pool.
        let builder = || Client::builder().tls_certs_only(ca.clone()).http1_only().no_proxy().timeout(REQUEST_TIMEOUT);
        Ok(Api {
            server: text(&config["clusters"][0]["cluster"]["server"]).to_owned(),
            runtime: Arc::new(NetnsRuntime::new(host)?),
            admin: builder().identity(Identity::from_pem(&identity)?).build()?,
            without_certificate: builder().build()?,
        })
    }

    pub fn get(&self, server: &str, path: &str) -> Result<Value> {
        self.send(self.admin.get(format!("{server}{path}")))
    }

    pub fn get_with_token(&self, server: &str, path: &str, token: &str) -> Result<Value> {
        self.send(self.without_certificate.get(format!("{server}{path}")).bearer_auth(token))
    }

    /// A PATCH is a merge patch.
    pub fn write(&self, method: Method, server: &str, path: &str, body: &Value) -> Result<Value> {
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = self.admin.request(method, format!("{server}{path}"));
        self.send(request.header(CONTENT_TYPE, content_type).body(body.to_string()))
    }

    /// Returns null for a successful response that is not JSON.
    fn send(&self, request: RequestBuilder) -> Result<Value> {
        self.runtime.run(async move {
            let response = request.send().await?;
            let url = response.url().clone();
            let status = response.status();
            let body = response.text().await?;
            ensure!(status.is_success(), "{url}: {status}: {body}");
            Ok(serde_json::from_str(&body).unwrap_or_default())
        })?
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
