//! Flags for DNS, node ports and routes between nodes.

use std::path::PathBuf;

use api::net::cidr::source_range;
use clap::Args;
use netdata::{Cidr, podnet::allowed_sources::AllowedSource, proxy::node_port_addresses::NodePortSelector};

#[derive(Args, Clone, Debug)]
pub struct PodNetwork {
    /// Resolver configuration to use instead of /etc/resolv.conf, for pods' DNS settings and for the upstream servers
    /// of cluster DNS. With an empty value, nothing is inherited from the host.
    // A `String`, because clap rejects an empty path.
    #[arg(long, env = "MINIK8S_RESOLV_CONF", value_name = "FILE")]
    pub resolv_conf: Option<String>,
    /// Send pod traffic through VXLAN to nodes on the same link too. By default, a node does so only after the direct
    /// route has failed. Two nodes with this flag do not encrypt their traffic, even at public addresses.
    #[arg(long, env = "MINIK8S_VXLAN", conflicts_with_all = ["cni_conf", "wireguard"])]
    pub vxlan: bool,
    /// Do not probe other nodes. Services, the ingress and DNS on this node then use the endpoints of a failed node
    /// until it is NotReady, instead of avoiding them within seconds.
    #[arg(long, env = "MINIK8S_DISABLE_FAILURE_DETECTOR")]
    pub disable_failure_detector: bool,
    /// Let new pods of a namespace send from further addresses, such as vpn=10.8.0.0/24 for a VPN server that routes its
    /// clients without NAT. Repeat the flag for each range.
    #[arg(long, env = "MINIK8S_ALLOWED_POD_SOURCES", value_name = "NAMESPACE=CIDR", value_delimiter = ',')]
    #[arg(conflicts_with = "cni_conf")]
    pub allowed_pod_sources: Vec<AllowedSource>,
    /// Start pods even if the kernel has no nftables for bridges, which keep a pod from using another's address.
    #[arg(long, env = "MINIK8S_ALLOW_POD_SPOOFING", conflicts_with = "cni_conf")]
    pub allow_pod_spoofing: bool,
    /// IP addresses or CIDRs of hosts that may connect to pods, cluster IPs and cluster DNS by a route through this
    /// node. By default, only pods and nodes may.
    #[arg(long, env = "MINIK8S_ROUTED_CLIENTS", value_name = "CIDR", value_delimiter = ',')]
    #[arg(value_parser = source_range)]
    pub routed_clients: Vec<Cidr>,
    /// The machine's addresses at which node ports are served: CIDRs, `primary` for the node IPs, `localhost`, or the
    /// default, `all`. CIDRs restrict only their own IP family.
    #[arg(long, env = "MINIK8S_NODEPORT_ADDRESSES", value_name = "ADDRESSES", value_delimiter = ',')]
    pub nodeport_addresses: Vec<NodePortSelector>,
}

impl From<PodNetwork> for node::network::Settings {
    fn from(flags: PodNetwork) -> node::network::Settings {
        node::network::Settings {
            resolv_conf: flags.resolv_conf.map(PathBuf::from),
            allowed_sources: flags.allowed_pod_sources,
            allow_pod_spoofing: flags.allow_pod_spoofing,
            routed_clients: flags.routed_clients,
            node_port_addresses: flags.nodeport_addresses,
            force_vxlan: flags.vxlan,
            disable_failure_detector: flags.disable_failure_detector,
        }
    }
}
