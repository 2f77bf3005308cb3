//! `minik8s token` without a subcommand, `version` and `completion`: commands that only print.

use std::path::Path;

use anyhow::{Context, Result};
use clap::CommandFactory;

use crate::{cli::flags::Cli, machine::release};

/// Prints a 24-hour join token, derived from the one in the server's data directory.
pub fn token(data_dir: &Path) -> Result<()> {
    let path = data_dir.join("token");
    let token = input::read(&path).with_context(|| {
        format!(
            "no server found in {}: run this on a server with its --data-dir or --name, or use `minik8s token create` with a KUBECONFIG",
            data_dir.display()
        )
    })?;
    println!("{}", apiserver::derive_one_day_token(token.trim()));
    Ok(())
}

pub fn version() -> Result<()> {
    println!("minik8s {} (Kubernetes {})", env!("CARGO_PKG_VERSION"), api::VERSION);
    println!("commit {}", env!("BUILD_COMMIT"));
    if let Some(key) = release::publisher_key() {
        println!("publisher key {key}");
    }
    Ok(())
}

pub fn completion(shell: clap_complete::Shell) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "minik8s", &mut script);
    print!("{}", String::from_utf8(script).context("decode the completion script")?);
    Ok(())
}
