//! `minik8s upgrade`: upgrades all machines of a cluster to a signed release, one at a time.

mod print;

use std::{io::IsTerminal, path::PathBuf};

use admin_client::AdminClient;
use anyhow::{Context, Result};
use api::cluster_api::upgrade::Phase;
use machine::{
    install::record::Installation,
    release::{Keys, Release},
    version::VERSION,
};
use operations::diagnosis::diagnose_restrictions;
use operations::upgrade::{
    self, Candidate,
    connection::Connection,
    plan::{self, Direction},
    snapshot::Destination,
    source::Source,
};

use crate::cli::{
    cluster_choice::Effect,
    flags::{self, Command},
    output::{self, out, outln},
    prompt, service_config, snapshot_secrets,
    terminal::terminal,
};

pub async fn run(mut flags: flags::Upgrade) -> Result<()> {
    let admin = flags.server.connect(if flags.status { Effect::Read } else { Effect::change(flags.yes) })?;
    if flags.release_key.is_empty() {
        flags.release_key = keys_of_local_server(&admin).unwrap_or_default();
    }
    let connection = Connection::new(admin.clone(), terminal());
    if let Some(source) = &flags.source {
        let data_dir = admin.kube_context().data_dir.as_deref();
        let passphrase_file = flags.secret.passphrase_file.as_deref();
        let configured_file = snapshot_secrets::configured_passphrase_file(&admin);
        let destination =
            Destination::new(flags.snapshot.clone(), passphrase_file, configured_file, data_dir, flags.dry_run)?;
        return start(&admin, connection, Source::parse(source)?, &destination, &flags).await;
    }
    let mut view = connection.observe().await?;
    if flags.status {
        return output::report(flags.output, &view.status, |_| print::status(&view));
    }
    let upgrade = view.status.upgrade.as_ref();
    let upgrade = upgrade.context("the cluster has no upgrade: start one with `minik8s upgrade SOURCE`")?;
    out!("{}", print::status(&view));
    if flags.abort {
        confirm("A forgotten upgrade cannot be continued or rolled back, and offline nodes do not catch up.", &flags)?;
        connection.update(view.status.generation, None).await?;
        outln!("forgot the upgrade; each machine keeps the version that it runs");
        return Ok(());
    }
    if flags.resume && upgrade.phase == Phase::Completed && upgrade.binaries.is_empty() {
        outln!("nothing to continue; to include further machines, run `minik8s upgrade SOURCE` again");
        return Ok(());
    }
    let previous = plan::previous(upgrade, &view).filter(|_| flags.rollback);
    // Only at the second time, so that `upgrade || upgrade --rollback` undoes no more than it has tried.
    if upgrade.phase == Phase::RolledBack && previous.is_some() {
        confirm("This undoes the upgrade before that one. Each machine restarts, and pods keep running.", &flags)?;
        view.status.upgrade = previous;
        return Ok(upgrade::resume(connection, &view, Direction::Rollback, flags.timeout, terminal()).await?);
    }
    if upgrade.phase == Phase::RolledBack && upgrade.late.is_empty() {
        outln!("nothing to do; to upgrade again, run `minik8s upgrade SOURCE`");
        return Ok(());
    }
    let direction = if flags.rollback {
        if previous.is_some() {
            outln!("note: this upgrade has changed no machine; a second --rollback undoes the one before it");
        } else if !view.status.machines.iter().any(|machine| plan::is_changed(upgrade, machine)) {
            outln!("note: this upgrade has changed no machine yet, and an earlier one can only be undone by hand");
        }
        confirm("Each upgraded machine restarts with its previous binary. Pods keep running.", &flags)?;
        Direction::Rollback
    } else {
        Direction::of(upgrade)
    };
    Ok(upgrade::resume(connection, &view, direction, flags.timeout, terminal()).await?)
}

/// The `release-key` files of the installed service, if it is a server of this cluster.
fn keys_of_local_server(admin: &AdminClient) -> Option<Vec<PathBuf>> {
    let service = Installation::load().ok()?.filter(|service| admin.is_cluster_of(&service.data_dir))?;
    let Command::Server(server) = service_config::read(&service).ok()?? else { return None };
    // The service runs in the root directory.
    Some(server.upgrade.release_key.iter().map(|file| PathBuf::from("/").join(file)).collect())
}

/// Starts the upgrade to a release, or continues it.
async fn start(
    admin: &AdminClient,
    connection: Connection,
    source: Source,
    destination: &Destination,
    flags: &flags::Upgrade,
) -> Result<()> {
    let candidate = Candidate::verify(&connection, source, &Keys::load(&flags.release_key)?, terminal()).await?;
    out!("{}", print::plan(&candidate.view, &candidate.release));
    let binaries = candidate.prepare(&connection, terminal()).await?;
    if candidate.earlier.is_none() || flags.dry_run {
        report_restrictions(admin, &candidate.release).await;
    }
    if !flags.dry_run {
        confirm("The machines restart one at a time. Pods keep running.", flags)?;
    }
    if candidate.earlier.is_none() || flags.dry_run || flags.snapshot.is_some() {
        let (file, secret) = connection.save_snapshot(destination).await?;
        let data_dir = snapshot_secrets::data_dir_of(admin);
        outln!("saved the snapshot {}", file.display());
        outln!("note: it is {}; {}", secret.notice(&data_dir), secret.rollback_hint(&data_dir));
    }
    if flags.dry_run {
        outln!("dry run: no machine was changed");
        return Ok(());
    }
    Ok(candidate.roll_out(connection, binaries, flags.timeout, terminal()).await?)
}

/// Names what the release blocks. Only its own binary knows that. A failure does not keep a cluster from its upgrade,
/// which may be the repair.
async fn report_restrictions(admin: &AdminClient, release: &Release) {
    if release.version() != VERSION {
        outln!("note: to list the routes and objects that the release will block, run this command with its binary");
        return;
    }
    match diagnose_restrictions(admin).await {
        Ok(report) => out!("{}", print::restrictions(&report)),
        Err(error) => outln!("note: cannot list the routes and objects that the release will block: {error}"),
    }
}

fn confirm(summary: &str, flags: &flags::Upgrade) -> Result<()> {
    Ok(prompt::confirm(summary, "changed", flags.yes || !std::io::stdin().is_terminal())?)
}
