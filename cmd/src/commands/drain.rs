//! `minik8s drain`: `kubectl drain` that also moves the node's local volumes.

use anyhow::Result;
use operations::{
    drain::{DrainOptions, drain},
    eviction::Eviction,
    interrupt::Interrupt,
};

use crate::cli::{cluster_choice::Effect, flags::drain::Drain, terminal::terminal};

pub async fn run(flags: Drain) -> Result<()> {
    let change = flags.output.begin();
    let admin = flags.server.connect(Effect::Change)?;
    let options = DrainOptions {
        node: flags.node,
        ignore_daemonsets: flags.ignore_daemonsets,
        delete_emptydir_data: flags.delete_emptydir_data,
        leave_hostpath_data: flags.leave_hostpath_data,
        force: flags.force,
        pod_selector: flags.pod_selector,
        timeout: flags.timeout,
        skip_wait_for_delete_timeout: flags.skip_wait_for_delete_timeout,
        to: flags.to,
        keep_volumes: flags.keep_volumes,
        keep_unmovable_volumes: flags.keep_unmovable_volumes,
        eviction: Eviction {
            grace_period: u32::try_from(flags.grace_period).ok(),
            bypass_budgets: flags.disable_eviction,
        },
        dry_run: flags.dry_run.is_some(),
    };
    drain(admin, options, Interrupt::Signal, terminal()).await?;
    change.finish_operation()
}
