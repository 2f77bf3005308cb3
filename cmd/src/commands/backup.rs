//! `minik8s backup`: encrypted, incremental backups of the store and the local volumes.
//!
//! - [`create`], `restore`, `inspect`: the subcommands; [`schedule`]: a server's scheduled backups
//! - `manifest`: what a backup contains; `grouping`: which volumes are captured together
//! - `capture`: saves each group, or records why not; `hook_admission`: submits its hooks to admission
//! - `node_client`: transfers to and from nodes; `entries`: their files in the repository; `holes`: sparse files
//! - `shared_writer`: the backup in progress; `destination`: whether it may create its repository
//! - [`transfer`]: copies a volume from node to node, for `minik8s volume move`

mod capture;
pub mod create;
mod destination;
mod entries;
pub mod grouping;
mod holes;
pub mod hook_admission;
mod inspect;
pub mod manifest;
pub mod node_client;
mod restore;
pub mod schedule;
mod shared_writer;
pub mod transfer;

use crate::cli::flags::backup::BackupAction;

pub async fn run(action: BackupAction) -> anyhow::Result<()> {
    match action {
        BackupAction::Create(flags) => create::run(flags).await,
        BackupAction::Ls(flags) => inspect::list(flags).await,
        BackupAction::Verify(flags) if flags.restore => restore::rehearsal::run(flags).await,
        BackupAction::Verify(flags) => inspect::verify(flags).await,
        BackupAction::Restore(flags) => restore::run(*flags).await,
        BackupAction::RecoverNode(flags) => restore::lost_node::run(*flags).await,
    }
}
