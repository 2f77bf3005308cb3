//! `minik8s backup`: creates, lists, verifies and restores backups.

mod create;
mod inspect;
mod restore;

use crate::cli::flags::backup::BackupAction;

pub async fn run(action: BackupAction) -> anyhow::Result<()> {
    match action {
        BackupAction::Create(flags) => create::run(flags).await,
        BackupAction::Ls(flags) => inspect::list(flags).await,
        BackupAction::Verify(flags) if flags.restore => inspect::rehearse(flags).await,
        BackupAction::Verify(flags) => inspect::verify(flags).await,
        BackupAction::Restore(flags) => restore::run(*flags).await,
        BackupAction::RecoverNode(flags) => restore::recover_node(*flags).await,
    }
}
