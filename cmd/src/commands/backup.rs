//! `minik8s backup`: creates, inspects, restores and deletes backups.

mod browse;
mod create;
mod inspect;
mod maintain;
mod record;
mod restore;

use utils::spawn_blocking;

use crate::cli::flags::backup::BackupAction;

pub async fn run(action: BackupAction) -> anyhow::Result<()> {
    let check = record::Check::of(&action);
    let result = dispatch(action).await;
    // Also after a failure, whose cause may be that a backup is gone.
    if let Some(check) = check {
        check.run().await;
    }
    result
}

async fn dispatch(action: BackupAction) -> anyhow::Result<()> {
    match action {
        BackupAction::Create(flags) => create::run(flags).await,
        BackupAction::Ls(flags) => inspect::list(flags).await,
        BackupAction::Show(flags) => spawn_blocking(|| browse::show(flags)).await?,
        BackupAction::Get(flags) => spawn_blocking(|| browse::get(flags)).await?,
        BackupAction::Extract(flags) => browse::extract(flags).await,
        BackupAction::Rm(flags) => spawn_blocking(|| maintain::remove(flags)).await?,
        BackupAction::ChangePassphrase(flags) => spawn_blocking(|| maintain::change_passphrase(flags)).await?,
        BackupAction::Verify(flags) if flags.restore => inspect::rehearse(flags).await,
        BackupAction::Verify(flags) => inspect::verify(flags).await,
        BackupAction::Restore(flags) => restore::run(*flags).await,
        BackupAction::RecoverNode(flags) => restore::recover_node(*flags).await,
    }
}
