//! `minik8s backup ls` and `minik8s backup verify`. Neither needs a cluster.

use anyhow::{Result, ensure};
use backup::{Backup, Listing, MissingVolume, Verification};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use utils::text::{escape, size};

use crate::{
    cli::{
        flags::{Output, backup::VerifyBackups, repository::ListBackups},
        output::table,
    },
    reporting::progress::Progress,
};

pub async fn list(ListBackups { repository, output }: ListBackups) -> Result<()> {
    let Listing { backups, damaged } = spawn_blocking(move || anyhow::Ok(repository.open()?.list()?)).await??;
    match output {
        Output::Json => {
            println!("{:#}", json!({"backups": Vec::from_iter(backups.iter().map(to_json)), "damaged": damaged}));
        }
        Output::Text if backups.is_empty() => println!("the repository has no backups"),
        Output::Text => {
            let header = ["ID", "TIME", "TYPE", "FILES", "SIZE", "ADDED", "CLUSTER", "GENERATION", "STATUS"];
            print!("{}", table(header, backups.iter().map(row)));
            for volume in backups.last().iter().flat_map(|latest| latest.missing_volumes()) {
                eprintln!("warning: the latest backup lacks {}", escape(&volume.to_string()));
            }
        }
    }
    for id in damaged {
        eprintln!("warning: backup {id} is damaged, and is not listed");
    }
    Ok(())
}

pub async fn verify(flags: VerifyBackups) -> Result<()> {
    let progress = Progress::start("reading all data", 0);
    let verification = spawn_blocking(move || read_all(&flags)).await??;
    drop(progress);
    for damage in &verification.damage {
        println!("{damage}");
    }
    let rows = verification.backups.iter().map(|(backup, damage)| {
        let intact = if backup.incomplete { "intact, but incomplete" } else { "ok" };
        let status = damage.as_ref().map_or_else(|| intact.to_owned(), ToString::to_string);
        [backup.short_id().to_owned(), time(backup), status]
    });
    print!("{}", table(["ID", "TIME", "STATUS"], rows));
    ensure!(
        verification.is_intact(),
        "the repository is damaged: only the backups marked ok can be restored in full. New backups would share the \
         damaged data, so repair the repository or back up to a new one"
    );
    ensure!(!verification.backups.is_empty(), "the repository has no backups");
    Ok(())
}

fn read_all(flags: &VerifyBackups) -> Result<Verification> {
    let repository = flags.repository.open()?;
    let backup = flags.id.as_deref().map(|id| repository.find(Some(id), None)).transpose()?;
    Ok(repository.verify(backup.as_ref())?)
}

fn row(backup: &Backup) -> [String; 9] {
    [
        backup.short_id().to_owned(),
        time(backup),
        if backup.scheduled { "scheduled" } else { "manual" }.to_owned(),
        backup.files.to_string(),
        size(backup.bytes),
        size(backup.added_bytes),
        escape(&backup.cluster),
        backup.generation().map_or_else(|| "-".to_owned(), |generation| generation.to_string()),
        if backup.incomplete { "incomplete" } else { "complete" }.to_owned(),
    ]
}

fn to_json(backup: &Backup) -> Value {
    json!({
        "id": backup.id,
        "time": time(backup),
        "cluster": backup.cluster,
        "generation": backup.generation(),
        "scheduled": backup.scheduled,
        "files": backup.files,
        "bytes": backup.bytes,
        "addedBytes": backup.added_bytes,
        "complete": !backup.incomplete,
        "missingVolumes": Vec::from_iter(backup.missing_volumes().iter().map(MissingVolume::to_json)),
    })
}

fn time(backup: &Backup) -> String {
    format!("{:.0}", backup.time)
}
