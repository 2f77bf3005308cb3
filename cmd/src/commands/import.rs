//! `minik8s import`: copies the workloads of another cluster into this one.

use std::io::{IsTerminal, Write};

use anyhow::{Context, Result, ensure};
use utils::text::escape;

use crate::{
    admin_client::AdminClient,
    cli::flags::{RunningServer, migration::Import},
    operations::{
        cluster::Cluster,
        migration::{
            import::{apply, check_direction, observe, shared_hosts},
            plan::{Action, Plan, Step},
            report,
            report::count,
            source::Source,
        },
    },
};

pub async fn run(flags: Import) -> Result<()> {
    let options = flags.copy.options()?;
    let source = AdminClient::for_user(&flags.source()).context("--kubeconfig")?;
    let target = AdminClient::find(RunningServer { cluster: flags.target, kubeconfig: flags.target_kubeconfig });
    // The lookup suggests --kubeconfig, which names the source here.
    let target = target
        .map_err(|error| anyhow::Error::msg(format!("{error:#}").replace(" --kubeconfig", " --target-kubeconfig")))?;
    let source = Cluster::connect(source).await.context("source cluster")?;
    let target = Cluster::connect(target).await.context("target cluster")?;
    check_direction(&source, &target).await?;
    println!("Import from {} into {}", escape(source.admin.server()), escape(target.admin.server()));

    let Source { objects, unread } = Source::read(&source, &options.namespaces).await?;
    let mut plan = Plan::import(objects, &options);
    plan.compare(observe(&target, &plan).await?);
    println!("{}", report::render(&plan, "Create", &unread, flags.copy.verbose));

    let writes: Vec<&Step> = plan.steps.iter().filter(|step| step.action.is_write()).collect();
    if flags.copy.dry_run {
        println!("Dry run: would import {}.", count(writes.len()));
    } else if writes.is_empty() {
        println!("Nothing to import.");
    } else {
        if !flags.yes {
            confirm(writes.len())?;
        }
        shared_hosts::share(&source, &target, &plan).await?;
        let failed = apply::apply(target, &writes).await.context("the import stopped; run it again to continue")?;
        println!("Imported {}. `minik8s doctor` shows what does not run yet.", count(writes.len() - failed));
        ensure!(failed == 0, "{} failed: fix the causes above, and run the import again", count(failed));
    }
    let remaining = plan.steps.iter().filter(|step| matches!(step.action, Action::Conflict | Action::Unserved)).count();
    if remaining > 0 {
        println!("Not copied: {}, as listed above.", count(remaining));
    }
    ensure!(unread.is_empty(), "the import is incomplete: parts of the source cannot be read, as listed above");
    Ok(())
}

fn confirm(objects: usize) -> Result<()> {
    ensure!(std::io::stdin().is_terminal(), "nothing was imported: add --yes to confirm");
    print!("Import {}? The workloads start at once, and keep running in the source. [y/N] ", count(objects));
    std::io::stdout().flush().context("write the prompt")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context("read the answer")?;
    ensure!(matches!(answer.trim(), "y" | "Y" | "yes"), "cancelled; nothing was imported");
    Ok(())
}
