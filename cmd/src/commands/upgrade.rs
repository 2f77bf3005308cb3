//! `minik8s upgrade`: upgrades all machines of a cluster to a signed release, one at a time.

mod print;

use std::{io::IsTerminal, path::PathBuf};

use anyhow::{Context, Result};
use api::cluster_api::upgrade::{Phase, Upgrade};

use crate::{
    admin_client,
    admin_client::AdminClient,
    cli::{flags, flags::Command, prompt},
    machine::{install::record::Installation, release::Keys},
    operations::upgrade::{
        DEFAULT_TIMEOUT, connection::Connection, plan, plan::Direction, preflight, rollout, snapshot::Destination,
        source::Source, wait_until_healthy, with_timeout,
    },
};

pub async fn run(mut flags: flags::Upgrade) -> Result<()> {
    let kubeconfig = admin_client::admin_kubeconfig(&flags.server.cluster, flags.server.kubeconfig.clone())?;
    let admin = admin_client::open(&kubeconfig)?;
    if flags.release_key.is_empty() {
        flags.release_key = keys_of_local_server(&admin).unwrap_or_default();
    }
    let mut connection = Connection::new(admin);
    if let Some(source) = &flags.source {
        let destination = Destination::new(&flags, &kubeconfig)?;
        return start(connection, &Source::parse(source)?, &destination, &flags).await;
    }
    let view = connection.observe().await?;
    if flags.status {
        print!("{}", print::status(&view));
        return Ok(());
    }
    let upgrade = view.status.upgrade.as_ref();
    let upgrade = upgrade.context("the cluster has no upgrade: start one with `minik8s upgrade SOURCE`")?;
    print!("{}", print::status(&view));
    if flags.abort {
        confirm("A forgotten upgrade cannot be continued or rolled back, and offline nodes do not catch up.", &flags)?;
        connection.update(view.status.generation, None).await?;
        println!("forgot the upgrade; each machine keeps the version that it runs");
        return Ok(());
    }
    if flags.resume && upgrade.phase == Phase::Completed && upgrade.binaries.is_empty() {
        println!("nothing to continue; to include further machines, run `minik8s upgrade SOURCE` again");
        return Ok(());
    }
    if upgrade.phase == Phase::RolledBack && upgrade.late.is_empty() {
        println!("nothing to do; to upgrade again, run `minik8s upgrade SOURCE`");
        return Ok(());
    }
    let direction = if flags.rollback {
        if !view.status.machines.iter().any(|machine| plan::is_changed(upgrade, machine)) {
            println!("note: this upgrade has changed no machine yet, and an earlier one can only be undone by hand");
        }
        confirm("Each upgraded machine restarts with its previous binary. Pods keep running.", &flags)?;
        Direction::Rollback
    } else {
        Direction::of(upgrade)
    };
    let upgrade = with_timeout(plan::resume(upgrade, direction, &view), &flags);
    rollout::run(connection, view.status.generation, upgrade).await
}

/// The `release-key` files of the installed service, if it is a server of this cluster.
fn keys_of_local_server(admin: &AdminClient) -> Option<Vec<PathBuf>> {
    let service = Installation::load().ok()?.filter(|service| admin.is_cluster_of(&service.data_dir))?;
    let Command::Server(server) = service.configuration().ok()?? else { return None };
    // The service runs in the root directory.
    Some(server.upgrade.release_key.iter().map(|file| PathBuf::from("/").join(file)).collect())
}

/// Starts the upgrade to a release, or continues it.
async fn start(
    mut connection: Connection,
    source: &Source,
    destination: &Destination,
    flags: &flags::Upgrade,
) -> Result<()> {
    let keys = Keys::load(&flags.release_key)?;
    let signed = source.signed_release().await?;
    let release = keys.verify(&signed)?;
    let view = connection.observe().await?;
    let earlier = preflight::upgrade_to_continue(&view.status, &signed)?;
    print!("{}", print::plan(&view, &release));
    let mut binaries = Vec::new();
    for architecture in preflight::required_architectures(&view, &release)? {
        binaries.push(source.binary(&release, architecture).await?);
    }
    // A server of an interrupted upgrade may be restarting. The rollout waits for it.
    if earlier.is_none() {
        wait_until_healthy(&mut connection).await?;
    }
    if !flags.dry_run {
        confirm("The machines restart one at a time. Pods keep running.", flags)?;
    }
    if earlier.is_none() || flags.dry_run || flags.snapshot.is_some() {
        println!("saved the snapshot {}", destination.save(connection.snapshot().await?)?.display());
    }
    if flags.dry_run {
        println!("dry run: no machine was changed");
        return Ok(());
    }
    let mut upgrade = match earlier {
        Some(earlier) => Upgrade { release: signed, ..plan::resume(earlier, Direction::Upgrade, &view) },
        None => Upgrade {
            id: format!("{:016x}", fastrand::u64(..)),
            phase: Phase::Upgrading,
            release: signed,
            version: release.version(),
            timeout_seconds: DEFAULT_TIMEOUT.as_secs(),
            ..Upgrade::default()
        },
    };
    for binary in binaries {
        connection.upload(&binary).await?;
        upgrade.binaries.insert(binary.digest);
    }
    rollout::run(connection, view.status.generation, with_timeout(upgrade, flags)).await
}

fn confirm(summary: &str, flags: &flags::Upgrade) -> Result<()> {
    prompt::confirm(summary, "changed", flags.yes || !std::io::stdin().is_terminal())
}
