//! Prepares the directory, the network and the command line of a worker's agent.

use std::ffi::OsString;

use machine::dev::{state, workers::Worker};
use netdata::dev::{bridge::NodeBridge, netns::Netns};
use node::registration::bootstrap::stored_node_name;
use reporting::Result;
use serde_json::json;
use tokio::sync::watch;

use crate::supervisor::Supervisor;

/// With a suffix such as `-32`, a name must fit into the 63 characters of the label `kubernetes.io/hostname`.
const MAX_NAME_PREFIX: usize = 60;

/// What the workers have in common.
pub struct Template<'a> {
    /// The embedded node, from which names and directories derive.
    pub first: &'a node::Config,
    pub bridge: &'a NodeBridge,
    pub server_url: String,
    pub token: String,
    pub args: &'a [OsString],
}

impl Template<'_> {
    /// Creates or reuses the directory and the network of node `number`.
    pub async fn prepare(&self, number: u8) -> Result<Supervisor> {
        let worker = Worker::new(&self.first.data_dir, number);
        apiserver::create_private_dir(&worker.dir)?;
        node::image::saved::add_to_node(&self.first.data_dir, &worker.dir)?;
        let netns = Netns::ensure(&worker.netns_path())?;
        self.bridge.connect(number, &netns).await?;
        // Keeps the token out of the process list, and replaces the default config file.
        let config = worker.dir.join("config.yaml");
        state::write_private(&config, &json!({ "join": self.server_url, "token": self.token }).to_string())?;
        let host = self.first.node_name.split('.').next().unwrap_or_default();
        let name = stored_node_name(&worker.dir)?.unwrap_or_else(|| format!("{host:.MAX_NAME_PREFIX$}-{number}"));
        let mut run_dir = self.first.run_dir.components().as_path().as_os_str().to_owned();
        run_dir.push(format!(".{number}"));
        let flags: [(&str, OsString); 5] = [
            ("--node-name", name.clone().into()),
            ("--node-ip", self.bridge.node_ips(number).to_string().into()),
            ("--config", config.into()),
            ("--data-dir", worker.dir.into()),
            ("--run-dir", run_dir),
        ];
        let args = flags.into_iter().flat_map(|(flag, value)| [flag.into(), value]).chain(self.args.to_vec());
        Ok(Supervisor { name, netns, args: args.collect(), progress: watch::Sender::default() })
    }
}
