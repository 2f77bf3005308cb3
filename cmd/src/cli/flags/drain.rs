//! The flags of `minik8s drain`. Those that `kubectl drain` has keep its names and meanings.

use std::time::Duration;

use api::meta::selector::Selector;
use clap::Args;

use super::{
    ChangeOutput, RunningServer,
    values::{duration, node_name},
};

#[derive(Args, Debug)]
pub struct Drain {
    #[command(flatten)]
    pub server: RunningServer,

    /// Name of the node.
    pub node: String,
    /// The second word of `KIND NAME`.
    #[arg(hide = true, value_name = "NAME")]
    pub object_name: Option<String>,
    /// Leave the pods of DaemonSets running.
    #[arg(long)]
    pub ignore_daemonsets: bool,
    /// Also evict pods with emptyDir volumes, whose data is deleted.
    #[arg(long)]
    pub delete_emptydir_data: bool,
    /// Also evict pods that keep data in a hostPath. They start on another node without it.
    #[arg(long)]
    pub leave_hostpath_data: bool,
    /// Also evict pods that have no controller. Nothing replaces them.
    #[arg(long)]
    pub force: bool,
    /// Drain only the pods that match this label selector, and their volumes.
    #[arg(long, value_name = "SELECTOR", value_parser = selector)]
    pub pod_selector: Option<Selector>,
    /// Time for each pod to terminate. If negative, the pod's own applies.
    #[arg(long, value_name = "SECONDS", default_value = "-1", allow_negative_numbers = true)]
    pub grace_period: i32,
    /// Give up after this time, and roll back the current move. 0 waits forever.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = duration)]
    pub timeout: Duration,
    /// Do not wait for pods whose deletionTimestamp is older than this. 0 waits for all.
    #[arg(long, value_name = "SECONDS", default_value = "0")]
    pub skip_wait_for_delete_timeout: u32,
    /// Delete pods in place of evicting them, which bypasses PodDisruptionBudgets.
    #[arg(long)]
    pub disable_eviction: bool,
    /// Move the volumes to this node. By default, each goes to the node that fits it best.
    #[arg(long, value_name = "NODE", value_parser = node_name)]
    pub to: Option<String>,
    /// Move no volumes, as for a reboot. Their pods are evicted, and wait until the node is uncordoned.
    #[arg(long, conflicts_with = "to")]
    pub keep_volumes: bool,
    /// Like --keep-volumes, but only for the volumes that cannot move.
    #[arg(long, conflicts_with = "keep_volumes")]
    pub keep_unmovable_volumes: bool,
    /// Print what would be moved and evicted, and change nothing.
    #[arg(long, value_name = "STRATEGY", value_parser = ["client"])]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "client")]
    pub dry_run: Option<String>,
    #[command(flatten)]
    pub output: ChangeOutput,
}

fn selector(text: &str) -> Result<Selector, String> {
    Selector::parse(text).map_err(|error| error.to_string())
}
