//! `minik8s export`: writes the cluster's workloads as manifests for any other cluster.

use anyhow::{Result, ensure};
use operations::migration::{
    export::{Exported, export},
    report::{self, count},
};
use serde_json::json;

use crate::cli::{
    flags::migration::Export,
    output::{out, outln},
};

pub async fn run(Export { dir, copy, server, output }: Export) -> Result<()> {
    let change = output.begin();
    let options = copy.options()?;
    let admin = server.connect()?;
    let Exported { plan, unread, crd_file } = export(admin.clone(), options, &dir, copy.dry_run).await?;
    outln!("Export from {}", admin.server());
    out!("{}\n", report::render(&plan, "Export", &unread, copy.verbose));
    if copy.dry_run {
        outln!("Dry run: would export {}.", count(plan.steps.len()));
    } else if plan.steps.is_empty() {
        outln!("Nothing to export.");
    } else {
        outln!("Exported {} to {}. Secrets are not encrypted.", count(plan.steps.len()), dir.display());
        outln!("To apply them to another cluster, run in that directory:");
        if let Some(file) = crd_file {
            outln!("  kubectl apply --server-side -f {file}");
            outln!("  kubectl wait --for=condition=Established -f {file}");
        }
        outln!("  kubectl apply --server-side -f .");
    }
    ensure!(unread.is_empty(), "the export is incomplete: parts of the cluster cannot be read, as listed above");
    change.finish(!plan.steps.is_empty(), json!({"objects": plan.steps.len()}))
}
