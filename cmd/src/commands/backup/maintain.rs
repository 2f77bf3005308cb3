//! `minik8s backup rm` and `minik8s backup change-passphrase`. They need no cluster, and block.

use std::path::Path;

use anyhow::Result;
use machine::{install::files, paths::DEFAULT_CONFIG};
use operations::backup::{delete, passphrase, repository::RepositoryConfig};
use utils::text::count;

use crate::cli::{
    flags::{
        Command,
        backup::{ChangePassphrase, RemoveBackups},
    },
    output::outln,
    parse::parse_config,
    prompt,
    terminal::terminal,
};

pub fn remove(RemoveBackups { ids, repository, yes }: RemoveBackups) -> Result<()> {
    let repository = RepositoryConfig::from(repository).open()?;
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
    Ok(plan.apply(&repository, terminal())?)
}

pub fn change_passphrase(ChangePassphrase { repository, new_passphrase_file }: ChangePassphrase) -> Result<()> {
    let config = RepositoryConfig::from(repository);
    // The settings may all be in drop-ins.
    let text = files::read(DEFAULT_CONFIG).ok().flatten().unwrap_or_default();
    let schedule_file = match parse_config("server", Path::new(DEFAULT_CONFIG), &text) {
        Ok(Command::Server(server)) => server.schedules.passphrase_file_for(&config.location).map(Path::to_owned),
        _ => None,
    };
    passphrase::change(&config, &new_passphrase_file, schedule_file.as_deref(), terminal())?;
    outln!("changed the passphrase: keep a copy of the new one outside the cluster");
    let servers = if schedule_file.is_some() { "each other server" } else { "each server" };
    outln!("on {servers} that backs up to this repository, write it to the --backup-passphrase-file now");
    Ok(())
}
