//! The flags of `minik8s snapshot`.

use std::path::PathBuf;

use backup::BucketPath;
use clap::{Args, Subcommand};
use operations::snapshot::restore;

use super::{ChangeOutput, LocalCluster, Output, PassphraseFile, RunningServer, repository::S3Args};

#[derive(Subcommand, Debug)]
pub enum SnapshotAction {
    /// Save a snapshot from a running server to a file, encrypted with the snapshot passphrase or the server token.
    Save {
        #[command(flatten)]
        server: RunningServer,
        #[command(flatten)]
        secret: PassphraseFile,
        #[command(flatten)]
        s3: S3Args,
        /// File or s3://BUCKET/PATH/FILE to create, or - for standard output.
        file: PathBuf,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// List and verify the server's automatic snapshots.
    Ls {
        #[command(flatten)]
        cluster: LocalCluster,
        #[command(flatten)]
        secret: SnapshotSecret,
        #[command(flatten)]
        s3: S3Args,
        /// List the snapshots below s3://BUCKET/PATH instead, without verifying them.
        folder: Option<BucketPath>,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
        output: Output,
    },
    /// Restore a snapshot into an empty data directory, or with --in-place over a stopped server's store.
    Restore {
        #[command(flatten)]
        mode: RestoreMode,
        #[command(flatten)]
        cluster: LocalCluster,
        #[command(flatten)]
        secret: SnapshotSecret,
        #[command(flatten)]
        s3: S3Args,
        /// Snapshot file, s3://BUCKET/PATH/FILE or store.before-TIME directory to restore, or - for standard input.
        file: PathBuf,
        #[command(flatten)]
        output: ChangeOutput,
    },
}

// What opens a snapshot that no token or passphrase on this machine opens.
#[derive(Args, Debug)]
pub struct SnapshotSecret {
    #[command(flatten)]
    pub passphrase: PassphraseFile,
    /// Server token or shared secret that the cluster had when the snapshot was saved. Prefer --token-file.
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,
    /// File with that token, such as a copy of a server's server-token.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

// What `snapshot restore` and `backup restore` may change in a data directory.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct RestoreMode {
    /// Replace the store of a stopped server, keeping its node, images and volumes. The old store is kept as a backup.
    #[arg(long)]
    pub in_place: bool,
    /// Restore only the keys and tokens that the server has lost, and leave its store as it is.
    #[arg(long, conflicts_with = "in_place")]
    pub keys_only: bool,
    /// Restore even if the other servers have a leader, later revocations cannot be read, or --keys-only cannot
    /// identify the cluster.
    #[arg(long)]
    pub force: bool,
}

impl From<RestoreMode> for restore::RestoreMode {
    fn from(RestoreMode { in_place, keys_only, force }: RestoreMode) -> restore::RestoreMode {
        restore::RestoreMode { in_place, keys_only, force }
    }
}
