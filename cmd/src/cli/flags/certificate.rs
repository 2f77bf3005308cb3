//! The flags of `minik8s certificate` and `minik8s rotate-credentials`.

use std::{path::PathBuf, time::Duration};

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::{ChangeOutput, Report, RunningServer, values::duration};

#[derive(Subcommand, Debug)]
pub enum CertificateAction {
    /// List the client certificates and the cluster CA.
    Ls(Report),
    /// Revoke client certificates on all servers and nodes, and close their open connections.
    Revoke(Revoke),
    /// Replace the cluster CA while the cluster runs, or resume doing so. This ends all earlier kubeconfigs and join
    /// tokens. Run it on a server.
    RotateCa(RotateCa),
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("certificates").required(true).args(["serials", "user", "file"])))]
pub struct Revoke {
    #[command(flatten)]
    pub server: RunningServer,
    /// Serial numbers, as shown by `certificate ls`, or SHA-256 fingerprints, as in the audit log.
    #[arg(value_name = "SERIAL")]
    pub serials: Vec<String>,
    /// Revoke all listed certificates of this user.
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Revoke the certificate in this PEM file, or that of this kubeconfig's current context.
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Succeed if --user has no certificate.
    #[arg(long, conflicts_with_all = ["serials", "file"])]
    pub ignore_not_found: bool,
    /// Only print the certificates that would be revoked.
    #[arg(long)]
    pub dry_run: bool,
    /// How long to wait for all servers and nodes to confirm.
    #[arg(long, default_value = "20s", value_name = "TIME", value_parser = duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub output: ChangeOutput,
}

#[derive(Args, Debug)]
pub struct RotateCa {
    #[command(flatten)]
    pub server: RunningServer,
    /// Pause after this step. Run the command again to continue.
    #[arg(long, value_name = "STEP")]
    pub until: Option<PauseAfter>,
    /// Do not wait for this node. It will need a new join token. Repeatable.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub skip_node: Vec<String>,
    /// Continue although running pods may not know the new CA.
    #[arg(long)]
    pub ignore_pods: bool,
    /// Cancel a rotation whose new CA has signed nothing yet.
    #[arg(long, conflicts_with_all = ["until", "skip_node", "ignore_pods"])]
    pub abort: bool,
    /// How long to wait for all servers and nodes to confirm each step.
    #[arg(long, default_value = "2m", value_name = "TIME", value_parser = duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub output: ChangeOutput,
}

#[derive(Args, Debug)]
pub struct RotateCredentials {
    #[command(flatten)]
    pub server: RunningServer,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Only check the machines, and print the steps and what is left to you.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for this node. It will need a new join token. Repeatable.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub skip_node: Vec<String>,
    /// Continue although running pods may not know the new CA.
    #[arg(long)]
    pub ignore_pods: bool,
    /// How long to wait for all servers and nodes to confirm each step.
    #[arg(long, default_value = "2m", value_name = "TIME", value_parser = duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub output: ChangeOutput,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum PauseAfter {
    /// All machines trust the new CA, which signs nothing yet.
    Trust,
    /// All machines have certificates of the new CA. Those of the old one are still accepted.
    Sign,
}
