//! `minik8s dev exec`: runs a command where the first node runs, and so where pods and Services can be reached.

use std::{env, ffi::OsString, os::unix::process::CommandExt, process::Command};

use anyhow::{Context, Result};
use dev_cluster::isolation;
use machine::dev::{process, state::State};

use crate::cli::flags::DevCluster;

/// Replaces this process, which must have one thread, with the command. Returns only an error.
pub fn run(cluster: &DevCluster, command: &[OsString]) -> Result<()> {
    let data_dir = &cluster.data_dir()?;
    let pid = process::find(data_dir)?.with_context(|| {
        let hint = if command.is_empty() { "; a command must follow `--`" } else { "" };
        format!("no development cluster is running in {}: `minik8s dev ls` lists them{hint}", data_dir.display())
    })?;
    if State::load(data_dir)?.context("the cluster is still starting: try again")?.is_isolated {
        isolation::join(pid)?;
    }
    let shell = env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into());
    let (program, args) = command.split_first().unwrap_or((&shell, &[]));
    let error = Command::new(program)
        .args(args)
        .env("KUBECONFIG", data_dir.join("kubeconfig.yaml"))
        .env("MINIK8S_DATA_DIR", data_dir)
        .env_remove("MINIK8S_NAME")
        .exec();
    Err(error).with_context(|| format!("run {}", program.display()))
}
