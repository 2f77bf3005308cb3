//! The flags of `minik8s token`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::{ChangeOutput, ClusterChange, IgnoreNotFound, LocalCluster, Report, RunningServer, values::duration};

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Token {
    #[command(flatten)]
    pub cluster: LocalCluster,
    #[command(subcommand)]
    pub action: Option<TokenAction>,
}

#[derive(Subcommand, Debug)]
pub enum TokenAction {
    /// Create and print a revocable join token that expires after --ttl.
    Create {
        #[command(flatten)]
        server: RunningServer,
        /// How long the token is valid, such as 30m, 24h or 7d. At most 365d.
        #[arg(long, default_value = "24h", value_name = "TIME", value_parser = duration)]
        ttl: Duration,
        /// Description of the token, shown by `token ls`.
        #[arg(long, default_value = "", value_name = "TEXT")]
        note: String,
        /// Print the full `minik8s agent` command instead of only the token.
        #[arg(long)]
        print_join_command: bool,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// List the tokens created by `token create`.
    Ls(Report),
    /// Revoke a token by the ID shown by `token ls`. Nodes that have already joined are not affected.
    Rm {
        #[command(flatten)]
        server: RunningServer,
        id: String,
        #[command(flatten)]
        if_absent: IgnoreNotFound,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// Replace the permanent agent token in <data-dir>/token and print the new one. This also revokes the 24-hour
    /// tokens that the server and `minik8s token` print. Tokens from `token create` and nodes that have already joined
    /// are not affected.
    Rotate(ClusterChange),
}
