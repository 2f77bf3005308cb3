//! Chooses the port of the local registry, serves it on every node, and announces it to tools (KEP-1755).

use std::{io, net::TcpListener, path::Path};

use anyhow::{Context, Result};
use client::{Client, DeleteOptions, object};
use k8s_openapi::{api::core::v1::ConfigMap, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use netdata::dev::localhost;
use tokio::task::JoinSet;

use super::{instance::PORT_SEARCH_RANGE, registry::Registry, state::State, supervisor::Supervisor};

const DEFAULT_PORT: u16 = 5001;
const STORAGE_DIR: &str = "registry";

const NAMESPACE: &str = "kube-public";
const CONFIG_MAP: &str = "local-registry-hosting";
const KEY: &str = "localRegistryHosting.v1";
/// The annotation with the value that `dev` wrote last. A ConfigMap with another value is the user's.
const ANNOUNCED: &str = "minik8s.io/announced";

/// The registry's sockets on the host.
pub struct RegistryPort {
    pub number: u16,
    listeners: Vec<TcpListener>,
}

impl RegistryPort {
    /// Binds the requested port, or else the remembered one, or else one that no other cluster remembers.
    pub fn bind(requested: Option<u16>, state: &State, siblings: &[State]) -> Result<RegistryPort> {
        let open = |number| listen(number).map(|listeners| RegistryPort { number, listeners });
        if let Some(number) = requested {
            return open(number).with_context(|| format!("--registry-port: cannot listen on localhost:{number}"));
        }
        // Named clusters leave the default to the one without a name.
        let range = DEFAULT_PORT + u16::from(state.name.is_some())..DEFAULT_PORT + PORT_SEARCH_RANGE;
        let unused = range.filter(|port| siblings.iter().all(|other| other.registry_port != Some(*port)));
        let found = state.registry_port.into_iter().chain(unused).find_map(|number| open(number).ok());
        found.context("no port is free for the registry: set --registry-port or --no-registry")
    }

    /// Serves the registry on the host and in each worker's namespace. The caller must hold the lock of `data_dir`.
    pub fn serve(&self, data_dir: &Path, workers: &[Supervisor], tasks: &mut JoinSet<()>) -> Result<()> {
        let dir = data_dir.join(STORAGE_DIR);
        let registry = Registry::open(&dir).with_context(|| format!("open the registry in {}", dir.display()))?;
        let mut listeners = self.listeners.iter().map(TcpListener::try_clone).collect::<io::Result<Vec<_>>>()?;
        for Supervisor { name, netns, .. } in workers {
            let failed = || format!("--registry-port: cannot listen on localhost:{} on node {name}", self.number);
            listeners.extend(netns.run(|| listen(self.number)).with_context(failed)?);
        }
        for listener in listeners {
            listener.set_nonblocking(true)?;
            tasks.spawn(registry.clone().serve(tokio::net::TcpListener::from_std(listener)?));
        }
        Ok(())
    }
}

/// Writes the ConfigMap, or deletes it if there is no registry. Leaves one that the user has written.
pub async fn announce(client: &Client, port: Option<u16>) -> client::Result<()> {
    let current = match client.get::<ConfigMap>(NAMESPACE, CONFIG_MAP).await {
        Err(error) if error.is_not_found() => None,
        result => Some(result?),
    };
    let is_ours = |map: &ConfigMap| {
        let value = map.data.as_ref().and_then(|data| data.get(KEY));
        value.is_some_and(|value| object::annotation(map, ANNOUNCED) == Some(value))
    };
    match (current, port) {
        (Some(map), _) if !is_ours(&map) => Ok(()),
        (Some(map), Some(port)) => client.update(&with_port(map, port)).await.map(drop),
        (Some(_), None) => client.delete::<ConfigMap>(NAMESPACE, CONFIG_MAP, &DeleteOptions::default()).await,
        (None, Some(port)) => {
            let metadata =
                ObjectMeta { namespace: Some(NAMESPACE.into()), name: Some(CONFIG_MAP.into()), ..Default::default() };
            client.create(&with_port(ConfigMap { metadata, ..Default::default() }, port)).await.map(drop)
        }
        (None, None) => Ok(()),
    }
}

fn with_port(mut map: ConfigMap, port: u16) -> ConfigMap {
    let value = format!("host: \"localhost:{port}\"\n");
    map.metadata.annotations.get_or_insert_default().insert(ANNOUNCED.to_owned(), value.clone());
    map.data.get_or_insert_default().insert(KEY.to_owned(), value);
    map
}

fn listen(port: u16) -> io::Result<Vec<TcpListener>> {
    localhost::bind(port, TcpListener::bind)
}
