//! `minik8s backup create`.

use std::sync::Arc;

use anyhow::{Result, ensure};
use tokio::task::spawn_blocking;
use utils::text::size;

use crate::{
    admin_client::AdminClient,
    cli::flags::backup::CreateBackup,
    operations::backup::{
        create::{cluster_id, create},
        destination,
        grouping::EXCLUDE_ANNOTATION,
        schedule::last_backup,
    },
};

pub async fn run(CreateBackup { repository: args, server }: CreateBackup) -> Result<()> {
    let server = AdminClient::find(server)?;
    // Creates no repository for a cluster that cannot be reached.
    cluster_id(&server).await?;
    let previous = destination::previous(&server).await?;
    let location = args.repository.clone();
    let repository = spawn_blocking(move || destination::open_or_create(&args, previous.as_deref())).await??;
    let backup = create(&server, Arc::new(repository), false).await?.backup;
    last_backup::record(&server, &backup, &location).await;
    let missing = backup.missing_volumes();
    for volume in missing {
        eprintln!("cannot back up {volume}");
    }
    let kind = if backup.incomplete { "incomplete backup" } else { "backup" };
    println!("created {kind} {}: {}, {} uploaded", backup.short_id(), size(backup.bytes), size(backup.added_bytes));
    ensure!(
        missing.is_empty(),
        "backup {} is incomplete: it lacks {} of the volumes, and has the store and all others. To leave a volume out \
         for good, annotate its claim with {EXCLUDE_ANNOTATION}=true",
        backup.short_id(),
        missing.len()
    );
    Ok(())
}
