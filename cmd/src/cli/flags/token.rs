//! The flags of `minik8s token`.

use std::time::Duration;

use api::cluster_api::TokenRole;
use clap::{Args, Subcommand, ValueEnum};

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
        /// What a machine joins as. A server receives all of the cluster's keys. Unlike <data-dir>/server-token, a
        /// created token does not open snapshots.
        #[arg(long, value_enum, default_value = "agent")]
        role: Role,
        /// How long the token is valid, such as 30m, 24h or 7d. At most 365d, or 0 for a permanent token.
        #[arg(long, default_value = "24h", value_name = "TIME", value_parser = duration)]
        ttl: Duration,
        /// Description of the token, shown by `token ls`.
        #[arg(long, default_value = "", value_name = "TEXT")]
        note: String,
        /// Print the full command that joins a machine instead of only the token.
        #[arg(long)]
        print_join_command: bool,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// List all tokens and shared secrets with which a machine can join.
    Ls(Report),
    /// Revoke a token by the ID shown by `token ls`. Machines that have already joined are not affected. A token
    /// file then gets a new token, which expires.
    Rm {
        #[command(flatten)]
        server: RunningServer,
        id: String,
        #[command(flatten)]
        if_absent: IgnoreNotFound,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// Replace the token in <data-dir>/token and print the new one. This also revokes the 24-hour tokens that
    /// `minik8s token` prints. Tokens from `token create` and machines that have already joined are not affected.
    Rotate {
        #[command(flatten)]
        change: ClusterChange,
        /// With `server`, replace the token in <data-dir>/server-token instead. Keep the new one: it opens snapshots.
        #[arg(long, value_enum, default_value = "agent")]
        role: Role,
    },
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum Role {
    Agent,
    Server,
}

impl From<Role> for TokenRole {
    fn from(role: Role) -> TokenRole {
        match role {
            Role::Agent => TokenRole::Agent,
            Role::Server => TokenRole::Server,
        }
    }
}
