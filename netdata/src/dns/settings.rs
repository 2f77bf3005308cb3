//! The settings of the DNS server, in the agent and in the standby process.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use client::state_file::StateFile;
use serde::{Deserialize, Serialize};

use super::{LISTEN_PORT, egress::DnsEgress, resolve::Zone};
use crate::Config;

/// They are on the command line of the standby process, so they hold no secret.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub node_name: String,
    pub zone: Zone,
    /// The file that lists the upstream servers.
    pub resolv_conf: PathBuf,
    pub dev_host_ips: Option<Vec<IpAddr>>,
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
}

impl Settings {
    pub fn new(config: &Config) -> Settings {
        Settings {
            node_name: config.node_name.clone(),
            zone: Zone {
                domain: config.cluster_domain.clone(),
                networks: config.service_cidr.iter().chain(config.cluster_cidr.iter()).collect(),
                server: config.cluster_dns,
            },
            resolv_conf: config.resolv_conf.clone(),
            dev_host_ips: config.dev_host_ips.clone(),
            data_dir: config.data_dir.clone(),
            run_dir: config.run_dir.clone(),
        }
    }

    pub fn listen_address(&self) -> SocketAddr {
        SocketAddr::new(self.zone.server, LISTEN_PORT)
    }

    /// Returns the copy of the ConfigMap `coredns-custom`.
    pub fn saved_config(&self) -> StateFile {
        StateFile::new(self.data_dir.join("network/last-known-dns"))
    }

    pub fn open_egress(&self) -> DnsEgress {
        DnsEgress::new(self.zone.server, StateFile::new(self.run_dir.join("network/dns-egress")))
    }
}
