//! The flags of `minik8s upgrade`, and those that say which upgrades a machine accepts.

use std::{path::PathBuf, time::Duration};

use clap::{ArgGroup, Args};

use super::{Output, PassphraseFile, RunningServer, values::duration};

/// Shorter than this, even a healthy machine could fail its trial.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);
/// A binary that hangs keeps its machine out of service for this long.
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);
/// The actions that take no SOURCE.
const OTHER_ACTIONS: [&str; 4] = ["resume", "rollback", "status", "abort"];

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("action").required(true).arg("source").args(OTHER_ACTIONS)))]
pub struct Upgrade {
    /// Directory or URL with the files of a signed release.
    pub source: Option<String>,
    /// Continue an upgrade or a rollback that has stopped or was interrupted.
    #[arg(long = "continue")]
    pub resume: bool,
    /// Return the machines of the last upgrade to their previous binaries. API objects stay as they are.
    #[arg(long)]
    pub rollback: bool,
    /// Show the progress of the last upgrade.
    #[arg(long)]
    pub status: bool,
    /// Output format of --status.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    #[arg(conflicts_with_all = ["source", "resume", "rollback", "abort"])]
    pub output: Output,
    /// Forget the last upgrade. Each machine keeps the version that it runs.
    #[arg(long)]
    pub abort: bool,
    /// Verify the release, show the plan, check the cluster and save the snapshot, but change no machine.
    #[arg(long, conflicts_with_all = OTHER_ACTIONS)]
    pub dry_run: bool,
    /// Do not prompt for confirmation. There is no prompt without a terminal.
    #[arg(long)]
    pub yes: bool,
    /// Minisign public key to verify SOURCE with. Defaults to those of the server that is installed here, or else to
    /// the publisher's. Machines use their own keys.
    #[arg(long, env = "MINIK8S_RELEASE_KEY", value_name = "FILE", value_delimiter = ',')]
    pub release_key: Vec<PathBuf>,
    /// Time for each machine to become healthy, before it returns to its old binary. Defaults to 5m, or to the value
    /// that the upgrade already has.
    #[arg(long, value_name = "DURATION", value_parser = timeout)]
    pub timeout: Option<Duration>,
    /// File to save the snapshot to. Defaults to one below <data-dir>/snapshots on a server, and elsewhere to one
    /// in the current directory.
    #[arg(long, value_name = "FILE", conflicts_with_all = OTHER_ACTIONS)]
    pub snapshot: Option<PathBuf>,
    #[command(flatten)]
    pub secret: PassphraseFile,
    #[command(flatten)]
    pub server: RunningServer,
}

#[derive(Args, Clone, Debug, Default)]
pub struct UpgradePolicy {
    /// Minisign public key whose releases `minik8s upgrade` may install on this machine. Can be repeated. Replaces the
    /// publisher's key that `minik8s version` shows.
    #[arg(long, env = "MINIK8S_RELEASE_KEY", value_name = "FILE", value_delimiter = ',')]
    pub release_key: Vec<PathBuf>,
    /// Do not let `minik8s upgrade` replace this machine's binary.
    #[arg(long, env = "MINIK8S_DISABLE_UPGRADE")]
    pub disable_upgrade: bool,
}

fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration(text)?;
    if (MIN_TIMEOUT..=MAX_TIMEOUT).contains(&timeout) { Ok(timeout) } else { Err("must be between 10s and 1h".into()) }
}
