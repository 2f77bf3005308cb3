//! Adds the cluster's registries to the node's own.
//!
//! Each pull asks a server, so it follows every change, and credentials are held only while it lasts. A copy without
//! credentials is on disk, for pulls while no server responds.
//!
//! Invariant: a pull that cannot know the cluster's mirrors, or get their credentials, fails. It would otherwise go past
//! them to the registry itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api::{
    cluster_api::{
        paths,
        registries::{RegistriesRequest, RegistriesResponse},
    },
    util::registries_config::{WILDCARD, api_host},
};
use client::{Client, RequestContent, state_file::StateFile};
use futures_util::{FutureExt, future::BoxFuture};
use reqwest::Method;
use tokio::time::{sleep, timeout};
use utils::Backoff;

use super::{Endpoint, Registries};
use crate::{ImageStore, Reference};

/// A pod is waiting, and the saved copy may do.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How far the saved copy may lag behind.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// Tells the name of one of the cluster's files from a path on the node.
const FILE_PREFIX: &str = "cluster:";

/// The PEM files of the cluster's configuration, which are only in memory.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClusterFiles(Arc<BTreeMap<PathBuf, String>>);

impl ClusterFiles {
    pub fn get(&self, file: &Path) -> Option<&str> {
        self.0.get(file).map(String::as_str)
    }
}

impl fmt::Debug for ClusterFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

#[derive(Clone)]
pub(crate) struct ClusterRegistries {
    client: Client,
    saved: StateFile,
}

impl ImageStore {
    /// Makes pulls use the cluster's registries from now on. Returns the task that keeps their copy at `path` current.
    pub fn follow_cluster_registries(&self, client: Client, path: PathBuf) -> BoxFuture<'static, ()> {
        let cluster = self.inner.cluster_registries.get_or_init(|| ClusterRegistries::new(client, path));
        cluster.clone().keep_saved().boxed()
    }

    /// Returns the endpoints for a pull, or why they are unknown.
    pub(crate) async fn endpoints(&self, image: &Reference) -> Result<Vec<Endpoint>, String> {
        let own = self.inner.registries.current()?;
        match self.inner.cluster_registries.get() {
            Some(cluster) => cluster.endpoints(&own, image).boxed().await,
            None => Ok(own.endpoints(image)),
        }
    }

    /// Like [`ImageStore::endpoints`], without a request, and so without the cluster's credentials.
    pub(crate) async fn last_known_endpoints(&self, image: &Reference) -> Vec<Endpoint> {
        let Ok(own) = self.inner.registries.current() else { return Vec::new() };
        let saved: Option<RegistriesResponse> = match self.inner.cluster_registries.get() {
            Some(cluster) => cluster.saved.load().await,
            None => None,
        };
        merge(&own, saved.unwrap_or_default(), &image.registry).registries.endpoints(image)
    }
}

impl ClusterRegistries {
    fn new(client: Client, path: PathBuf) -> ClusterRegistries {
        ClusterRegistries { client, saved: StateFile::new(path) }
    }

    async fn keep_saved(self) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            match self.fetch(None).await {
                Ok(response) => {
                    self.saved.save(response).await;
                    backoff.reset();
                    sleep(SAVE_INTERVAL).await;
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to get the cluster's registries");
                    backoff.sleep().await;
                }
            }
        }
    }

    async fn endpoints(&self, own: &Registries, image: &Reference) -> Result<Vec<Endpoint>, String> {
        let registry = &image.registry;
        let error = match self.fetch(Some(registry.clone())).await {
            Ok(response) => return Ok(merge(own, response, registry).registries.endpoints(image)),
            Err(error) => error,
        };
        let Some(saved) = self.saved.load::<RegistriesResponse>().await else {
            return Err(format!("cannot get the cluster's registry configuration: {error}"));
        };
        let Merged { registries, withheld } = merge(own, saved, registry);
        if !registries.config.credential_keys(registry).is_disjoint(&withheld) {
            return Err(format!("cannot get the cluster's credentials for {registry}: {error}"));
        }
        Ok(registries.endpoints(image))
    }

    async fn fetch(&self, registry: Option<String>) -> Result<RegistriesResponse, String> {
        let content = RequestContent::json(&RegistriesRequest { registry }).map_err(|error| error.to_string())?;
        let call = self.client.call::<RegistriesResponse>(Method::POST, paths::REGISTRIES.to_owned(), Some(content));
        let error = match timeout(REQUEST_TIMEOUT, call).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error,
            Err(_) => return Err(format!("no response from the API server within {REQUEST_TIMEOUT:?}")),
        };
        // See `api::release_0_3_0`. Such a server has no registries to give, but the others may have.
        if error.is_not_found() {
            let saved = self.saved.load::<RegistriesResponse>().await.unwrap_or_default();
            if saved.config == Default::default() {
                return Ok(saved);
            }
        }
        Err(error.to_string())
    }
}

struct Merged {
    registries: Registries,
    /// The keys whose credentials the cluster has, and `registries` lacks.
    withheld: BTreeSet<String>,
}

/// Returns the configuration for a pull from `registry`. An entry of the node's own replaces the cluster's.
fn merge(own: &Registries, cluster: RegistriesResponse, registry: &str) -> Merged {
    let RegistriesResponse { mut config, files, mut withheld } = cluster;
    let has_own_mirror = own.config.mirror(registry).is_some();
    if has_own_mirror {
        config.mirrors.clone_from(&own.config.mirrors);
    }
    let is_replaced = |key: &str| {
        let mut own_keys = own.config.configs.keys().chain(own.config.auths.keys());
        // The cluster's wildcard is meant for the cluster's mirrors.
        (key == WILDCARD && has_own_mirror) || own_keys.any(|own_key| api_host(own_key) == api_host(key))
    };
    config.configs.retain(|key, _| !is_replaced(key));
    config.auths.retain(|key, _| !is_replaced(key));
    withheld.retain(|key| !is_replaced(key));

    let prefixed = |name: &Path| PathBuf::from(format!("{FILE_PREFIX}{}", name.display()));
    for host in config.configs.values_mut() {
        for file in [&mut host.tls.ca_file, &mut host.tls.cert_file, &mut host.tls.key_file] {
            *file = file.as_deref().map(prefixed);
        }
    }
    let files = files.into_iter().map(|(name, pem)| (prefixed(Path::new(&name)), pem));
    let cluster_files = ClusterFiles(Arc::new(files.collect()));
    config.configs.extend(own.config.configs.clone());
    config.auths.extend(own.config.auths.clone());
    Merged { registries: Registries { config, cluster_files, ..Registries::default() }, withheld }
}

#[cfg(test)]
mod tests {
    use axum::{Router, http::StatusCode};
    use serde_json::{from_value, json};

    use super::*;

    fn image(name: &str) -> Reference {
        Reference::parse(name).unwrap()
    }

    fn cluster() -> RegistriesResponse {
        let config = json!({
            "mirrors": {"docker.io": {"endpoint": ["cluster.test"]}, "quay.io": {"endpoint": ["open.test"]}},
            "configs": {"cluster.test": {"tls": {"ca_file": "ca"}}},
        });
        from_value(json!({"config": config, "files": {"ca": "PEM"}, "withheld": ["cluster.test"]})).unwrap()
    }

    /// Lists each endpoint's host, with its CA and whether it has credentials.
    fn describe(endpoints: &[Endpoint]) -> String {
        let describe = |it: &Endpoint| {
            let ca = it.tls.ca_file.as_deref().and_then(|file| it.cluster_files.get(file)).unwrap_or_default();
            format!("{}({ca}{})", it.host, if it.auth.is_some() { "auth" } else { "" })
        };
        endpoints.iter().map(describe).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn own_entries_replace_those_of_the_cluster() {
        for (own, expected) in [
            ("", "cluster.test(PEM) registry-1.docker.io()"),
            ("mirrors: {ghcr.io: {endpoint: [own.test]}}", "cluster.test(PEM) registry-1.docker.io()"),
            ("mirrors: {docker.io: {endpoint: [own.test]}}", "own.test() registry-1.docker.io()"),
            ("mirrors: {'*': {endpoint: [own.test]}}", "own.test() registry-1.docker.io()"),
            ("auths: {cluster.test: {username: u}}", "cluster.test(auth) registry-1.docker.io()"),
            ("configs: {docker.io: {auth: {username: u}}}", "cluster.test(PEM) registry-1.docker.io(auth)"),
        ] {
            let merged = merge(&Registries::parse(own).unwrap(), cluster(), "docker.io");
            assert_eq!(describe(&merged.registries.endpoints(&image("nginx"))), expected, "{own}");
        }
    }

    #[test]
    fn wildcard_credentials_of_the_cluster_go_to_no_own_mirror() {
        let mut cluster = cluster();
        cluster.config.auths.insert(WILDCARD.to_owned(), from_value(json!({"username": "u"})).unwrap());
        let own = Registries::parse("mirrors: {docker.io: {endpoint: [own.test]}}").unwrap();
        let endpoints = merge(&own, cluster, "docker.io").registries.endpoints(&image("nginx"));
        assert_eq!(describe(&endpoints), "own.test() registry-1.docker.io()");
    }

    /// Returns a client whose requests all fail with this status.
    fn failing(code: u16, reason: &str) -> Client {
        let status = json!({"kind": "Status", "apiVersion": "v1", "code": code, "reason": reason});
        let response = (StatusCode::from_u16(code).unwrap(), status.to_string());
        let router: Router = Router::new().fallback(move || std::future::ready(response.clone()));
        Client::in_process(router)
    }

    #[tokio::test]
    async fn failed_request_lets_no_pull_go_past_a_mirror() {
        for (code, reason, has_copy, name, expected) in [
            (404, "NotFound", false, "nginx", Some("registry-1.docker.io()")),
            (404, "NotFound", true, "quay.io/a/b", Some("open.test() quay.io()")),
            (404, "NotFound", true, "nginx", None),
            (403, "Forbidden", false, "quay.io/a/b", None),
            (403, "Forbidden", true, "quay.io/a/b", Some("open.test() quay.io()")),
            (403, "Forbidden", true, "nginx", None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let source = ClusterRegistries::new(failing(code, reason), dir.path().join("saved"));
            if has_copy {
                source.saved.save(cluster()).await;
            }
            let endpoints = source.endpoints(&Registries::default(), &image(name)).await;
            assert_eq!(endpoints.ok().map(|it| describe(&it)).as_deref(), expected, "{code} {has_copy} {name}");
        }
    }
}
