//! Fault injection tests: clients use a multi-server cluster while its processes, disks and network fail.
//!
//! - [`run`]: one run, from startup to the verdict
//! - [`members`]: tests of membership changes and single faults
//! - [`schedule`]: the seeded sequence of faults
//! - [`servers`]: server processes; [`disk`]: disk faults; [`partition`]: network faults
//! - [`clients`], [`watchers`]: the workload, which uses [`kube`] from its own host
//! - [`history`]: the recorded operations; [`check`]: the linearizability checker
//! - [`report`]: availability figures
//!
//! `FAULT_SECONDS=1800 FAULT_SEED=7 cargo test -p e2e --test faults -- one_cluster_under_faults --nocapture` is a long
//! run. `FAULT_SERVERS=1` uses one server, and only the faults that it survives without data loss.

mod run;

mod members;

mod schedule;

mod disk;
mod partition;
mod servers;

mod clients;
mod kube;
mod watchers;

mod check;
mod history;
mod report;

use anyhow::{Result, ensure};

/// No acknowledged write is lost, every read is linearizable, and every watcher receives each event once.
#[test]
fn one_cluster_under_faults() -> Result<()> {
    let config = run::config()?;
    eprintln!(
        "FAULT_SEED={} FAULT_SECONDS={} FAULT_SERVERS={}",
        config.seed,
        config.duration.as_secs(),
        config.servers
    );
    let report = run::run(&config)?;
    eprintln!("{report}");
    ensure!(report.violations.is_empty(), "{} violations", report.violations.len());
    let slow = report.missed_targets();
    ensure!(slow.is_empty(), "{}", slow.join("; "));
    Ok(())
}
