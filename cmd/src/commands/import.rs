//! `minik8s import`: copies the workloads of another cluster into this one.

use anyhow::{Context, Result, ensure};
use operations::migration::{
    import,
    plan::Action,
    report::{self, count},
};
use utils::text::escape;

use crate::cli::{
    cluster_choice::{self, Effect, Order, Selection},
    flags::migration::Import,
    output::outln,
    prompt,
    terminal::terminal,
};

pub async fn run(flags: Import) -> Result<()> {
    let options = flags.copy.options()?;
    let source = flags.source().connect().context("--kubeconfig")?;
    let target = Selection::new(&flags.target, flags.target_kubeconfig.as_deref(), flags.target_context.as_deref());
    let target = cluster_choice::choose(
        &Selection { flag_prefix: "--target-", ..target },
        Order::Server,
        Effect::change(flags.yes),
    )?;
    let title = format!("Import from {} into {}", source.server(), target.server());
    let import = import::Import::prepare(source, target, &options).await?;
    let import::Import { plan, unread, .. } = &import;
    outln!("{}", escape(&title));
    outln!("{}", report::render(plan, "Create", unread, flags.copy.verbose));

    let writes = import.writes();
    if flags.copy.dry_run {
        outln!("Dry run: would import {}.", count(writes.len()));
    } else if writes.is_empty() {
        outln!("Nothing to import.");
    } else {
        let summary = format!(
            "This imports {}. The workloads start at once, and keep running in the source.",
            count(writes.len())
        );
        prompt::confirm(&summary, "imported", flags.yes)?;
        let failed = import.apply(terminal()).await?;
        outln!("Imported {}. `minik8s doctor` shows what does not run yet.", count(writes.len() - failed));
        ensure!(failed == 0, "{} failed: fix the causes above, and run the import again", count(failed));
    }
    let remaining = plan.steps.iter().filter(|step| matches!(step.action, Action::Conflict | Action::Unserved)).count();
    if remaining > 0 {
        outln!("Not copied: {}, as listed above.", count(remaining));
    }
    ensure!(unread.is_empty(), "the import is incomplete: parts of the source cannot be read, as listed above");
    Ok(())
}
