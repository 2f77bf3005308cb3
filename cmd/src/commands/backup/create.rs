//! `minik8s backup create`.

use anyhow::{Result, ensure};
use operations::backup::{create::create_on_demand, grouping::EXCLUDE_ANNOTATION};
use utils::text::size;

use super::inspect::to_json;
use crate::cli::{
    cluster_choice::Effect,
    flags::backup::CreateBackup,
    output::{errln, outln},
    terminal::terminal,
};

pub async fn run(CreateBackup { repository, read_all, server, output }: CreateBackup) -> Result<()> {
    let change = output.begin();
    let backup = create_on_demand(&server.connect(Effect::Change)?, repository.into(), read_all, terminal()).await?;
    let missing = backup.missing_volumes();
    for volume in missing {
        errln!("cannot back up {volume}");
    }
    let kind = if backup.incomplete { "incomplete backup" } else { "backup" };
    outln!("created {kind} {}: {}, {} uploaded", backup.short_id(), size(backup.bytes), size(backup.added_bytes));
    change.finish(true, to_json(&backup))?;
    ensure!(
        missing.is_empty(),
        "backup {} is incomplete: it lacks {} of the volumes, and has the store and all others. To leave a volume out \
         for good, annotate its claim with {EXCLUDE_ANNOTATION}=true",
        backup.short_id(),
        missing.len()
    );
    Ok(())
}
