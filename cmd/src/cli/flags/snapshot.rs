//! The flags of `minik8s snapshot`.

use std::path::PathBuf;

use backup::BucketPath;
use clap::Subcommand;

use super::{LocalCluster, PassphraseFile, RunningServer, repository::S3Args};

#[derive(Subcommand, Debug)]
pub enum SnapshotAction {
    /// Save a snapshot from a running server to a file. It contains all Secrets and keys, so store it securely.
    Save {
        #[command(flatten)]
        server: RunningServer,
        #[command(flatten)]
        secret: PassphraseFile,
        #[command(flatten)]
        s3: S3Args,
        /// File or s3://BUCKET/PATH/FILE to create, or - for standard output.
        file: PathBuf,
    },
    /// List and verify the server's automatic snapshots.
    Ls {
        #[command(flatten)]
        cluster: LocalCluster,
        #[command(flatten)]
        secret: PassphraseFile,
        #[command(flatten)]
        s3: S3Args,
        /// List the snapshots below s3://BUCKET/PATH instead, without verifying them.
        folder: Option<BucketPath>,
    },
    /// Restore a snapshot into an empty data directory, or with --in-place over a stopped server's store.
    Restore {
        /// Replace the store of a stopped server, keeping its node, images and volumes. The old store is kept as a
        /// backup.
        #[arg(long)]
        in_place: bool,
        #[command(flatten)]
        cluster: LocalCluster,
        #[command(flatten)]
        secret: PassphraseFile,
        #[command(flatten)]
        s3: S3Args,
        /// Snapshot file or s3://BUCKET/PATH/FILE to restore, or - for standard input.
        file: PathBuf,
    },
}
