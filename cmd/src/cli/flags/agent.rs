//! Flags of `minik8s agent`, and the networking flags of all nodes.

use std::path::PathBuf;

use api::net::cidr::source_range;
use clap::Args;
use netdata::Cidr;
use shared::ingress_proxy::AddressSelector;

use super::{ConfigFile, DataDir, Node, TokenFile};

#[derive(Args, Debug)]
pub struct Agent {
    /// Comma-separated URLs of the servers to join (`https://HOST:6443`).
    #[arg(long, env = "MINIK8S_JOIN", value_name = "URL", value_delimiter = ',')]
    pub join: Vec<String>,
    /// Join token, as printed by the server or by `minik8s token`, or the secret that the server was given with
    /// --token or --agent-token.
    #[arg(long, env = "MINIK8S_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    #[command(flatten)]
    pub token_file: TokenFile,
    /// Simulate this many hollow nodes for scale testing. Their pods become Running immediately and have no containers.
    /// Does not need root, and writes only to --data-dir.
    #[arg(long, env = "MINIK8S_HOLLOW", value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub hollow: Option<u16>,
    #[command(flatten)]
    pub data: DataDir,
    #[command(flatten)]
    pub upgrade: super::UpgradePolicy,
    #[command(flatten)]
    pub node: Node,
    #[command(flatten)]
    pub config: ConfigFile,
}

#[derive(Args, Clone, Debug)]
pub struct Ingress {
    /// The machine's addresses at which ports 80 and 443 are served besides the node IPs: `all`, `node` for no others,
    /// `localhost`, IP addresses or CIDRs. The default is `all`, but `node` in dev clusters and on nodes whose
    /// data directory predates this flag.
    #[arg(long, env = "MINIK8S_INGRESS_ADDRESSES", value_name = "ADDRESSES", value_delimiter = ',')]
    pub ingress_addresses: Vec<AddressSelector>,
    /// IP addresses or CIDRs of trusted load balancers in front of Ingresses and Gateways. The PROXY protocol,
    /// X-Forwarded-For and X-Forwarded-Proto are accepted only from these.
    #[arg(long, env = "MINIK8S_INGRESS_TRUSTED_PROXIES", value_name = "CIDR", value_delimiter = ',', value_parser = source_range)]
    pub ingress_trusted_proxies: Vec<Cidr>,
    /// Write an access log of Ingress and Gateway requests to standard output.
    #[arg(long, env = "MINIK8S_INGRESS_ACCESS_LOG")]
    pub ingress_access_log: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Cni {
    /// Use CNI plugins instead of the built-in pod network, with the first configuration in this directory (usually
    /// /etc/cni/net.d).
    #[arg(long, env = "MINIK8S_CNI_CONF", value_name = "DIR")]
    pub cni_conf: Option<PathBuf>,
    /// Directories to search for CNI plugin binaries.
    #[arg(long, env = "MINIK8S_CNI_BIN", value_name = "DIR", value_delimiter = ',', requires = "cni_conf")]
    #[arg(default_value = "/opt/cni/bin,/usr/lib/cni")]
    pub cni_bin: Vec<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct Encryption {
    /// Encrypt pod traffic to all nodes with WireGuard, and not only that to public addresses. Set it on all nodes:
    /// nodes with and without it cannot exchange pod traffic.
    #[arg(long, env = "MINIK8S_WIREGUARD", conflicts_with = "cni_conf")]
    pub wireguard: bool,
    /// UDP port for WireGuard on this node.
    #[arg(long, env = "MINIK8S_WIREGUARD_PORT", value_name = "PORT")]
    #[arg(default_value_t = netdata::podnet::wireguard::PORT, value_parser = clap::value_parser!(u16).range(1..))]
    pub wireguard_port: u16,
}
