//! `minik8s backup`: encrypted, incremental backups of the store and the local volumes.
//!
//! - [`create`], `restore`, `inspect`: the subcommands; [`schedule`]: a server's scheduled backups
//! - `manifest`: what a backup contains; `grouping`: which volumes are captured together
//! - `node_client`: transfers to and from nodes; `entries`: their files in the repository

pub mod create;
mod entries;
mod grouping;
mod inspect;
mod manifest;
mod node_client;
mod restore;
pub mod schedule;

use crate::cli::flags::backup::BackupAction;

pub async fn run(action: BackupAction) -> anyhow::Result<()> {
    match action {
        BackupAction::Create(flags) => create::run(flags).await,
        BackupAction::Ls(flags) => inspect::list(flags).await,
        BackupAction::Verify(flags) => inspect::verify(flags).await,
        BackupAction::Restore(flags) => restore::run(*flags).await,
    }
}
