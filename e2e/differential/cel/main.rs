//! The CEL differential test: gives generated expressions to minik8s and to Kubernetes, and prints where they differ
//! in compilation, estimated cost, result, error or runtime cost. `e2e/differential/api/run.sh` starts both clusters.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, Result};
use clap::Parser;

use batch::{Batch, Fixture};
use cluster::Cluster;
use generator::Generator;
use outcome::Outcomes;

mod batch;
mod cluster;
mod generator;
mod known;
mod outcome;

const BATCH_SIZE: usize = 90;

#[derive(Parser)]
struct Args {
    /// The socket of `kubectl proxy` for minik8s
    #[arg(long)]
    ours: PathBuf,
    /// The socket of `kubectl proxy` for Kubernetes
    #[arg(long)]
    theirs: PathBuf,
    #[arg(long)]
    seed: u64,
    /// How many distinct expressions to generate
    #[arg(long, default_value_t = 5000)]
    count: usize,
    /// Measure the runtime cost of one expression in so many
    #[arg(long, default_value = "10")]
    cost_sampling: std::num::NonZeroUsize,
    /// Compare this expression instead of generated ones; may be repeated
    #[arg(long)]
    expression: Vec<String>,
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let args = Args::parse();
    // reqwest needs a crypto provider even without TLS.
    utils::tls::install_provider();
    let expressions: Vec<_> = expressions(&args).into_iter().enumerate().collect();
    let (ours, theirs) =
        tokio::join!(observe(&args.ours, &args, &expressions), observe(&args.theirs, &args, &expressions));
    let (ours, theirs) = (ours.context("minik8s")?, theirs.context("Kubernetes")?);

    let (mut counts, mut differing) = (BTreeMap::<_, usize>::new(), BTreeSet::new());
    let mut unexplained = BTreeSet::new();
    for (key @ (index, aspect), expected) in &theirs {
        *counts.entry((aspect, expected.kind())).or_default() += 1;
        let found = ours.get(key);
        if !found.is_some_and(|found| found.agrees_with(expected)) && !unexplained.contains(&index) {
            differing.insert(index);
            if let Some(defect) = known::explain(&expressions[*index].1, *aspect, found, expected) {
                println!("known ({defect}): {}", expressions[*index].1);
                continue;
            }
            unexplained.insert(index);
            let found = found.map(ToString::to_string).unwrap_or_default();
            println!("{aspect:?}: {}\n  minik8s:    {found}\n  Kubernetes: {expected}", expressions[*index].1);
        }
    }
    let unexplained = unexplained.len();
    for ((aspect, kind), count) in counts {
        println!("{count:6} {aspect:?} {kind}");
    }
    println!(
        "{} of {} expressions differ, {unexplained} unexplained; replay with SEEDS={} make cel-differential",
        differing.len(),
        expressions.len(),
        args.seed
    );
    Ok(if unexplained == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn expressions(args: &Args) -> Vec<String> {
    if !args.expression.is_empty() {
        return args.expression.clone();
    }
    let (mut generator, mut seen) = (Generator::new(args.seed), BTreeSet::new());
    std::iter::repeat_with(|| generator.expression())
        .filter(|text| seen.insert(text.clone()))
        .take(args.count)
        .collect()
}

async fn observe(socket: &Path, args: &Args, expressions: &[(usize, String)]) -> Result<Outcomes> {
    let cluster = &Cluster::connect(socket)?;
    let fixture: &Fixture = &serde_saphyr::from_str(include_str!("fixture.yaml"))?;
    let batch = |(number, expressions)| Batch {
        cluster,
        fixture,
        name: format!("s{}b{number}", args.seed),
        expressions,
        cost_sampling: args.cost_sampling.get(),
    };
    let batches: Vec<_> = expressions.chunks(BATCH_SIZE).enumerate().map(batch).collect();
    let mut outcomes = Outcomes::new();
    // Kubernetes delays requests for a new CRD, so all are installed first.
    let observed = async {
        for batch in &batches {
            batch.install(&mut outcomes).await?;
        }
        for batch in &batches {
            batch.evaluate(&mut outcomes).await?;
        }
        anyhow::Ok(())
    };
    let mut result = observed.await;
    for batch in &batches {
        result = result.and(batch.uninstall().await);
    }
    result.map(|()| outcomes)
}
