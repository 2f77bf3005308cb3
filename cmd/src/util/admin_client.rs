//! An API client for the admin commands, configured from a kubeconfig.

use std::{
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{
    cli::flags::{LocalCluster, RunningServer},
    util::progress::Progress,
};

/// A snapshot of a large store can take minutes. An unreachable server fails earlier, at the connect timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for one running server.
pub struct AdminClient {
    client: reqwest::Client,
    server: String,
    token: Option<String>,
}

impl AdminClient {
    /// Creates a client from `--kubeconfig`, the data directory or KUBECONFIG.
    pub fn find(RunningServer { cluster: local_cluster, kubeconfig }: RunningServer) -> Result<AdminClient> {
        open(&find_kubeconfig(&local_cluster, kubeconfig)?)
    }

    /// Creates a client with a node's certificate.
    pub fn as_node(identity: &node::registration::bootstrap::Identity, server: &str) -> Result<AdminClient> {
        let ca = reqwest::Certificate::from_pem(identity.ca.as_bytes()).context("read the cluster CA")?;
        let certificate = reqwest::Identity::from_pem(&identity.pem()).context("read the node's certificate")?;
        let client = client_builder().tls_certs_only([ca]).identity(certificate).build()?;
        Ok(AdminClient { client, server: server.trim_end_matches('/').to_owned(), token: None })
    }

    /// Returns a client for another server of the same cluster.
    pub fn with_server(&self, url: &str) -> AdminClient {
        AdminClient {
            client: self.client.clone(),
            server: url.trim_end_matches('/').to_owned(),
            token: self.token.clone(),
        }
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
        match &self.token {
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
                bail!(
                    "cannot {action}: the server at {server} is not responding ({reason}). Check that it is running and reachable"
                )
            }
            response => response.with_context(context)?,
        };
        let status = response.status();
        if !status.is_success() {
            let body = response.bytes().await.with_context(context)?;
            let message = serde_json::from_slice::<Value>(&body).ok();
            let message = message.as_ref().and_then(|status| status["message"].as_str());
            bail!("cannot {action}: {server} responded: {}", message.unwrap_or(status.as_str()));
        }
        Ok(response)
    }
}

fn decode<T: DeserializeOwned>(response: &[u8], action: &str) -> Result<T> {
    serde_json::from_slice(response).with_context(|| format!("cannot {action}"))
}

/// Picks the kubeconfig: `--kubeconfig`, then the one in the data directory, then KUBECONFIG.
fn find_kubeconfig(local_cluster: &LocalCluster, explicit_path: Option<PathBuf>) -> Result<PathBuf> {
    let data_dir = local_cluster.data_dir();
    let data_dir_kubeconfig = data_dir.join("kubeconfig.yaml");
    match explicit_path {
        Some(path) => Ok(path),
        None if data_dir_kubeconfig.exists() => Ok(data_dir_kubeconfig),
        // KUBECONFIG is a list. Like kubectl, skip files that do not exist.
        None => std::env::var_os("KUBECONFIG")
            // Never fall back to another cluster if the user selected one.
            .filter(|_| !local_cluster.is_non_default())
            .and_then(|paths| std::env::split_paths(&paths).find(|path| path.is_file()))
            .with_context(|| {
                let display_path = data_dir.display();
                match data_dir_kubeconfig.try_exists() {
                    Ok(_) => format!(
                        "no server found in {display_path}: run this on a server, or set --data-dir, --name or --kubeconfig"
                    ),
                    Err(error) => format!("cannot read {display_path}: {error}. Run this as root, or set --kubeconfig"),
                }
            }),
    }
}

/// Creates a client for a kubeconfig's current context.
pub fn open(kubeconfig: &Path) -> Result<AdminClient> {
    let text = input::read(kubeconfig).with_context(|| format!("read {}", kubeconfig.display()))?;
    let config = input::document(&text).and_then(|document| document.to_value_with(input::Numbers::Strings));
    let config = config.with_context(|| format!("read {}", kubeconfig.display()))?;
    let context = || format!("use {}", kubeconfig.display());
    let (cluster, user) = current(&config).with_context(context)?;
    let base = kubeconfig.parent().unwrap_or(Path::new("."));
    let server = cluster["server"].as_str().context("the current cluster has no server URL").with_context(context)?;
    let mut builder = client_builder();
    if let Some(pem) = read_pem(cluster, "certificate-authority", base).with_context(context)? {
        builder = builder.tls_certs_only([reqwest::Certificate::from_pem(&pem).with_context(context)?]);
    }
    if let Some(mut pem) = read_pem(user, "client-certificate", base).with_context(context)? {
        pem.push(b'\n');
        pem.extend(read_pem(user, "client-key", base).with_context(context)?.unwrap_or_default());
        builder = builder.identity(reqwest::Identity::from_pem(&pem).with_context(context)?);
    }
    let token = user["token"].as_str().map(str::to_owned);
    Ok(AdminClient { client: builder.build()?, server: server.trim_end_matches('/').to_owned(), token })
}

fn client_builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
}

/// Returns the cluster and user of a kubeconfig's current context.
fn current(config: &Value) -> Result<(&Value, &Value)> {
    let find_entry = |list: &str, name: &Value, field: &'static str| {
        let entry = config[list].as_array().into_iter().flatten().find(|entry| entry["name"] == *name);
        entry.map(|entry| &entry[field]).with_context(|| format!("the kubeconfig has no {field} named {name}"))
    };
    if config["current-context"].is_null() {
        bail!("no context is selected: current-context is not set");
    }
    let context = find_entry("contexts", &config["current-context"], "context")?;
    Ok((find_entry("clusters", &context["cluster"], "cluster")?, find_entry("users", &context["user"], "user")?))
}

/// Reads a certificate or key, either inline from `<name>-data` or from the file that `<name>` refers to.
fn read_pem(entry: &Value, name: &str, base: &Path) -> Result<Option<Vec<u8>>> {
    if let Some(data) = entry[format!("{name}-data")].as_str() {
        let bytes = BASE64_STANDARD.decode(data).ok().with_context(|| format!("{name}-data is not valid base64"))?;
        return Ok(Some(input::to_utf8(&bytes).with_context(|| format!("{name}-data"))?.into_owned()));
    }
    let Some(path) = entry[name].as_str().map(|path| base.join(path)) else { return Ok(None) };
    Ok(Some(input::read_bytes(&path).with_context(|| format!("read {}", path.display()))?))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn data_dir_or_name_selects_a_cluster() {
        for (flags, is_non_default) in
            [("minik8s", false), ("minik8s --name b", true), ("minik8s --data-dir /srv/minik8s", true)]
        {
            let command = LocalCluster::augment_args(Command::new("minik8s"));
            let matches = command.try_get_matches_from(flags.split(' ')).expect("flags");
            let local_cluster = LocalCluster::from_arg_matches(&matches).expect("flags");
            assert_eq!(local_cluster.is_non_default(), is_non_default, "{flags}");
        }
    }

    #[test]
    fn reads_current_context() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("ca.crt"), "pem").expect("written");
        let config = input::document(
            "current-context: b\ncontexts:\n- {name: a, context: {cluster: x, user: x}}\n- {name: b, context: {cluster: c, user: u}}\n\
             clusters:\n- {name: c, cluster: {server: 'https://h:1', certificate-authority: ca.crt}}\n\
             users:\n- {name: u, user: {client-key-data: a2V5, client-certificate-data: '?'}}\n",
        )
        .and_then(|document| document.to_value())
        .expect("YAML");
        let (cluster, user) = current(&config).expect("a context");
        assert_eq!(cluster["server"], "https://h:1");
        let pem_of = |entry, name| read_pem(entry, name, dir.path());
        assert_eq!(pem_of(cluster, "certificate-authority").expect("read"), Some(b"pem".to_vec()));
        assert_eq!(pem_of(user, "client-key").expect("read"), Some(b"key".to_vec()));
        assert_eq!(pem_of(cluster, "client-key").expect("none"), None);
        assert!(pem_of(user, "client-certificate").is_err());
        let error = current(&Value::Null).expect_err("no context");
        assert!(error.to_string().contains("no context"), "{error}");
    }
}
