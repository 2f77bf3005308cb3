//! The API client of all commands. It connects to any Kubernetes cluster, with the kubeconfigs that kubectl accepts.
//!
//! - `kube_context`: what a kubeconfig's context says; `connection`: TLS and proxies
//! - `credentials`: those of the next request; `exec`: credential plugins
//! - `request`: one request; `download`: a large response; `retry`: the policy for retries and failover
//!
//! Servers and nodes use the `client` crate, which has informers and never runs a plugin.

mod connection;
mod credentials;
mod download;
mod exec;
mod kube_context;
mod request;
mod retry;
#[cfg(test)]
mod tests;

use std::{path::Path, sync::Arc};

use reporting::{Context, Progress, Result};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::{connection::Connection, credentials::Authenticator, retry::Servers};
pub use self::{
    connection::Transport,
    download::Download,
    kube_context::KubeContext,
    request::Request,
    retry::{RETRY_PERIOD, retry},
};

/// Clones share their credentials, their connections and their choice of a server.
#[derive(Clone)]
pub struct AdminClient {
    context: Arc<KubeContext>,
    authenticator: Arc<Authenticator>,
    connection: Arc<Connection>,
    servers: Arc<Servers>,
}

impl AdminClient {
    /// Sends nothing, and runs no plugin yet.
    pub fn new(context: KubeContext) -> Result<AdminClient> {
        let connection = Connection::new(Transport::Requests);
        // Reports an invalid certificate now.
        connection.client(&context, &credentials::Credentials::of(&context))?;
        let servers = Arc::new(Servers::new(&context.server));
        Ok(AdminClient {
            context: Arc::new(context),
            authenticator: Arc::default(),
            connection: Arc::new(connection),
            servers,
        })
    }

    /// Creates a client for the admin of the server in `data_dir`.
    pub fn of_server(data_dir: &Path) -> Result<AdminClient> {
        AdminClient::new(KubeContext::of_server(data_dir)?)
    }

    /// Returns a client for one server of the same cluster. It does not fail over.
    pub fn with_server(&self, url: &str) -> AdminClient {
        AdminClient { servers: Arc::new(Servers::new(url)), ..self.clone() }
    }

    /// Returns a client for the same user, with connections of its own.
    pub fn with_transport(&self, transport: Transport) -> AdminClient {
        AdminClient { connection: Arc::new(Connection::new(transport)), ..self.clone() }
    }

    pub fn kube_context(&self) -> &KubeContext {
        &self.context
    }

    /// The namespace of the kubeconfig's context.
    pub fn namespace(&self) -> Option<&str> {
        self.context.namespace.as_deref()
    }

    /// The kubeconfig's certificates as PEM, each with its role.
    pub fn certificates(&self) -> Vec<(&'static str, Vec<u8>)> {
        let all = [("cluster CA", &self.context.ca_pem), ("client", &self.context.certificate_pem)];
        all.into_iter().filter_map(|(role, pem)| Some((role, pem.clone()?))).collect()
    }

    /// Whether `data_dir` is readable and belongs to a server of this client's cluster.
    pub fn is_cluster_of(&self, data_dir: &Path) -> bool {
        KubeContext::of_server(data_dir).is_ok_and(|local| local.has_ca_of(&self.context))
    }

    /// The URL that the client was created with, also after a failover.
    pub fn server(&self) -> &str {
        &self.servers.configured
    }

    /// Runs the credential plugin now, if there is one, so that a login counts towards no timeout.
    pub async fn log_in(&self) -> Result<()> {
        self.authenticator.current(&self.context).await.map(drop)
    }

    /// Whether a credential plugin runs, and may be reading from the terminal.
    pub fn is_logging_in(&self) -> bool {
        self.authenticator.is_logging_in()
    }

    pub fn request(&self, method: Method, path: &str) -> Request {
        Request::new(self.clone(), method, path)
    }

    /// Sends a request and decodes the JSON response. `action` describes the request in errors.
    pub async fn request_json<T: DeserializeOwned>(&self, method: Method, path: &str, action: &str) -> Result<T> {
        self.request(method, path).fetch_json(action).await
    }

    /// Posts a JSON body and decodes the JSON response.
    pub async fn post<T: DeserializeOwned>(&self, path: &str, body: Value, action: &str) -> Result<T> {
        self.request(Method::POST, path).json(&body).fetch_json(action).await
    }

    /// Sends a request and returns the raw response body.
    pub async fn fetch(&self, method: Method, path: &str, action: &str) -> Result<Vec<u8>> {
        self.request(method, path).fetch(action).await
    }

    /// Gets a large response body as a stream, and reports its progress.
    pub async fn download(&self, path: &str, action: &str, progress: Progress) -> Result<Download> {
        let mut request = self.request(Method::GET, path);
        let mut retries = request.retries();
        loop {
            match request.open().await {
                Ok((server, response)) => return Ok(Download::start(server, response, progress)),
                Err(error) if request.may_repeat(&error) && retries.wait().await => {}
                Err(error) => return Err(error).with_context(|| format!("cannot {action}")),
            }
        }
    }
}
