//! An API client for the admin commands, configured from a kubeconfig.

mod kube_context;

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::kube_context::KubeContext;
pub use crate::cli::cluster_choice::for_admin as admin_kubeconfig;
use crate::{
    cli::{
        cluster_choice,
        flags::{RunningServer, UserCluster},
    },
    reporting::progress::Progress,
};

/// A snapshot of a large store can take minutes. An unreachable server fails earlier, at the connect timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pings end the streams of a server that hangs.
const PING_INTERVAL: Duration = Duration::from_secs(15);

/// A client for one running server.
#[derive(Clone)]
pub struct AdminClient {
    client: reqwest::Client,
    server: String,
    context: Arc<KubeContext>,
}

/// What a client's connections are for. Only `Requests` has an overall timeout.
#[derive(Clone, Copy)]
pub enum Transport {
    Requests,
    /// Watches and logs, which share one connection.
    Streams,
    /// One request at a time on each connection, which can be upgraded.
    Http1,
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct RequestError {
    /// `None` if the server did not respond.
    pub status: Option<StatusCode>,
    message: String,
}

/// Returns the status with which the server refused a request.
pub fn status_of(error: &anyhow::Error) -> Option<StatusCode> {
    error.downcast_ref::<RequestError>()?.status
}

impl AdminClient {
    pub fn new(context: KubeContext) -> Result<AdminClient> {
        let client = build_client(&context, Transport::Requests)?;
        Ok(AdminClient { client, server: context.server.trim_end_matches('/').to_owned(), context: Arc::new(context) })
    }

    /// Creates a client from `--kubeconfig`, the data directory or KUBECONFIG.
    pub fn find(RunningServer { cluster: local_cluster, kubeconfig }: RunningServer) -> Result<AdminClient> {
        open(&cluster_choice::for_admin(&local_cluster, kubeconfig)?)
    }

    /// Like [`AdminClient::find`], but tries `~/.kube/config` last, unless a flag selects a cluster.
    pub fn find_or_user(RunningServer { cluster, kubeconfig }: RunningServer) -> Result<AdminClient> {
        match (cluster_choice::for_admin(&cluster, kubeconfig), cluster_choice::in_home()) {
            (Err(_), Some(file)) if !cluster.is_non_default() => {
                eprintln!("note: using the current context of {}", file.display());
                AdminClient::for_user(&UserCluster { cluster, kubeconfig: Some(file), context: None })
            }
            (file, _) => open(&file?),
        }
    }

    /// Creates a client for the cluster and the user that kubectl would use, or fails.
    pub fn for_user(flags: &UserCluster) -> Result<AdminClient> {
        let files = cluster_choice::for_user(flags)?;
        let context = KubeContext::load(&files, flags.context.as_deref())?;
        let files = kube_context::display(&files);
        if let Some(field) = context.unsupported_field {
            bail!(
                "cannot use {files}: `{field}` is not supported: select a context without it, \
                 with --context or --kubeconfig"
            );
        }
        ensure!(
            !context.skips_tls_verify || context.ca_pem.is_none(),
            "cannot use {files}: set either certificate-authority or insecure-skip-tls-verify"
        );
        AdminClient::new(context).with_context(|| format!("cannot use {files}"))
    }

    /// Creates a client with a node's certificate.
    pub fn as_node(identity: &node::registration::bootstrap::Identity, server: &str) -> Result<AdminClient> {
        let ca_pem = Some(identity.ca.as_bytes().to_vec());
        let identity_pem = Some(identity.pem());
        AdminClient::new(KubeContext { server: server.to_owned(), ca_pem, identity_pem, ..KubeContext::default() })
    }

    /// Returns a client for another server of the same cluster.
    pub fn with_server(&self, url: &str) -> AdminClient {
        AdminClient { server: url.trim_end_matches('/').to_owned(), ..self.clone() }
    }

    /// Returns a client for the same user, with connections of its own.
    pub fn with_transport(&self, transport: Transport) -> Result<AdminClient> {
        Ok(AdminClient { client: build_client(&self.context, transport)?, ..self.clone() })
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
        let local = KubeContext::load(&[data_dir.join("kubeconfig.yaml")], None);
        local.is_ok_and(|local| local.ca_pem.is_some() && local.ca_pem == self.context.ca_pem)
    }

    /// The server's URL.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Sends a request and decodes the JSON response. `action` describes the request in errors.
    pub async fn request_json<T: DeserializeOwned>(&self, method: Method, path: &str, action: &str) -> Result<T> {
        decode(&self.fetch(method, path, action).await?, action)
    }

    /// Posts a JSON body and decodes the JSON response.
    pub async fn post<T: DeserializeOwned>(&self, path: &str, body: Value, action: &str) -> Result<T> {
        let request = self.request(Method::POST, path).json(&body);
        decode(&self.send(request, action).await?, action)
    }

    /// Sends a request and returns the raw response body.
    pub async fn fetch(&self, method: Method, path: &str, action: &str) -> Result<Vec<u8>> {
        self.send(self.request(method, path), action).await
    }

    /// Gets a large response body, and reports its progress.
    pub async fn download(&self, path: &str, action: &str, progress: Progress) -> Result<Vec<u8>> {
        let mut response = self.start(self.request(Method::GET, path), action).await?;
        progress.total.store(response.content_length().unwrap_or(0), Ordering::Relaxed);
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.with_context(|| format!("cannot {action}"))? {
            progress.add(chunk.len());
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }

    /// Builds an authenticated request.
    pub fn request(&self, method: Method, path: &str) -> reqwest::RequestBuilder {
        let request = self.client.request(method, format!("{}{path}", self.server));
        let request = request.headers(self.context.impersonation.clone());
        match self.context.current_token() {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    /// Sends a request from [`AdminClient::request`] and returns the raw response body.
    pub async fn send(&self, request: reqwest::RequestBuilder, action: &str) -> Result<Vec<u8>> {
        Ok(self.start(request, action).await?.bytes().await.with_context(|| format!("cannot {action}"))?.into())
    }

    /// Returns a successful response with its body unread.
    async fn start(&self, request: reqwest::RequestBuilder, action: &str) -> Result<reqwest::Response> {
        let server = &self.server;
        let context = || format!("cannot {action}");
        let response = match request.send().await {
            Err(error) if error.is_connect() || error.is_timeout() => {
                let reason = client::failover::failure_reason(&error).to_lowercase();
                let message = format!(
                    "cannot {action}: the server at {server} is not responding ({reason}). Check that it is running and reachable"
                );
                bail!(RequestError { status: None, message })
            }
            // In TLS 1.3, a client learns only after the handshake that its certificate was refused.
            Err(error) if error.is_request() => {
                let hint = "If this repeats, the server may refuse the client certificate: see `minik8s kubeconfig`";
                return Err(error).context(format!("cannot {action}: the connection to {server} was closed. {hint}"));
            }
            response => response.with_context(context)?,
        };
        let status = response.status();
        if !status.is_success() {
            let body = response.bytes().await.with_context(context)?;
            let message = serde_json::from_slice::<Value>(&body).ok();
            let message = message.as_ref().and_then(|status| status["message"].as_str());
            let message = format!("cannot {action}: {server} responded: {}", message.unwrap_or(status.as_str()));
            bail!(RequestError { status: Some(status), message });
        }
        Ok(response)
    }
}

fn decode<T: DeserializeOwned>(response: &[u8], action: &str) -> Result<T> {
    serde_json::from_slice(response).with_context(|| format!("cannot {action}"))
}

/// Creates a client for a kubeconfig's current context.
pub fn open(kubeconfig: &Path) -> Result<AdminClient> {
    let context = KubeContext::load(&[kubeconfig.to_owned()], None)?;
    AdminClient::new(context).with_context(|| format!("cannot use {}", kubeconfig.display()))
}

fn build_client(context: &KubeContext, transport: Transport) -> Result<reqwest::Client> {
    let builder =
        http_client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).connect_timeout(CONNECT_TIMEOUT);
    let mut builder = match transport {
        Transport::Requests => builder.timeout(REQUEST_TIMEOUT).tls_info(true),
        Transport::Streams => builder.http2_keep_alive_interval(PING_INTERVAL),
        Transport::Http1 => builder.http1_only(),
    };
    builder = match &context.ca_pem {
        Some(pem) => builder.tls_certs_only([reqwest::Certificate::from_pem(pem).context("read the cluster CA")?]),
        None => builder.tls_danger_accept_invalid_certs(context.skips_tls_verify),
    };
    if let Some(pem) = &context.identity_pem {
        builder = builder.identity(reqwest::Identity::from_pem(pem).context("read the client certificate")?);
    }
    Ok(builder.build()?)
}
