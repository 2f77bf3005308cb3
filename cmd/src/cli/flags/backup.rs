//! The flags of `minik8s backup`.

use std::path::PathBuf;

use api::validation::names;
use clap::{ArgGroup, Args, Subcommand};

use super::{
    ChangeOutput, IgnoreNotFound, LocalCluster, Output, RestoreMode, RunningServer,
    repository::{ListBackups, RepositoryArgs},
    values::node_name,
};

pub const DEFAULT_NAMESPACE: &str = "default";

#[derive(Subcommand, Debug)]
pub enum BackupAction {
    /// Back up the store, the claims and imported images. Creates a missing repository.
    Create(CreateBackup),
    /// List the backups in a repository.
    Ls(ListBackups),
    /// List the namespaces, claims, objects or files in a backup.
    Show(ShowBackup),
    /// Print an object from a backup, as YAML for `kubectl apply`.
    Get(GetObject),
    /// Copy a file or a directory of a claim out of a backup.
    Extract(ExtractFiles),
    /// Read backups back, and report damage. With --restore, rehearse a restore.
    Verify(VerifyBackups),
    /// Restore a cluster onto a new machine, or volumes or a namespace into one.
    Restore(Box<RestoreBackup>),
    /// Restore the claims of a lost node onto other nodes, and replace its pods.
    RecoverNode(Box<RecoverNode>),
    /// Delete backups, and free their space.
    Rm(RemoveBackups),
    /// Change the passphrase of a repository.
    ChangePassphrase(ChangePassphrase),
}

#[derive(Args, Debug)]
pub struct CreateBackup {
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// Read every file, also those that have not changed since the last backup.
    #[arg(long)]
    pub read_all: bool,
    #[command(flatten)]
    pub server: RunningServer,
    #[command(flatten)]
    pub output: ChangeOutput,
}

#[derive(Args, Debug)]
pub struct ShowBackup {
    /// ID of the backup, as shown by `backup ls`. Defaults to the newest that has what you ask for.
    pub id: Option<String>,
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// List the claims and the objects of this namespace.
    #[arg(long, short, value_name = "NAME", value_parser = object_name)]
    pub namespace: Option<String>,
    /// List the files of this PersistentVolumeClaim.
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    pub claim: Option<String>,
    /// List this directory of --claim, as a path from the root of its volume.
    #[arg(long, value_name = "PATH", requires = "claim")]
    pub path: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: Output,
}

#[derive(Args, Debug)]
pub struct GetObject {
    /// The object, such as secret/db.
    #[arg(value_name = "KIND/NAME")]
    pub target: String,
    /// The second word of `KIND NAME`.
    #[arg(hide = true, value_name = "NAME")]
    pub object_name: Option<String>,
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// Namespace of the object.
    #[arg(long, short, default_value = DEFAULT_NAMESPACE, value_name = "NAME", value_parser = object_name)]
    pub namespace: String,
    /// ID of the backup. Defaults to the newest that has the object.
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
}

#[derive(Args, Debug)]
pub struct ExtractFiles {
    /// The file or directory, as a path from the root of the volume. / is the whole volume.
    pub path: PathBuf,
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// Namespace of the claim.
    #[arg(long, short, default_value = DEFAULT_NAMESPACE, value_name = "NAME", value_parser = object_name)]
    pub namespace: String,
    /// Name of the PersistentVolumeClaim.
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    pub claim: String,
    /// Path of the copy, or a directory to put it into. Nothing is overwritten.
    #[arg(long, default_value = ".", value_name = "PATH")]
    pub to: PathBuf,
    /// ID of the backup. Defaults to the newest that has the path.
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    #[command(flatten)]
    pub output: ChangeOutput,
}

#[derive(Args, Debug)]
pub struct RemoveBackups {
    /// IDs of the backups, as shown by `backup ls`.
    #[arg(required = true, value_name = "ID")]
    pub ids: Vec<String>,
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// Do not prompt for confirmation.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub if_absent: IgnoreNotFound,
    #[command(flatten)]
    pub output: ChangeOutput,
}

#[derive(Args, Debug)]
#[command(override_usage = "minik8s backup change-passphrase [OPTIONS] --new-passphrase-file <FILE>")]
pub struct ChangePassphrase {
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// File whose first line is the new passphrase.
    #[arg(long, value_name = "FILE")]
    pub new_passphrase_file: PathBuf,
    #[command(flatten)]
    pub cluster: LocalCluster,
    #[command(flatten)]
    pub output: ChangeOutput,
}

#[derive(Args, Debug)]
pub struct VerifyBackups {
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// Backup to verify, as shown by `backup ls`. Defaults to the whole repository, or with --restore to the latest.
    pub id: Option<String>,
    /// Restore the store and the volumes into a scratch directory, and check them. Contacts no server or node.
    #[arg(long)]
    pub restore: bool,
    /// Where --restore creates its scratch directory. Defaults to TMPDIR, then to /var/tmp.
    #[arg(long, value_name = "DIR", requires = "restore")]
    pub scratch_dir: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: Output,
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("running").args(["volumes", "namespace"]).conflicts_with("RestoreMode")))]
pub struct RestoreBackup {
    /// ID of the backup, as shown by `backup ls`. Defaults to the latest, or to the newest that has --namespace.
    pub id: Option<String>,
    #[command(flatten)]
    pub repository: RepositoryArgs,
    #[command(flatten)]
    pub server: RunningServer,
    #[command(flatten)]
    pub mode: RestoreMode,
    /// Restore the volumes that the nodes of the running cluster lack.
    #[arg(long)]
    pub volumes: bool,
    /// Restore the missing objects and volumes of this namespace into the running cluster.
    #[arg(long, short, value_name = "NAME", value_parser = object_name)]
    pub namespace: Option<String>,
    /// Restore only this PersistentVolumeClaim of --namespace.
    #[arg(long, value_name = "NAME", requires = "namespace", conflicts_with = "volumes", value_parser = object_name)]
    pub claim: Option<String>,
    /// Restore --claim under this name, beside the original.
    #[arg(long, value_name = "NAME", requires = "claim", conflicts_with = "volumes", value_parser = object_name)]
    pub to_claim: Option<String>,
    /// With --namespace, replace the data of existing volumes. No pod may use them.
    #[arg(long, requires = "namespace", conflicts_with = "volumes")]
    pub overwrite: bool,
    /// With --namespace, print what would be restored and what differs, and change nothing.
    #[arg(long, requires = "namespace", conflicts_with = "volumes")]
    pub dry_run: bool,
    /// Restore the volumes of node OLD onto node NEW. With --volumes, also delete the node OLD, which must be down. Can
    /// be repeated.
    #[arg(long, value_name = "OLD=NEW", requires = "running", value_parser = node_mapping)]
    pub map_node: Vec<(String, String)>,
    /// The server's --default-local-storage-path, when restoring a cluster.
    #[arg(long, value_name = "DIR", conflicts_with = "running")]
    pub default_local_storage_path: Option<PathBuf>,
    #[command(flatten)]
    pub output: ChangeOutput,
}

#[derive(Args, Debug)]
pub struct RecoverNode {
    /// Name of the lost node. Its Node object may be deleted already.
    pub node: String,
    /// The second word of `KIND NAME`.
    #[arg(hide = true, value_name = "NAME")]
    pub object_name: Option<String>,
    #[command(flatten)]
    pub repository: RepositoryArgs,
    #[command(flatten)]
    pub server: RunningServer,
    /// Restore the claims onto this node. By default, each goes to the node that fits it best.
    #[arg(long, value_name = "NODE", value_parser = node_name)]
    pub to: Option<String>,
    /// Use no later backup than this one. By default, each claim comes from the latest backup that has it.
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Give the claims that are in no backup an empty volume. By default, they stay on the lost node.
    #[arg(long)]
    pub allow_empty: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Print the age of each claim's backup and its new node, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub output: ChangeOutput,
}

pub(super) fn object_name(text: &str) -> Result<String, String> {
    names::dns1123_subdomain(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}

fn node_mapping(text: &str) -> Result<(String, String), String> {
    let (old, new) = text.split_once('=').filter(|(old, new)| old != new).ok_or("expected two different node names")?;
    Ok((node_name(old)?, node_name(new)?))
}
