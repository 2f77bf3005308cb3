//! Flags of `minik8s dev`.

use std::{ffi::OsString, net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::Context;
use clap::{ArgMatches, Args, FromArgMatches, Subcommand, parser::ValueSource, value_parser};
use dev_cluster::{instance, manage, mounts::Mount, ports::PortRequest, worker::NodeLabel};
use machine::{dev::workers::MAX_NODES, paths::named_cluster_dir};

use super::{
    ClusterAccess, ConfigFile, Controllers, DataDir, Encrypt, Networks, Node, Output, Scheduling, values::duration,
};
use crate::cli::parse::cluster_config::ClusterConfigExtras;

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Dev {
    #[command(subcommand)]
    pub action: Option<DevAction>,
    /// Run an additional cluster with this name on the same machine. It stores its data in /var/lib/minik8s-NAME, or
    /// without root in ~/.local/share/minik8s/dev-NAME, and picks unused ports and CIDRs.
    #[arg(long, env = "MINIK8S_NAME", value_name = "NAME")]
    pub name: Option<String>,
    /// Number of nodes, all on this machine. Defaults to the number at the last start, or 1.
    #[arg(long, env = "MINIK8S_NODES", value_name = "N", value_parser = value_parser!(u8).range(1..=MAX_NODES))]
    pub nodes: Option<u8>,
    /// Label for one node, such as disk=ssd@2. Can be repeated.
    #[arg(long, env = "MINIK8S_LABEL", value_name = "KEY=VALUE@NODE", value_delimiter = ',')]
    pub label: Vec<NodeLabel>,
    /// Serve a port of a node at localhost, or at an address of this machine, such as 8080:80 or 0.0.0.0:5353:53/udp@2.
    /// Only such an address opens the port to other machines.
    /// The default is the first node. Mapping 80 or 443 chooses the port of the ingress. Can be repeated.
    #[arg(long, env = "MINIK8S_DEV_PORT", value_name = "[ADDRESS:]HOST_PORT:PORT[/udp][@NODE]", value_delimiter = ',')]
    pub port: Vec<PortRequest>,
    /// Give a file or directory of this machine another path for hostPath and local volumes, such as ./src:/src. The
    /// default is all nodes. Can be repeated.
    #[arg(long, env = "MINIK8S_MOUNT", value_name = "HOST_PATH:PATH[:ro][@NODE]")]
    pub mount: Vec<Mount>,
    /// Name of a second context that `minik8s kubeconfig` writes for the cluster. Defaults to that of the last start,
    /// or minik8s-NAME.
    #[arg(long, env = "MINIK8S_CONTEXT_NAME", value_name = "NAME", value_parser = context_name)]
    pub context_name: Option<String>,
    /// Create the cluster as a clone of the one in this file, which `minik8s dev save` has written.
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
    /// Run in the background, and return when all nodes are Ready. The log goes to <data-dir>/dev.log.
    #[arg(long, short)]
    pub detach: bool,
    /// With --detach, stop the cluster and fail if it is not ready within this time.
    #[arg(long, env = "MINIK8S_READY_TIMEOUT", default_value = "2m", value_name = "TIME", value_parser = duration)]
    pub ready_timeout: Duration,
    /// Port of the image registry at localhost. Defaults to the port of the last start, or a free one from 5001 on.
    #[arg(long, env = "MINIK8S_REGISTRY_PORT", value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub registry_port: Option<u16>,
    /// Do not run the image registry at localhost, which admits only you and root.
    #[arg(long, env = "MINIK8S_NO_REGISTRY")]
    pub no_registry: bool,
    /// Do not serve Ingresses and LoadBalancer Services at localhost.
    #[arg(long, env = "MINIK8S_NO_LOCALHOST")]
    pub no_localhost: bool,
    /// Make a TCP port of this machine's 127.0.0.1, such as a proxy or a registry mirror, reachable at localhost on
    /// every node. Can be repeated.
    #[arg(long, env = "MINIK8S_FORWARD_HOST_PORT", value_name = "PORT", value_delimiter = ',')]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    pub forward_host_port: Vec<u16>,
    /// When to serve the web console and print a URL that logs in as the admin. With auto, only if the output is a
    /// terminal, or a file that no other user can read.
    #[arg(long, env = "MINIK8S_CONSOLE", value_enum, default_value = "auto", value_name = "WHEN")]
    pub console: When,
    /// IDs of the flags that were left at their defaults.
    #[arg(skip)]
    pub defaulted_flags: Vec<String>,
    /// Whether the user has set `--data-dir`, here or for the subcommand.
    #[arg(skip)]
    pub has_data_dir: bool,
    #[arg(skip)]
    pub from_cluster_config: ClusterConfigExtras,
    #[command(flatten)]
    pub data: DataDir,
    /// Leave pods running on exit. The next start adopts them.
    #[arg(long)]
    pub keep: bool,
    /// Address and port of the API server. Other machines reach it only if you give this flag, with another address
    /// than 127.0.0.1. A rootless cluster or a clone accepts only 127.0.0.1, and defaults to a free port there.
    #[arg(long, env = "MINIK8S_BIND", default_value = "0.0.0.0:6443", value_name = "ADDRESS:PORT")]
    pub bind: SocketAddr,
    // Must precede `node`, which takes its values out of the matches.
    #[command(flatten)]
    pub worker_args: WorkerArgs,
    #[command(flatten)]
    pub node: Node,
    #[command(flatten)]
    pub encrypt: Encrypt,
    #[command(flatten)]
    pub access: ClusterAccess,
    #[command(flatten)]
    pub scheduling: Scheduling,
    #[command(flatten)]
    pub controllers: Controllers,
    #[command(flatten)]
    pub history: super::history::ServerHistory,
    #[command(flatten)]
    pub components: super::components::Components,
    #[command(flatten)]
    pub networks: Networks,
    #[command(flatten)]
    pub config: ConfigFile,
}

fn context_name(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
    is_valid.then(|| text.to_owned()).ok_or("expected a name without spaces, such as kind-test")
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum When {
    Auto,
    Always,
    Never,
}

#[derive(Subcommand, Debug)]
pub enum DevAction {
    /// List your development clusters on this machine.
    Ls {
        #[command(flatten)]
        cluster: DevCluster,
        /// Output format.
        #[arg(long, short, value_enum, default_value = "text", value_name = "FORMAT")]
        output: Output,
    },
    /// Run a command in the namespaces of the first node. There, the addresses of nodes, pods and Services are
    /// reachable.
    Exec {
        #[command(flatten)]
        cluster: DevCluster,
        /// Command and arguments. Defaults to your shell. KUBECONFIG is set for it.
        #[arg(last = true, value_name = "COMMAND")]
        command: Vec<OsString>,
    },
    /// Save a running development cluster to a file. It has its objects, Secrets, local volumes and images.
    Save(DevSave),
    /// Stop a development cluster and its pods. Its objects, volumes and images are kept.
    Stop {
        #[command(flatten)]
        cluster: DevCluster,
        /// Stop only this node and its pods, as a power failure would. Takes a number from 2, or a name.
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    /// Start a stopped development cluster in the background, with the flags of its last start.
    Start {
        #[command(flatten)]
        cluster: DevCluster,
        /// Start this node of a running cluster again. Takes a number from 2, or a name.
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    /// Stop a development cluster and delete it, except retained volumes. Does not prompt for confirmation.
    #[command(visible_alias = "delete")]
    Rm {
        #[command(flatten)]
        cluster: DevCluster,
        /// Delete all clusters that `minik8s dev ls` lists.
        #[arg(long, conflicts_with = "cluster")]
        all: bool,
        /// Succeed if there is no such cluster.
        #[arg(long)]
        ignore_not_found: bool,
        #[command(flatten)]
        volumes: super::RetainedVolumes,
        /// Fails in place of asking which cluster is meant.
        #[arg(long, hide = true)]
        yes: bool,
        #[command(flatten)]
        output: super::ChangeOutput,
    },
}

#[derive(Args, Debug)]
pub struct DevSave {
    /// The file to write or replace. `minik8s dev --from FILE` starts a clone of it.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Name of the cluster. The one that was started without --name is called default.
    #[arg(long, env = "MINIK8S_NAME", value_name = "NAME")]
    pub name: Option<String>,
    #[command(flatten)]
    pub data: DataDir,
    #[command(flatten)]
    pub output: super::ChangeOutput,
}

impl DevSave {
    pub fn cluster(&self) -> DevCluster {
        DevCluster { cluster: None, name: self.name.clone(), data: DataDir { data_dir: self.data.data_dir.clone() } }
    }
}

/// Selects a development cluster.
#[derive(Args, Debug)]
pub struct DevCluster {
    /// Name of the cluster. The one that was started without --name is called default.
    #[arg(value_name = "NAME")]
    pub cluster: Option<String>,
    /// Name of the cluster, if the NAME argument is not given.
    #[arg(long, env = "MINIK8S_NAME", value_name = "NAME")]
    pub name: Option<String>,
    #[command(flatten)]
    pub data: DataDir,
}

impl Dev {
    /// The environment variables that set flags.
    pub fn variables() -> Vec<String> {
        let command = Dev::augment_args(clap::Command::new("dev"));
        command.get_arguments().filter_map(|flag| Some(flag.get_env()?.to_str()?.to_owned())).collect()
    }

    /// The absolute data directory of the cluster that these flags start.
    pub fn start_dir(&self) -> anyhow::Result<PathBuf> {
        let mut dir = self.data.data_dir.clone();
        if let Some(name) = &self.name {
            instance::validate_name(name)?;
            if self.defaulted_flags.iter().any(|id| id == "data_dir") {
                dir = named_cluster_dir(&dir, name);
            }
        }
        std::path::absolute(dir).context("resolve --data-dir")
    }

    /// The `--data-dir` of the subcommand, or else that of `dev` itself.
    pub fn data_mut(&mut self) -> &mut DataDir {
        match &mut self.action {
            None => &mut self.data,
            Some(DevAction::Save(save)) => &mut save.data,
            Some(
                DevAction::Ls { cluster, .. }
                | DevAction::Exec { cluster, .. }
                | DevAction::Stop { cluster, .. }
                | DevAction::Start { cluster, .. }
                | DevAction::Rm { cluster, .. },
            ) => &mut cluster.data,
        }
    }
}

impl DevCluster {
    pub fn data_dir(&self) -> reporting::Result<PathBuf> {
        manage::data_dir(&self.data.data_dir, self.name())
    }

    pub fn name(&self) -> Option<&str> {
        self.cluster.as_deref().or(self.name.as_deref())
    }
}

/// The node flags that the user has set, from any source, as arguments for the workers' agents. Defines no flag itself.
#[derive(Debug)]
pub struct WorkerArgs(pub Vec<OsString>);

/// The node flags that identify one node.
const PER_NODE_FLAGS: [&str; 5] = ["run_dir", "node_name", "node_ip", "node_interface", "node_external_ip"];

impl FromArgMatches for WorkerArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<WorkerArgs, clap::Error> {
        let mut args = Vec::new();
        for flag in Node::augment_args(clap::Command::new("node")).get_arguments() {
            let (id, long) = (flag.get_id().as_str(), flag.get_long().unwrap_or_default());
            if PER_NODE_FLAGS.contains(&id) || matches.value_source(id).is_none_or(|it| it == ValueSource::DefaultValue)
            {
                continue;
            }
            if flag.get_action().takes_values() {
                let values = matches.get_raw(id).into_iter().flatten();
                args.extend(values.map(|value| OsString::from_iter([format!("--{long}=").into(), value.to_owned()])));
            } else if matches.get_flag(id) {
                args.push(format!("--{long}").into());
            }
        }
        Ok(WorkerArgs(args))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        WorkerArgs::from_arg_matches(matches).map(|args| *self = args)
    }
}

impl Args for WorkerArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_get_the_node_flags_except_the_identity() {
        let line = "dev --nodes 3 --keep --node-name a --run-dir /r --node-label a=b,c=d --resolv-conf= --vxlan";
        let matches = Dev::augment_args(clap::Command::new("dev")).get_matches_from(line.split(' '));
        let args = Dev::from_arg_matches(&matches).unwrap().worker_args.0;
        assert_eq!(args, ["--node-label=a=b", "--node-label=c=d", "--resolv-conf=", "--vxlan"]);
    }
}
