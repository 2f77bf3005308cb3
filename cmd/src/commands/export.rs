//! `minik8s export`: writes the cluster's workloads as manifests for any other cluster.

use anyhow::{Context, Result, ensure};
use utils::text::escape;

use crate::{
    admin_client::AdminClient,
    cli::flags::migration::Export,
    operations::{
        cluster::Cluster,
        migration::{
            export::{check_empty, manifests, write},
            plan::Plan,
            report,
            report::count,
            source::Source,
        },
    },
};

pub async fn run(Export { dir, copy, server }: Export) -> Result<()> {
    let options = copy.options()?;
    let context = || format!("cannot export to {}", dir.display());
    check_empty(&dir).with_context(context)?;
    let cluster = Cluster::connect(AdminClient::for_user(&server)?).await?;
    let Source { objects, unread } = Source::read(&cluster, &options.namespaces).await?;
    let plan = Plan::export(objects, options);
    let files = manifests::render(plan.steps.iter().map(|step| &step.object));
    // Before any output, because a closed pipe ends the process.
    if !copy.dry_run {
        write(&dir, &files).with_context(context)?;
    }

    println!("Export from {}", escape(cluster.admin.server()));
    println!("{}", report::render(&plan, "Export", &unread, copy.verbose));
    if copy.dry_run {
        println!("Dry run: would export {}.", count(plan.steps.len()));
    } else if files.is_empty() {
        println!("Nothing to export.");
    } else {
        println!(
            "Exported {} to {}. Secrets are not encrypted.",
            count(plan.steps.len()),
            escape(&dir.to_string_lossy())
        );
        println!("To apply them to another cluster, run in that directory:");
        if files.contains_key(manifests::CRD_FILE) {
            println!("  kubectl apply --server-side -f {}", manifests::CRD_FILE);
            println!("  kubectl wait --for=condition=Established -f {}", manifests::CRD_FILE);
        }
        println!("  kubectl apply --server-side -f .");
    }
    ensure!(unread.is_empty(), "the export is incomplete: parts of the cluster cannot be read, as listed above");
    Ok(())
}
