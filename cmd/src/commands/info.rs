//! `minik8s token` without a subcommand, and `minik8s version`: commands that only print.

use std::path::Path;

use anyhow::{Context, Result, bail};
use machine::{release, version::COMMIT};
use serde_json::json;

use crate::cli::{
    flags::Output,
    output::{self, outln},
};

/// Prints a 24-hour join token, derived from the secret in the server's data directory.
pub fn token(data_dir: &Path) -> Result<()> {
    let path = apiserver::shared_file_path(data_dir, "token");
    let secret = match input::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => bail!(
            "no server found in {}: run this on a server with its --data-dir or --name, or use `minik8s token create` \
             with a KUBECONFIG",
            data_dir.display()
        ),
        read => read.with_context(|| format!("read {}", path.display()))?,
    };
    let token = apiserver::derive_one_day_token(&secret).with_context(|| format!("{} is damaged", path.display()))?;
    outln!("{token}");
    Ok(())
}

pub fn version(format: Output) -> Result<()> {
    if format == Output::Json {
        let version = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "kubernetesVersion": api::VERSION,
            "commit": COMMIT,
            "publisherKey": release::publisher_key(),
        });
        output::json(&version)?;
        return Ok(());
    }
    outln!("minik8s {} (Kubernetes {})", env!("CARGO_PKG_VERSION"), api::VERSION);
    outln!("commit {}", COMMIT);
    if let Some(key) = release::publisher_key() {
        outln!("publisher key {key}");
    }
    Ok(())
}
