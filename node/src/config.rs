//! Agent configuration.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use client::events::EventNote;
use image::{CacheSettings, CredentialProviders, Registries};
use netdata::{Cidr, Dual, podnet::cni};
use runtime::{CgroupSettings, Handlers, sysctl::AllowedSysctls};
use shared::ingress_proxy::AddressSelector;

use crate::{
    Error, eviction,
    registration::{labels, server_list},
};

/// Settings of an agent.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The release with its commit, for the Node's `containerRuntimeVersion`.
    pub version: Option<&'static str>,
    /// Server URLs (`https://host:port`). Previously discovered servers are also tried.
    pub server_urls: Vec<String>,
    /// The server in this process, if any. Tried first.
    pub local_server: Option<String>,
    /// The address at which other machines know that server.
    pub advertised_server: Option<SocketAddr>,
    /// The join token. Needed on first start and after the certificate has expired; otherwise the certificate is
    /// rotated.
    pub token: Option<String>,
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    pub node_name: String,
    /// One IP, or one per family. Defaults to the source address of the route to the server.
    pub node_ips: Option<Dual<IpAddr>>,
    /// The addresses at which clients outside the cluster reach the node.
    pub external_ips: Option<Dual<IpAddr>>,
    /// The kubelet port: [`crate::server::PORT`], unless another node uses it on the same IP.
    pub port: u16,
    /// `key=value`
    pub labels: Vec<String>,
    /// `key=value:Effect`
    pub taints: Vec<String>,
    /// The path of `registries.yaml`, which configures mirrors and credentials. It replaces the default file.
    pub registries: Option<PathBuf>,
    /// Reservations and eviction thresholds.
    pub eviction: eviction::Config,
    pub images: ImageSettings,
    /// Allowed unsafe sysctls: names, or prefixes ending in `*`.
    pub unsafe_sysctls: Vec<String>,
    /// Whether containers that name no seccomp profile run unconfined.
    pub disable_default_seccomp: bool,
    /// Lowers the longest delay of `CrashLoopBackOff`.
    pub max_container_restart_period: Option<Duration>,
    /// OCI runtimes for RuntimeClasses, as `NAME=PATH`.
    pub runtime_handlers: Vec<String>,
    /// The PID limit and swap behaviour of pods.
    pub cgroups: CgroupSettings,
    /// The static pod manifest directory. Defaults to one in the data directory.
    pub pod_manifests: Option<PathBuf>,
    /// The directory for new local volumes. Defaults to one in the data directory.
    pub local_storage_path: Option<PathBuf>,
    pub log_rotation: runtime::LogRotation,
    pub pod_history: crate::history::Limits,
    /// Where ports 80 and 443 are served besides the node IPs. Empty for the node's default.
    pub ingress_addresses: Vec<AddressSelector>,
    /// Proxies in front of Ingresses and Gateways whose forwarded client addresses are trusted.
    pub trusted_proxies: Vec<Cidr>,
    /// Whether Ingress and Gateway requests are logged to stdout.
    pub access_log_enabled: bool,
    /// If set, CNI plugins replace the built-in pod network.
    pub cni: Option<cni::Dirs>,
    /// Whether pod traffic to all nodes is encrypted, and not only that to public addresses.
    pub wireguard: bool,
    pub wireguard_port: u16,
    /// Recorded on the Node at each start.
    pub startup_events: Vec<EventNote>,
    pub network: crate::network::Settings,
    /// Set for the nodes of a development cluster.
    pub dev: Option<crate::dev::Settings>,
}

/// The node's settings for images.
#[derive(Clone, Debug, Default)]
pub struct ImageSettings {
    pub credential_providers: Arc<CredentialProviders>,
    pub gc: crate::image_gc::Policy,
    pub cache: Option<CacheSettings>,
    /// Whether the node neither serves image content to other nodes nor fetches it from them.
    pub is_sharing_disabled: bool,
}

impl Config {
    /// Validates the flags, and the files that they name. Writes nothing.
    pub fn validate(&self) -> Result<(), Error> {
        crate::volumes::storage_path::validate(self)?;
        labels::parse_labels(&self.labels)?;
        self.network.validate()?;
        self.taints.iter().try_for_each(|taint| labels::parse_taint(taint).map(drop))?;
        self.cgroups.validate().map_err(Error::Refused)?;
        AllowedSysctls::parse(&self.unsafe_sysctls).map_err(Error::Refused)?;
        Handlers::parse(&self.runtime_handlers).map_err(Error::Refused)?;
        if let Some(path) = &self.registries {
            Registries::load(path).map_err(|error| Error::Refused(error.to_string()))?;
        }
        Ok(())
    }

    /// Returns the configured servers, the local one first.
    pub fn servers(&self) -> Vec<String> {
        let local_server: Vec<String> = self.local_server.iter().cloned().collect();
        server_list::merged(&local_server, &self.server_urls)
    }
}
