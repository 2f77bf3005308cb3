//! `minik8s install`: runs a server or an agent as a service, or upgrades that service.
//!
//! [`plan`] decides which [`files`] to write, and changes nothing. This module writes them, starts the [`service`] and
//! waits for [`readiness`]. The [`record`] tells the next `install` and `uninstall` what was done.

mod config_file;
mod plan;
mod readiness;

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use machine::{
    install::{
        files,
        record::{self, Role},
        sudo_link,
    },
    kubeconfig::{self, Select, destination::Destination},
    next_start::NextStart,
};
use node::preflight::Necessity;
use operations::check;

use self::{plan::Plan, readiness::Outcome};
use crate::cli::{
    flags,
    output::{errln, out, outln},
    terminal::terminal,
};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

pub async fn run(flags: flags::Install) -> Result<()> {
    let flags = flags.parse_trailing_options().unwrap_or_else(|error| error.exit());
    ensure!(flags.dry_run || node::preflight::is_root(), "cannot install a service: run this as root, with sudo");
    let plan = Plan::new(&flags).map_err(|error| error.downcast().map_or_else(|error| error, exit_with_usage))?;
    for file in &plan.ignored_files {
        errln!("note: {file}");
    }
    if flags.dry_run {
        print_plan(&plan);
        return Ok(());
    }
    if plan.runs_node {
        check_machine(&plan.record.data_dir).await?;
    }
    let timeout = flags.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let log_command = plan.record.service.log_command();
    match apply(&plan, timeout).await {
        Ok(Outcome::Ready) => finish(plan),
        Ok(Outcome::NotReady(_)) if timeout.is_zero() => {
            outln!("started the service; follow it with:  {log_command}");
            Ok(())
        }
        Ok(Outcome::NotReady(reason)) => bail!(
            "the service is not ready after {} seconds: {reason}. It keeps trying: see `{log_command}`, and then run \
             `minik8s install` again",
            timeout.as_secs()
        ),
        Err(error) => match roll_back(&plan) {
            Ok(result) => bail!("{error:#}. {result}"),
            Err(failure) => bail!("{error:#}. Undoing the changes failed too: {failure:#}"),
        },
    }
}

fn exit_with_usage(error: clap::Error) -> anyhow::Error {
    error.exit()
}

fn print_plan(plan: &Plan) {
    if plan.copies_binary {
        out!("would copy this binary to {}\n\n", record::LOCAL_BINARY);
    }
    if sudo_link::is_needed() {
        out!("would link {} to {}\n\n", sudo_link::LINK, record::LOCAL_BINARY);
    }
    for file in &plan.files {
        out!("would write {} (mode {:04o}):\n{}\n", file.path, file.mode, file.redacted_text);
    }
    outln!("would enable and start the {} service minik8s", plan.record.service.name());
    for destination in kubeconfigs(plan) {
        outln!("would add the cluster to {}", destination.file.display());
    }
}

async fn check_machine(data_dir: &Path) -> Result<()> {
    let data_dir = data_dir.to_owned();
    if let Some(run_dir) = node::uninstall::run_dir(&data_dir)? {
        let data_dir = data_dir.clone();
        let checked = utils::spawn_blocking(move || node::preflight::check_old_pods(&data_dir, &run_dir)).await?;
        checked.context("nothing was changed")?;
    }
    let mut unmet = utils::spawn_blocking(move || node::preflight::report(&data_dir)).await?;
    unmet.retain(|requirement| requirement.state.is_err());
    out!("{}", check::format_requirements(&unmet));
    ensure!(
        unmet.iter().all(|requirement| requirement.necessity == Necessity::Optional),
        "this machine cannot run a node: see the missing requirements above. Nothing was changed"
    );
    Ok(())
}

async fn apply(plan: &Plan, timeout: Duration) -> Result<Outcome> {
    let service = plan.record.service;
    if plan.allows_first_start {
        NextStart::CreateOrJoin.save(&plan.record.data_dir)?;
    }
    // Before the other files, so that `uninstall` can undo an interrupted installation.
    plan.record.save()?;
    if plan.copies_binary {
        files::copy_own_binary(record::LOCAL_BINARY)?;
        outln!("installed {}", record::LOCAL_BINARY);
    }
    if sudo_link::is_needed() {
        sudo_link::create(terminal());
    }
    for file in plan.files.iter().filter(|file| file.is_changed()) {
        file.write()?;
        outln!("wrote {}", file.path);
    }
    service.enable()?;
    service.stop()?;
    outln!("starting the {} service minik8s", service.name());
    let started = service.start()?;
    readiness::wait(plan, &started, timeout).await
}

/// Puts the previous files back, and says what state that leaves. The new binary stays, because it may already have
/// migrated the data directory.
fn roll_back(plan: &Plan) -> Result<&'static str> {
    let service = plan.record.service;
    service.stop()?;
    if plan.previous.is_none() {
        service.remove()?;
    }
    plan.files.iter().try_for_each(files::Replacement::restore)?;
    if plan.allows_first_start {
        NextStart::clear(&plan.record.data_dir)?;
    }
    if plan.creates_data_dir {
        // Fails unless it is empty.
        let _ = std::fs::remove_dir(&plan.record.data_dir);
    }
    let Some(previous) = &plan.previous else {
        record::delete()?;
        return Ok("The service was not installed");
    };
    previous.save()?;
    service.enable()?;
    service.start()?;
    Ok("The service was started again with its previous configuration")
}

/// Gives the user a kubeconfig, and prints the next steps.
fn finish(mut plan: Plan) -> Result<()> {
    if plan.previous.as_ref().is_some_and(|previous| !previous.is_packaged) && plan.record.is_packaged {
        // It would hide the package's binary on the PATH.
        files::remove(record::LOCAL_BINARY)?;
    }
    outln!("the {} is ready", plan.record.role.command());
    if plan.record.role == Role::Agent {
        return Ok(());
    }
    let access = kubeconfig::read_admin(&plan.record.data_dir)?;
    for destination in kubeconfigs(&plan) {
        let is_new = !plan.record.kubeconfigs.contains(&destination);
        let select = if is_new { Select::Always } else { Select::IfNone };
        kubeconfig::merge(&destination, &access, select, terminal())
            .context("the server runs, but you have no kubeconfig for it; `minik8s kubeconfig` prints one")?;
        plan.record.kubeconfigs.extend(is_new.then_some(destination));
        plan.record.save()?;
    }
    out!("{}", kubeconfig::missing_kubectl_hint());
    outln!("try it:      kubectl get nodes");
    outln!("add a node:  run `sudo sh install.sh agent` on it, with the flags that this prints here:");
    outln!("             sudo minik8s token create --print-join-command");
    Ok(())
}

/// Returns the kubeconfigs that get the cluster. KUBECONFIG may name the server's own, which is left alone.
fn kubeconfigs(plan: &Plan) -> Vec<Destination> {
    let mut destinations = Destination::of_user();
    destinations.retain(|to| plan.record.role == Role::Server && !to.file.starts_with(&plan.record.data_dir));
    destinations
}
