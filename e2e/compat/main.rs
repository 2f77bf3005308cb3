//! Records what a release stores and accepts, and upgrades a running cluster from a release. See `e2e/README.md`.

mod csi;
mod record;
mod trash;
mod upgrade;

use std::{fs, path::PathBuf};

use anyhow::Result;
use clap::Parser;
use record::Release;

#[derive(Parser)]
enum Command {
    /// Record a release's stored data, installed files, command line and messages for `make test`.
    Record {
        /// The release's binary.
        binary: PathBuf,
        /// The directory to write: e2e/testdata/releases/RELEASE, which already has requests.json.
        directory: PathBuf,
        /// Write only messages.json, and keep the directory's other files.
        #[arg(long)]
        only_messages: bool,
    },
    /// Upgrade a running cluster of three servers and two nodes, one process at a time.
    Upgrade {
        /// The binary that the cluster starts with.
        #[arg(long)]
        from: PathBuf,
        /// The binary that it is upgraded to.
        #[arg(long)]
        to: PathBuf,
        /// The directory with the CSI driver and its registrar.
        #[arg(long)]
        csi_programs: PathBuf,
        /// Return the agents to the first binary at the end.
        #[arg(long)]
        revert: bool,
    },
    /// Roll a cluster with a filled trash back to 0.3.0, and upgrade it again.
    Trash {
        /// The binary of 0.3.0.
        #[arg(long)]
        from: PathBuf,
        /// The binary that it is upgraded to.
        #[arg(long)]
        to: PathBuf,
    },
}

fn main() -> Result<()> {
    match Command::parse() {
        Command::Record { binary, directory, only_messages } => {
            fs::create_dir_all(&directory)?;
            let release = Release::new(&binary, &directory)?;
            if only_messages { record::messages::record(&release) } else { record::run(&release) }
        }
        Command::Upgrade { from, to, csi_programs, revert } => {
            upgrade::run(from.canonicalize()?, to.canonicalize()?, &csi_programs.canonicalize()?, revert)
        }
        Command::Trash { from, to } => trash::run(&from.canonicalize()?, &to.canonicalize()?),
    }
}

/// Whether the cluster's release has this kind.
fn serves(cluster: &e2e::Cluster, kind: &str) -> Result<bool> {
    Ok(cluster.kubectl(&["api-resources", "--no-headers"])?.split_whitespace().any(|column| column == kind))
}
