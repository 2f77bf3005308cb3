//! The flags of `minik8s backup`.

use std::path::PathBuf;

use api::validation::names;
use clap::{ArgGroup, Args, Subcommand};

use super::{
    Output, RestoreMode, RunningServer,
    repository::{ListBackups, RepositoryArgs},
    values::node_name,
};

#[derive(Subcommand, Debug)]
pub enum BackupAction {
    /// Back up the store and the local volumes of all nodes. Creates the repository if there is none.
    Create(CreateBackup),
    /// List the backups in a repository.
    Ls(ListBackups),
    /// Read backups back, and report damaged data. With --restore, rehearse a restore.
    Verify(VerifyBackups),
    /// Restore a cluster onto a new machine, or volumes or a namespace into a running cluster.
    Restore(Box<RestoreBackup>),
    /// Restore the claims of a node that is gone for good onto other nodes, and replace its pods.
    RecoverNode(Box<RecoverNode>),
}

#[derive(Args, Debug)]
pub struct CreateBackup {
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// Read every file, also those that have not changed since the last backup. Use it after a power loss.
    #[arg(long)]
    pub read_all: bool,
    #[command(flatten)]
    pub server: RunningServer,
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
    /// ID of the backup, as shown by `backup ls`. Defaults to the latest.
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
    /// Restore the volumes of node OLD onto node NEW. With --volumes, also delete the node OLD, which must be down. Can
    /// be repeated.
    #[arg(long, value_name = "OLD=NEW", requires = "running", value_parser = node_mapping)]
    pub map_node: Vec<(String, String)>,
    /// The server's --default-local-storage-path, when restoring a cluster.
    #[arg(long, value_name = "DIR", conflicts_with = "running")]
    pub default_local_storage_path: Option<PathBuf>,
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
}

fn object_name(text: &str) -> Result<String, String> {
    names::dns1123_subdomain(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}

fn node_mapping(text: &str) -> Result<(String, String), String> {
    let (old, new) = text.split_once('=').filter(|(old, new)| old != new).ok_or("expected two different node names")?;
    Ok((node_name(old)?, node_name(new)?))
}
