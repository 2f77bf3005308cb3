//! Flags of a node, which `agent`, `server --node` and `dev` share.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use clap::Args;
use machine::paths::RUN_DIR;
use netdata::Dual;

use super::{
    agent, cgroups, images, node_resources, pod_network, storage,
    values::{boolean, node_label, node_name, node_taint, restart_period, runtime_handler, sysctl, unicast_ips},
};

#[derive(Args, Clone, Debug)]
pub struct RunDir {
    /// Directory for sockets, mounts and other state that does not survive a reboot.
    #[arg(long, env = "MINIK8S_RUN_DIR", default_value = RUN_DIR, value_name = "DIR")]
    pub run_dir: PathBuf,
}

#[derive(Args, Clone, Debug)]
pub struct Node {
    #[command(flatten)]
    pub run: RunDir,
    /// Name of the node. Defaults to the host name at the time of the first join, with _ replaced by -.
    #[arg(long, env = "MINIK8S_NODE_NAME", value_name = "NAME", value_parser = node_name)]
    pub node_name: Option<String>,
    /// IP address that other nodes use to reach this node. For dual-stack, give one of each family, comma-separated,
    /// with the cluster's primary family first. Detected automatically by default.
    #[arg(long, env = "MINIK8S_NODE_IP", value_name = "IP", value_parser = unicast_ips)]
    pub node_ip: Option<Dual<IpAddr>>,
    /// Network interface whose address is the node's IP, such as eth1. An alternative to --node-ip.
    #[arg(long, env = "MINIK8S_NODE_INTERFACE", value_name = "NAME")]
    pub node_interface: Option<String>,
    /// IP address at which clients outside the cluster reach this node, such as a cloud machine's public address. For
    /// dual-stack, give one of each family, comma-separated.
    #[arg(long, env = "MINIK8S_NODE_EXTERNAL_IP", value_name = "IP", value_parser = unicast_ips)]
    pub node_external_ip: Option<Dual<IpAddr>>,
    /// Port of the kubelet API, which servers use for logs and exec.
    #[arg(long, env = "MINIK8S_KUBELET_PORT", default_value_t = node::server::PORT, value_name = "PORT")]
    pub kubelet_port: u16,
    /// Label to set on the node, as `key=value`.
    #[arg(long, env = "MINIK8S_NODE_LABEL", value_name = "KEY=VALUE", value_delimiter = ',', value_parser = node_label)]
    pub node_label: Vec<String>,
    /// Taint to set on the node, as `key=value:Effect`.
    #[arg(long, env = "MINIK8S_NODE_TAINT", value_name = "KEY=VALUE:EFFECT", value_delimiter = ',', value_parser = node_taint)]
    pub node_taint: Vec<String>,
    /// File with image registry mirrors and credentials, in the format of k3s' registries.yaml. Defaults to
    /// /etc/minik8s/registries.yaml, if it exists.
    #[arg(long, env = "MINIK8S_REGISTRIES", value_name = "FILE")]
    pub registries: Option<PathBuf>,
    #[command(flatten)]
    pub images: images::Images,
    /// Unsafe sysctls or patterns that pods may set, such as net.core.somaxconn or net.*
    #[arg(long, env = "MINIK8S_ALLOWED_UNSAFE_SYSCTLS", value_name = "NAME", value_delimiter = ',', value_parser = sysctl)]
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Give the seccomp profile RuntimeDefault to containers that name none. With false, they run unconfined, as is the
    /// kubelet's default.
    #[arg(long, env = "MINIK8S_SECCOMP_DEFAULT", value_name = "BOOL", action = clap::ArgAction::Set)]
    #[arg(num_args = 0..=1, default_value_t = true, default_missing_value = "true", value_parser = boolean)]
    pub seccomp_default: bool,
    /// OCI runtime for a RuntimeClass handler, such as runc=/usr/sbin/runc. crun is found without this flag.
    #[arg(long, env = "MINIK8S_RUNTIME_HANDLER", value_name = "NAME=PATH", value_delimiter = ',', value_parser = runtime_handler)]
    pub runtime_handler: Vec<String>,
    /// Directory of static pod manifests. Defaults to <data-dir>/agent/pod-manifests.
    #[arg(long, env = "MINIK8S_POD_MANIFEST_PATH", value_name = "DIR")]
    pub pod_manifest_path: Option<PathBuf>,
    /// Longest delay before a crashing container is restarted, from 1s to the default of 5m.
    #[arg(long, env = "MINIK8S_MAX_CONTAINER_RESTART_PERIOD", value_name = "DURATION", value_parser = restart_period)]
    pub max_container_restart_period: Option<Duration>,
    #[command(flatten)]
    pub cgroups: cgroups::Cgroups,
    #[command(flatten)]
    pub resources: node_resources::NodeResources,
    #[command(flatten)]
    pub storage: storage::Storage,
    #[command(flatten)]
    pub ingress: agent::Ingress,
    #[command(flatten)]
    pub cni: agent::Cni,
    #[command(flatten)]
    pub pod_network: pod_network::PodNetwork,
    #[command(flatten)]
    pub encryption: agent::Encryption,
}
