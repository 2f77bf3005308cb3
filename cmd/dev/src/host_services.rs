//! Makes the host's loopback name servers, and the ports of `--forward-host-port`, answer at a node's localhost.

use std::{collections::BTreeSet, path::PathBuf};

use netdata::dev::{localhost::TcpForward, network::Network, resolver};
use node::network::Settings;
use reporting::{Context, Result};
use tokio::task::JoinSet;

pub struct HostServices {
    host: Network,
    ports: BTreeSet<u16>,
    pub resolv_confs: Vec<PathBuf>,
}

impl HostServices {
    pub fn new(host: Network, ports: &[u16], pod_network: Settings) -> HostServices {
        // An agent resolves the names of registries with the host's file, whatever `--resolv-conf` says.
        let settings = [Settings::default(), pod_network];
        let resolv_confs = settings.iter().map(Settings::resolv_conf).collect();
        HostServices { host, ports: ports.iter().copied().collect(), resolv_confs }
    }

    /// `node` must not be the host's network.
    pub fn serve(&self, node: &Network, tasks: &mut JoinSet<()>) -> Result<()> {
        for &port in &self.ports {
            let failed = || format!("--forward-host-port: cannot listen on localhost:{port} of the nodes");
            TcpForward::bind(node, port).with_context(failed)?.spawn(&self.host, tasks);
        }
        tasks.spawn(resolver::relay(node.clone(), self.host.clone(), self.resolv_confs.clone()));
        Ok(())
    }
}
