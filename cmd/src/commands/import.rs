//! `minik8s import`: copies the workloads of another cluster into this one.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use machine::paths::shell_word;
use operations::interrupt::Interrupt;
use operations::migration::{
    import::{self, Origin, Preview},
    plan::Action,
    report::{self, count},
    volumes::stop,
};
use serde_json::json;
use utils::text::{self, escape};

use crate::cli::{
    cluster_choice::{self, Effect, Order, Selection},
    flags::migration::Import,
    output::{out, outln},
    prompt,
    terminal::terminal,
};

pub async fn run(flags: Import) -> Result<()> {
    let change = flags.output.begin();
    match &flags.save {
        Some(file) => {
            save(&flags, file).await?;
            change.finish(true, json!({"file": file.to_string_lossy()}))
        }
        None if flags.start_source => {
            let started = start_source(&flags).await?;
            change.finish(started > 0, json!({"started": started}))
        }
        None => {
            let Counts { imported, not_copied } = import(&flags).await?;
            change.finish(imported > 0, json!({"objects": imported, "notCopied": not_copied}))
        }
    }
}

struct Counts {
    imported: usize,
    not_copied: usize,
}

async fn import(flags: &Import) -> Result<Counts> {
    let options = flags.copy.options()?;
    let origin = match &flags.from {
        Some(file) => Origin::File(file.clone()),
        None => Origin::Cluster(flags.source().connect().context("--kubeconfig")?),
    };
    let source_server = match &origin {
        Origin::Cluster(source) => Some(source.server()),
        Origin::File(_) => None,
    };
    let target = Selection::new(&flags.target, flags.target_kubeconfig.as_deref(), flags.target_context.as_deref());
    let target = cluster_choice::choose(
        &Selection { flag_prefix: "--target-", source_server, ..target },
        Order::Server,
        Effect::change(flags.yes),
    )?;
    let target_name = target.server().to_owned();
    let mut import = import::Import::prepare(origin, target, &options, flags.volume_options().as_ref()).await?;
    print_plan(&import.preview, &target_name, flags);
    ensure!(
        import.preview.volumes.obstacles.is_empty(),
        "nothing was changed: some claims cannot be copied, as listed"
    );

    let writes = import.writes().len();
    if flags.copy.dry_run {
        outln!("Dry run: would import {}.", count(writes));
    } else if writes == 0 {
        outln!("Nothing to import.");
    } else {
        prompt::confirm(&summary(&import.preview, writes, flags), "imported", flags.yes)?;
        let stops_source = flags.from.is_none() && !import.preview.volumes.copies.is_empty();
        let way_back = format!("To start the source's stopped workloads again: {}", flags.start_source_command());
        if stops_source {
            outln!("{way_back}");
        }
        let result = tokio::select! {
            result = apply(&mut import, writes) => result,
            error = Interrupt::Signal.wait() => Err(error).context("run the import again to continue"),
        };
        if stops_source {
            outln!("{way_back}");
        }
        result?;
    }
    let Preview { plan, unread, .. } = &import.preview;
    let remaining = plan.steps.iter().filter(|step| matches!(step.action, Action::Conflict | Action::Unserved)).count();
    if remaining > 0 {
        outln!("Not copied: {}, as listed above.", count(remaining));
    }
    ensure!(unread.is_empty(), "the import is incomplete: parts of the source cannot be read, as listed above");
    Ok(Counts { imported: writes, not_copied: remaining })
}

async fn apply(import: &mut import::Import, writes: usize) -> Result<()> {
    import.copy_volumes(terminal()).await.context("no workload was imported; run the import again to continue")?;
    let failed = import.apply(terminal()).await?;
    outln!("Imported {}. `minik8s doctor` shows what does not run yet.", count(writes - failed));
    ensure!(failed == 0, "{} failed: fix the causes above, and run the import again", count(failed));
    Ok(())
}

fn summary(Preview { volumes, .. }: &Preview, writes: usize, flags: &Import) -> String {
    let objects = count(writes);
    let claims = text::count(volumes.copies.len(), "claim");
    match (flags.from.is_some(), volumes.copies.is_empty()) {
        (true, true) => format!("This imports {objects}. The workloads start at once."),
        (true, false) => format!("This copies the data of {claims}, and then imports {objects}."),
        (false, true) => {
            format!("This imports {objects}. The workloads start at once, and keep running in the source.")
        }
        (false, false) => format!(
            "This stops {} in the source, copies the data of {claims}, and then imports {objects}. The source's \
             other workloads keep running.",
            text::count(volumes.stops.len(), "workload")
        ),
    }
}

async fn save(flags: &Import, file: &Path) -> Result<()> {
    let source = flags.source().connect().context("--kubeconfig")?;
    let preview = import::save(source, &flags.copy.options()?, flags.volume_options().as_ref(), file).await?;
    print_plan(&preview, "a new cluster", flags);
    let file = escape(&shell_word(file));
    outln!("Saved the source's objects to {file}. Secrets are not encrypted.");
    ensure!(preview.unread.is_empty(), "the file is incomplete: parts of the source cannot be read, as listed above");
    ensure!(
        preview.volumes.obstacles.is_empty(),
        "do not stop the source yet: some claims cannot be copied, as listed"
    );
    outln!("Save again after any change. Then stop the source and its pods, start minik8s, and import --from {file}.");
    Ok(())
}

/// Returns the number of workloads that were started.
async fn start_source(flags: &Import) -> Result<usize> {
    let source = flags.source().connect().context("--kubeconfig")?;
    let server = escape(source.server());
    let started = stop::start(source, &flags.copy.options()?.namespaces, terminal()).await?;
    match started {
        0 => outln!("No workload in {server} is stopped by an import."),
        _ => outln!(
            "Started {} in {server}. Any copies in minik8s keep running, with their own data.",
            text::count(started, "workload")
        ),
    }
    Ok(started)
}

fn print_plan(Preview { source_name, plan, volumes, unread }: &Preview, target: &str, flags: &Import) {
    outln!("Import from {source_name} into {target}");
    out!("{}{}\n", report::render(plan, "Create", unread, flags.copy.verbose), report::render_volumes(volumes));
}
