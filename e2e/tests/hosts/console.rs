//! The web console's unit tests, and its browser scenario `repair`. `make console-test` runs all scenarios.

use std::process::Command;

use anyhow::{Context, Result};
use e2e::host::{binary, stdout_of};

#[test]
fn console_unit_tests_pass() -> Result<()> {
    npm_run("test:unit")
}

#[test]
fn broken_application_is_repaired_in_the_browser() -> Result<()> {
    npm_run("test:repair")
}

fn npm_run(script: &str) -> Result<()> {
    let mut command = Command::new("npm");
    command.args(["run", script]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../cmd/console"));
    command.env("MINIK8S_BINARY", binary()?.canonicalize()?);
    stdout_of(command.output().context("run npm")?, script).map(drop)
}
