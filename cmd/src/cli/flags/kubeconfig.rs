//! The flags of `minik8s kubeconfig`.

use std::{path::PathBuf, time::Duration};

use clap::{ArgGroup, Args, Subcommand};

use super::{ChangeOutput, IgnoreNotFound, LocalCluster, Output, Report, RunningServer, values::duration};

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, group(ArgGroup::new("change").args(["merge", "user"])))]
pub struct Kubeconfig {
    #[command(flatten)]
    pub cluster: LocalCluster,
    /// Merge into the file named by KUBECONFIG, or ~/.kube/config. Other entries are kept.
    #[arg(long)]
    pub merge: bool,
    /// With --merge, switch the current context to this cluster. By default this happens only if no context is set, or
    /// if the current one is for an earlier cluster at the same URL.
    #[arg(long = "use", requires = "merge", conflicts_with = "user")]
    pub select: bool,
    /// Issue a kubeconfig for this person or CI job, and print that.
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    #[command(flatten)]
    pub grant: UserGrant,
    /// API server URL for clients on other machines, such as https://10.0.0.1:6443. Defaults to the virtual IP, then to
    /// the server's --advertise-address or --bind address if one is set, and otherwise to 127.0.0.1, or with --user to
    /// the server's address.
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
    /// Output format of --merge and --user.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT", requires = "change")]
    pub output: Output,
    #[command(subcommand)]
    pub action: Option<KubeconfigAction>,
}

// None has a default here, so that `is_given` can tell.
#[derive(Args, Debug, Default, PartialEq, Eq)]
pub struct UserGrant {
    /// Namespaces in which the user gets the role. Repeatable.
    #[arg(short, long, value_name = "NAME", value_delimiter = ',', requires = "user")]
    pub namespace: Vec<String>,
    /// Give the user the role in the whole cluster.
    #[arg(short = 'A', long, requires = "user", conflicts_with = "namespace")]
    pub all_namespaces: bool,
    /// The user's ClusterRole, or a Role of each namespace. [default: view]
    #[arg(long, value_name = "NAME", requires = "user")]
    pub role: Option<String>,
    /// How long the user's kubeconfig is valid. From 10m to 365d. [default: 90d]
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "user")]
    pub ttl: Option<Duration>,
    /// With --user, the kubeconfig of the server to connect to. Defaults to the one in --data-dir, then to KUBECONFIG.
    #[arg(long, value_name = "FILE", requires = "user")]
    pub kubeconfig: Option<PathBuf>,
    /// With --user, the context to use, from --kubeconfig or else from kubectl's files.
    #[arg(long, value_name = "NAME", requires = "user")]
    pub context: Option<String>,
}

impl UserGrant {
    pub fn is_given(&self) -> bool {
        *self != UserGrant::default()
    }
}

#[derive(Subcommand, Debug)]
pub enum KubeconfigAction {
    /// List the kubeconfigs that were issued with --user.
    Ls {
        /// List only those of this user.
        #[arg(value_name = "USER")]
        user: Option<String>,
        #[command(flatten)]
        report: Report,
    },
    /// End all kubeconfigs and certificates of a user at once.
    Revoke {
        #[command(flatten)]
        server: RunningServer,
        /// The name that was given to --user.
        #[arg(value_name = "USER")]
        user: String,
        /// How long to wait for all servers and nodes to confirm.
        #[arg(long, default_value = "20s", value_name = "TIME", value_parser = duration)]
        timeout: Duration,
        #[command(flatten)]
        if_absent: IgnoreNotFound,
        #[command(flatten)]
        output: ChangeOutput,
    },
}
