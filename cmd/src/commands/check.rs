//! `minik8s check`: this machine's node requirements, and the CIS Kubernetes Benchmark.

use anyhow::{Context, Result, ensure};
use dev_cluster::isolation::prerequisites;
use machine::{dev::isolated::isolated_cluster, paths::default_dev_dir};
use node::preflight::Necessity;
use operations::check::{
    as_json, collect, evaluate,
    facts::{Facts, Verdict},
    format_text,
};
use reporting::one_line;

use crate::cli::{
    cluster_choice::Effect,
    flags::{self, Output},
    output::{self, out},
};

pub async fn run(flags: flags::Report) -> Result<()> {
    let data_dir = flags.server.cluster.data_dir();
    let is_isolated = isolated_cluster(&data_dir).is_some();
    // Inside a rootless cluster, as with `dev exec`, this process is root and checks the node.
    let preflight = if node::preflight::is_root() {
        utils::spawn_blocking(move || node::preflight::report(&data_dir))
    } else {
        let data_dir = if flags.server.cluster.is_selected() { data_dir } else { default_dev_dir() };
        utils::spawn_blocking(move || prerequisites::report(&data_dir))
    };
    let is_remote = flags.server.kubeconfig.is_some() || flags.server.context.is_some();
    let selected = is_remote.then(|| flags.server.connect(Effect::Read).map_err(|error| one_line(&error).into()));
    // The benchmark, which a development cluster does not pass, would bury the prerequisites that its user asks for.
    let skips_benchmark = flags.server.cluster.is_rootless_default() && !is_remote;
    let all_facts = if skips_benchmark {
        Facts::default()
    } else {
        collect::collect_facts(&flags.server.cluster.data_dir(), selected).await
    };
    let requirements = preflight.await.context("run the preflight checks")?;
    let results = evaluate(&all_facts);
    match flags.output {
        Output::Text => out!("{}", format_text(&requirements, &results)),
        Output::Json => output::json(&as_json(&requirements, &results))?,
    }
    // The node requirements count if this machine runs a node, or runs nothing yet and no --kubeconfig is given. A
    // machine that runs only a server need not meet them.
    let requires_node = is_isolated || all_facts.node.is_some() || all_facts.server.is_none() && !is_remote;
    let missing_count = requirements
        .iter()
        .filter(|requirement| requirement.state.is_err() && requirement.necessity == Necessity::Required)
        .count();
    ensure!(missing_count == 0 || !requires_node, "this machine cannot run a node: see the missing requirements above");
    let has_failures = results.iter().any(|(_, verdict)| matches!(verdict, Verdict::Fail { .. }));
    ensure!(!has_failures, "some checks failed: see the remediation under each FAIL");
    Ok(())
}
