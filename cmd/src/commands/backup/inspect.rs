//! `minik8s backup ls` and `minik8s backup verify`. Neither needs a cluster.

use anyhow::{Result, ensure};
use backup::{Backup, Listing, MissingVolume, Verification};
use operations::backup::{
    repository::RepositoryConfig,
    restore::{
        Selection,
        rehearsal::{self, Rehearsed},
    },
};
use reporting::one_line;
use serde_json::{Value, json};
use utils::{
    spawn_blocking,
    text::{escape, size},
};

use crate::cli::{
    flags::{Output, backup::VerifyBackups, repository::ListBackups},
    output::{self, errln, out, outln, table},
    terminal::{for_format, terminal},
};

pub async fn list(ListBackups { repository, output }: ListBackups) -> Result<()> {
    let Listing { backups, damaged } =
        spawn_blocking(move || anyhow::Ok(RepositoryConfig::from(repository).open()?.list()?)).await??;
    match output {
        Output::Json => {
            output::json(&json!({"backups": Vec::from_iter(backups.iter().map(to_json)), "damaged": damaged}))?;
        }
        Output::Text if backups.is_empty() => outln!("the repository has no backups"),
        Output::Text => {
            let header = ["ID", "TIME", "TYPE", "FILES", "SIZE", "ADDED", "CLUSTER", "GENERATION", "STATUS"];
            out!("{}", table(header, backups.iter().map(row)));
            for volume in backups.last().iter().flat_map(|latest| latest.missing_volumes()) {
                errln!("warning: the latest backup lacks {volume}");
            }
        }
    }
    for id in damaged {
        errln!("warning: backup {id} is damaged, and is not listed");
    }
    Ok(())
}

pub async fn verify(flags: VerifyBackups) -> Result<()> {
    let format = flags.output;
    let progress = terminal().progress("reading all data", 0);
    let verification = spawn_blocking(move || read_all(&flags)).await??;
    drop(progress);
    match format {
        Output::Text => print_verification(&verification),
        Output::Json => {
            let backups = verification.backups.iter().map(|(backup, damage)| {
                let mut entry = to_json(backup);
                entry["damage"] = damage.as_ref().map(ToString::to_string).into();
                entry
            });
            let damage = Vec::from_iter(verification.damage.iter().map(ToString::to_string));
            output::json(&json!({"backups": Vec::from_iter(backups), "damage": damage}))?;
        }
    }
    ensure!(
        verification.is_intact(),
        "the repository is damaged: only the backups marked ok can be restored in full. New backups would share the \
         damaged data, so repair the repository or back up to a new one"
    );
    ensure!(!verification.backups.is_empty(), "the repository has no backups");
    Ok(())
}

pub async fn rehearse(flags: VerifyBackups) -> Result<()> {
    let reporter = for_format(flags.output);
    let backup = Selection { repository: flags.repository.into(), id: flags.id };
    let Rehearsed { id, outcomes } = rehearsal::run(backup, flags.scratch_dir, &reporter).await?;
    let errors = Vec::from_iter(outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).map(one_line));
    if flags.output == Output::Json {
        output::json(&json!({"id": id, "restored": Vec::from_iter(outcomes.iter().flatten()), "errors": errors}))?;
    }
    outcomes.iter().flatten().for_each(|summary| reporter.info(summary));
    errors.iter().for_each(|error| reporter.failure(error));
    ensure!(errors.is_empty(), "backup {id} could not be restored in full: see the lines above");
    reporter.info(format!("backup {id} can be restored"));
    Ok(())
}

fn print_verification(verification: &Verification) {
    for damage in &verification.damage {
        outln!("{damage}");
    }
    let rows = verification.backups.iter().map(|(backup, damage)| {
        let intact = if backup.incomplete { "intact, but incomplete" } else { "ok" };
        let status = damage.as_ref().map_or_else(|| intact.to_owned(), ToString::to_string);
        [backup.short_id().to_owned(), time(backup), status]
    });
    out!("{}", table(["ID", "TIME", "STATUS"], rows));
}

fn read_all(flags: &VerifyBackups) -> Result<Verification> {
    let repository = RepositoryConfig::from(flags.repository.clone()).open()?;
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

pub fn to_json(backup: &Backup) -> Value {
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
