//! `minik8s backup rm` and `minik8s backup change-passphrase`. They need no cluster, and block.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Result;
use backup::Location;
use cluster_settings::table::BACKUP_PASSPHRASE;
use machine::{install::files, paths::DEFAULT_CONFIG};
use operations::backup::{
    delete,
    passphrase::{self, ScheduleSource},
    repository::RepositoryConfig,
};
use serde_json::json;
use tokio::runtime::Handle;
use utils::text::count;

use super::record;
use crate::cli::{
    cluster_choice,
    flags::{
        Command, LocalCluster,
        backup::{ChangePassphrase, RemoveBackups},
    },
    output::outln,
    parse::{parse_config, service},
    prompt,
    terminal::terminal,
};

pub fn remove(RemoveBackups { mut ids, repository, yes, if_absent, output }: RemoveBackups) -> Result<()> {
    let change = output.begin();
    let config = RepositoryConfig::from(repository);
    let repository = Arc::new(config.open()?);
    if if_absent.ignore_not_found {
        let listing = repository.list()?;
        ids.retain(|id| listing.has_prefix(id));
    }
    if ids.is_empty() {
        outln!("nothing was changed: the repository has no such backup");
        return change.finish(false, json!({"ids": []}));
    }
    let plan = delete::plan(&repository, &ids)?;
    for volume in &plan.last_copies {
        terminal().warning(format!("this deletes the last copy of {volume}"));
    }
    for cluster in &plan.last_of_clusters {
        terminal().warning(format!("this deletes the last backup of the cluster {cluster}"));
    }
    if plan.has_unreadable {
        terminal().warning("this deletes a backup that cannot be read, and that may have the last copy of a volume");
    }
    prompt::confirm(&format!("This deletes {} for good.", count(plan.ids.len(), "backup")), "deleted", yes)?;
    let applied = plan.apply(&repository, terminal());
    let corrected = cluster_choice::find_quietly(None).and_then(|server| {
        Handle::current().block_on(record::correct(&server, &config.location, move || Ok(repository)))
    });
    for cluster in plan.newest_of_clusters.iter().filter(|cluster| corrected.as_ref() != Some(*cluster)) {
        terminal().warning(format!(
            "the cluster {cluster} was not reached, and may still count a deleted backup: run `minik8s backup ls` on \
             one of its servers"
        ));
    }
    applied?;
    change.finish(true, json!({"ids": plan.ids}))
}

pub fn change_passphrase(flags: ChangePassphrase) -> Result<()> {
    let ChangePassphrase { repository, new_passphrase_file, cluster, output } = flags;
    let change = output.begin();
    let config = RepositoryConfig::from(repository);
    let schedule = ScheduleSource::of_server(&server_dir(&cluster), &config.location)
        .or_else(|| configured_schedule(&config.location));
    passphrase::change(&config, &new_passphrase_file, schedule.as_ref(), terminal())?;
    outln!("changed the passphrase: keep a copy of the new one outside the cluster");
    if schedule.is_none() {
        outln!("if a cluster backs up to this repository, run now:  minik8s settings set {BACKUP_PASSPHRASE}=FILE");
    }
    change.finish(true, json!({}))
}

fn server_dir(cluster: &LocalCluster) -> PathBuf {
    let configured = service::all_settings("server").into_iter().find(|(name, _)| name == "data-dir");
    let configured = configured.and_then(|(_, mut values)| values.pop()).filter(|_| !cluster.is_selected());
    configured.map_or_else(|| cluster.data_dir(), PathBuf::from)
}

/// Finds a schedule in the config files that the server has not run with yet.
fn configured_schedule(location: &Location) -> Option<ScheduleSource> {
    // The settings may all be in drop-ins.
    let text = files::read(DEFAULT_CONFIG).ok().flatten().unwrap_or_default();
    let Ok(Command::Server(server)) = parse_config("server", Path::new(DEFAULT_CONFIG), &text) else { return None };
    let file = server.schedules.passphrase_file_for(location)?;
    if server.cluster.is_inherited(BACKUP_PASSPHRASE) {
        Some(ScheduleSource::Cluster { data_dir: server.data.data_dir.clone() })
    } else {
        Some(ScheduleSource::File { file: file.to_owned(), data_dir: None })
    }
}
