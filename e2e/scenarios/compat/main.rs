//! Records what a release stores and accepts, and upgrades a running cluster from a release. See `e2e/README.md`.

mod csi;
mod record;
mod settings;
mod trash;
mod upgrade;

use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;
use record::Release;

#[derive(Parser)]
enum Command {
    /// Record a release's stored data and installed files for `make test`.
    RecordData {
        /// The release's binary.
        binary: PathBuf,
        /// The directory to write: e2e/testdata/releases/RELEASE.
        directory: PathBuf,
    },
    /// Record the newest release's command line and messages for `make test`.
    RecordInterfaces {
        /// The release's binary.
        binary: PathBuf,
        /// The directory to write: e2e/testdata/releases/RELEASE, which already has requests.json.
        directory: PathBuf,
    },
    /// Upgrade a running cluster of three servers and two nodes, one process at a time, and roll the agents back.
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
    },
    /// Upgrade three servers of 0.3.0 with equal and with differing flags, and roll them back.
    Settings {
        /// The binary of 0.3.0.
        #[arg(long)]
        from: PathBuf,
        /// The binary that they are upgraded to.
        #[arg(long)]
        to: PathBuf,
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
        Command::RecordData { binary, directory } => record::data(&Release::new(&binary, &directory)?),
        Command::RecordInterfaces { binary, directory } => record::interfaces(&Release::new(&binary, &directory)?),
        Command::Upgrade { from, to, csi_programs } => {
            upgrade::run(from.canonicalize()?, to.canonicalize()?, &csi_programs.canonicalize()?)
        }
        Command::Settings { from, to } => settings::run(&from.canonicalize()?, &to.canonicalize()?),
        Command::Trash { from, to } => trash::run(&from.canonicalize()?, &to.canonicalize()?),
    }
}
