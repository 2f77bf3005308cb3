//! `minik8s dev` for ordinary users. The steps are in a script, which shares its host with the other rootless suites.

use std::process::Command;

use anyhow::{Context, Result};
use e2e::host::{binary, stdout_of};

#[test]
fn two_users_run_rootless_clusters_side_by_side() -> Result<()> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/rootless/test.sh");
    let output = Command::new(script).arg(binary()?).output().with_context(|| format!("run {script}"))?;
    stdout_of(output, script).map(drop)
}
