//! Chooses the port of the local registry, serves it on every node, and announces it to tools (KEP-1755).

use std::{collections::BTreeSet, io, net::TcpListener, path::Path};

use apiserver::clone::Record;
use client::{Client, DeleteOptions, object};
use k8s_openapi::{api::core::v1::ConfigMap, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use machine::dev::state::State;
use netdata::dev::{localhost, network::Network};
use reporting::{Context, Result};
use tokio::task::JoinSet;
use utils::user::{is_rootless, sudo_user};

use crate::{instance::PORT_SEARCH_RANGE, registry::Registry};

const DEFAULT_PORT: u16 = 5001;
/// Each takes two sockets on each node.
const MAX_FORMER_PORTS: usize = 8;
pub const STORAGE_DIR: &str = "registry";

const NAMESPACE: &str = "kube-public";
const CONFIG_MAP: &str = "local-registry-hosting";
const KEY: &str = "localRegistryHosting.v1";
/// The annotation with the value that `dev` wrote last. A ConfigMap with another value is the user's.
const ANNOUNCED: &str = "minik8s.io/announced";

/// The registry's sockets on the host.
pub struct RegistryPort {
    pub number: u16,
    host: Network,
    listeners: Vec<TcpListener>,
}

impl RegistryPort {
    /// Binds the requested port, or else the remembered one, or else one that no other cluster remembers.
    /// `forwarded` are the ports of other programs, which need not be running.
    pub fn bind(
        host: &Network,
        requested: Option<u16>,
        state: &State,
        siblings: &[State],
        forwarded: &[u16],
    ) -> Result<RegistryPort> {
        let open = |number| -> io::Result<RegistryPort> {
            // An isolated node may have a forwarded port that is unused on the host.
            if state.is_isolated {
                listen(&Network::Current, number)?;
            }
            Ok(RegistryPort { number, host: host.clone(), listeners: listen(host, number)? })
        };
        if let Some(number) = requested {
            return open(number).with_context(|| format!("--registry-port: cannot listen on localhost:{number}"));
        }
        let range = DEFAULT_PORT + u16::from(!state.takes_default_ports())..DEFAULT_PORT + PORT_SEARCH_RANGE;
        let unused = range.filter(|port| siblings.iter().all(|other| other.registry_port != Some(*port)));
        let mut numbers = state.registry_port.into_iter().chain(unused).filter(|number| !forwarded.contains(number));
        let found = numbers.find_map(|number| open(number).ok());
        found.context("no port is free for the registry: set --registry-port or --no-registry")
    }

    /// Records the port, and returns that of the last start.
    pub fn remember(&self, state: &mut State) -> Option<u16> {
        let previous = state.registry_port.replace(self.number);
        if state.is_isolated {
            let former = previous.into_iter().chain(state.former_registry_ports.iter().copied());
            state.former_registry_ports = former.filter(|port| *port != self.number).take(MAX_FORMER_PORTS).collect();
        }
        previous
    }

    /// Serves the registry on the host and the first node. The caller must hold the lock of `data_dir`.
    pub fn serve(&self, data_dir: &Path, state: &State) -> Result<RunningRegistry> {
        let dir = data_dir.join(STORAGE_DIR);
        let registry = Registry::open(&dir).with_context(|| format!("open the registry in {}", dir.display()))?;
        let mut aliases = state.registry_ports();
        aliases.remove(&self.number);
        let mut running = RunningRegistry { registry, port: self.number, aliases, tasks: JoinSet::new() };
        for socket in &self.listeners {
            let mut listener = self.host.listener(socket.try_clone()?)?;
            // The host's sockets of a rootless cluster check the user themselves.
            if !is_rootless() {
                listener = listener.only_for(sudo_uid().unwrap_or_default());
            }
            running.tasks.spawn(running.registry.clone().serve(listener));
        }
        if state.is_isolated {
            running.serve_node("1", &Network::Current)?;
        }
        Ok(running)
    }
}

pub struct RunningRegistry {
    registry: Registry,
    port: u16,
    /// Earlier ports, which image references may still have. Only the nodes of an isolated cluster serve them.
    aliases: BTreeSet<u16>,
    tasks: JoinSet<()>,
}

impl RunningRegistry {
    pub fn serve_node(&mut self, name: &str, node: &Network) -> Result<()> {
        let port = self.port;
        let failed = || format!("--registry-port: cannot listen on localhost:{port} on node {name}");
        self.spawn(node, listen(node, port).with_context(failed)?)?;
        for port in self.aliases.clone() {
            if let Err(error) = listen(node, port).and_then(|listeners| self.spawn(node, listeners)) {
                tracing::warn!(%error, "cannot serve the registry at its former port {port} on node {name}");
            }
        }
        Ok(())
    }

    /// Returns once the nodes' ports are free.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
    }

    fn spawn(&mut self, network: &Network, listeners: Vec<TcpListener>) -> io::Result<()> {
        for listener in listeners {
            self.tasks.spawn(self.registry.clone().serve(network.listener(listener)?));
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

/// Like [`announce`], in the objects of a clone. Its webhooks are down at its start, and tools must never find the
/// original's registry there. Returns `None` for a record that the clone must not have.
pub fn announce_in(record: Record, port: Option<u16>) -> serde_json::Result<Option<Record>> {
    if record.key != format!("/registry/configmaps/{NAMESPACE}/{CONFIG_MAP}") {
        return Ok(Some(record));
    }
    let map: ConfigMap = serde_json::from_value(record.value.clone())?;
    Ok(match port {
        _ if !is_ours(&map) => Some(record),
        Some(port) => Some(Record { value: serde_json::to_value(with_port(map, port))?, ..record }),
        None => None,
    })
}

fn is_ours(map: &ConfigMap) -> bool {
    let value = map.data.as_ref().and_then(|data| data.get(KEY));
    value.is_some_and(|value| object::annotation(map, ANNOUNCED) == Some(value))
}

fn with_port(mut map: ConfigMap, port: u16) -> ConfigMap {
    let value = format!("host: \"localhost:{port}\"\n");
    map.metadata.annotations.get_or_insert_default().insert(ANNOUNCED.to_owned(), value.clone());
    map.data.get_or_insert_default().insert(KEY.to_owned(), value);
    map
}

/// `doas` sets only the user's name.
fn sudo_uid() -> Option<u32> {
    let uid = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
    uid.or_else(|| Some(sudo_user()?.owner.uid))
}

fn listen(network: &Network, port: u16) -> io::Result<Vec<TcpListener>> {
    localhost::bind(port, |address| network.listen(address))
}
