//! Prepares the directory, the network and the command line of a worker's agent.

use std::{ffi::OsString, str::FromStr};

use machine::dev::workers::{MAX_NODES, Worker};
use netdata::dev::{bridge::NodeBridge, netns::Netns};
use node::registration::{bootstrap::stored_node_name, labels::parse_label};
use reporting::{Context, Result};
use serde_json::json;
use tokio::sync::watch;
use utils::KeyFile;

use crate::{
    mounts::{self, Mount},
    supervisor::Supervisor,
};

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
    pub labels: &'a [NodeLabel],
    pub mounts: &'a [Mount],
}

impl Template<'_> {
    /// Creates or reuses the directory and the network of node `number`.
    pub async fn prepare(&self, number: u8) -> Result<Supervisor> {
        let worker = Worker::new(&self.first.data_dir, number);
        worker.create_dirs()?;
        image::saved::add_to_node(&self.first.data_dir, &worker.dir)?;
        let netns = Netns::ensure(&worker.netns_path())?;
        self.bridge.connect(number, &netns).await?;
        // Keeps the token out of the process list, and replaces the default config file.
        let config = KeyFile::of_node(&worker.dir, "config.yaml");
        let text = json!({ "join": self.server_url, "token": self.token }).to_string();
        config.write(text).with_context(|| format!("write {}", config.path().display()))?;
        let host = self.first.node_name.split('.').next().unwrap_or_default();
        let name = stored_node_name(&worker.dir)?.unwrap_or_else(|| format!("{host:.MAX_NAME_PREFIX$}-{number}"));
        let mut run_dir = self.first.run_dir.components().as_path().as_os_str().to_owned();
        run_dir.push(format!(".{number}"));
        let flags: [(&str, OsString); 5] = [
            ("--node-name", name.clone().into()),
            ("--node-ip", self.bridge.node_ips(number).to_string().into()),
            ("--config", config.path().into()),
            ("--data-dir", worker.dir.into()),
            ("--run-dir", run_dir),
        ];
        let args = flags.into_iter().flat_map(|(flag, value)| [flag.into(), value]).chain(self.args.to_vec());
        let labels = NodeLabel::of_node(self.labels, number).map(|label| format!("--node-label={label}").into());
        let mounts = mounts::of_node(self.mounts, number);
        let settings = serde_json::to_string(&node::dev::Settings {
            mounts,
            local_only: None,
            ..self.first.dev.clone().unwrap_or_default()
        })?;
        Ok(Supervisor { name, netns, args: args.chain(labels).collect(), settings, progress: watch::Sender::default() })
    }
}

/// The value of `--label`.
#[derive(Clone, Debug)]
pub struct NodeLabel {
    /// `key=value`
    label: String,
    pub node: u8,
}

impl NodeLabel {
    pub fn of_node(labels: &[NodeLabel], number: u8) -> impl Iterator<Item = String> {
        labels.iter().filter(move |label| label.node == number).map(|label| label.label.clone())
    }
}

impl FromStr for NodeLabel {
    type Err = String;

    fn from_str(text: &str) -> Result<NodeLabel, String> {
        let (label, node) = split_node(text)?;
        let node = node.ok_or("expected a node's number, as in disk=ssd@2; --node-label is for all nodes")?;
        parse_label(label)?;
        Ok(NodeLabel { label: label.to_owned(), node })
    }
}

/// Splits the suffix `@NODE` from the value of a flag.
pub(crate) fn split_node(text: &str) -> Result<(&str, Option<u8>), &'static str> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let Some((rest, number)) = text.rsplit_once('@').filter(|(_, number)| is_number(number)) else {
        return Ok((text, None));
    };
    let number = number.parse().ok().filter(|number| (1..=MAX_NODES).contains(&i64::from(*number)));
    Ok((rest, Some(number.ok_or("the node after @ must be a number from 1 to 32")?)))
}
