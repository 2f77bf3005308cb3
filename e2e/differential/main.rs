//! Differential testing: sends the same requests to minik8s and to Kubernetes, and reports where the responses differ.
//! Run it through `run.sh`, which starts both clusters. ORACLE is the script that starts Kubernetes,
//! `e2e/reference/cluster.sh`. The seed selects the requests:
//!
//! ```sh
//! SEEDS="7 8" e2e/differential/run.sh target/release/minik8s ORACLE --kind Service
//! ```
//!
//! `--record FILE` saves the matching responses, which the tests check with `--replay FILE`
//! (`testdata/answers.json.gz`).
//!
//! `--objects e2e/differential/customs.yaml` starts from custom resources instead; `DEFINITIONS` names the directory of
//! their CRDs.
//!
//! By default, mutations start from the objects in `apiserver/testdata/created.json` and follow the OpenAPI schemas
//! that Kubernetes publishes. Only those objects are created; all other writes are dry runs.

mod cluster;
mod mutation;
mod record;
mod response;
mod schema;

use std::{
    collections::{BTreeMap, HashSet},
    iter,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use anyhow::{Context, Result};
use clap::Parser;
use serde_json::Value;
use tokio::task::JoinSet;

use cluster::{Cluster, Kinds, Request};
use record::Record;
use response::NormalizedResponse;
use schema::Schemas;

/// Keeps both servers busy without overloading them.
const MAX_IN_FLIGHT: usize = 8;
/// The namespace of the objects that updates apply to.
const NAMESPACE: &str = "differential";

#[derive(Parser)]
struct Args {
    /// Socket of a `kubectl proxy` to minik8s.
    #[arg(long)]
    ours: PathBuf,
    /// Socket of a `kubectl proxy` to Kubernetes.
    #[arg(long, required_unless_present = "replay")]
    theirs: Option<PathBuf>,
    /// Save the Kubernetes responses that ours match to this file.
    #[arg(long)]
    record: Option<PathBuf>,
    /// Replay a recorded file against minik8s only.
    #[arg(long, conflicts_with_all = ["theirs", "record"])]
    replay: Option<PathBuf>,
    /// Seed that selects and orders the requests.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum number of requests.
    #[arg(long, default_value_t = 20_000)]
    count: usize,
    /// Try each mutation in every object that has the field, instead of in one chosen by the seed.
    #[arg(long)]
    everywhere: bool,
    /// Start from the objects in this YAML file.
    #[arg(long)]
    objects: Option<PathBuf>,
    /// Impersonate this user, who must have the same permissions in both clusters.
    #[arg(long = "as")]
    user: Option<String>,
    /// Test only this kind. Can be repeated.
    #[arg(long)]
    kind: Vec<String>,
}

/// How often one kind of difference occurred, with an example.
struct Occurrences {
    count: usize,
    example: String,
}

#[derive(Default)]
struct Comparison {
    differences: BTreeMap<String, Occurrences>,
    /// How often each documented difference occurred.
    known: BTreeMap<String, usize>,
    matching: Vec<(Request, NormalizedResponse)>,
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let args = Args::parse();
    // reqwest needs a crypto provider even without TLS.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let connect = |socket: &Path| Cluster::connect(socket, args.user.as_deref()).map(Arc::new);
    let ours = connect(&args.ours)?;
    let theirs = args.theirs.as_deref().map(connect).transpose()?;
    let (kinds, objects, requests) = match (&theirs, &args.replay) {
        (Some(theirs), _) => {
            let (kinds, objects) = (Kinds::of(theirs).await?, objects(&args)?);
            let requests = requests(&args, &kinds, &Schemas::of(theirs).await?, &objects)?;
            (kinds, objects, requests)
        }
        (None, path) => {
            let record = Record::read(path.as_deref().context("either --theirs or --replay is required")?)?;
            let answers = record.answers.into_iter().map(|(request, answer)| (request, Some(answer)));
            (Kinds::of(&ours).await?, record.objects, answers.collect())
        }
    };
    let clusters = || [Some(&ours), theirs.as_ref()].into_iter().flatten();
    for cluster in clusters() {
        cluster.prepare(NAMESPACE, &kinds, &objects).await?;
    }
    let count = requests.len();
    let Comparison { differences, known, matching } = compare(&ours, theirs.as_ref(), requests).await?;
    for (name, occurrences) in &known {
        println!("{occurrences:5} known difference: {name}");
    }
    for (what, found) in &differences {
        println!("{:5} {what}\n      {}", found.count, found.example);
    }
    let total: usize = differences.values().map(|found| found.count).sum();
    let (distinct, known) = (differences.len(), known.values().sum::<usize>());
    println!("seed {}: {count} requests, {total} answers differ in {distinct} ways, {known} in known ways", args.seed);
    for cluster in clusters() {
        cluster.clear(NAMESPACE, &kinds, &objects).await?;
    }
    if let Some(path) = &args.record {
        Record { objects, answers: matching }.write(path)?;
    }
    Ok(if differences.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Loads the base objects from the golden cases or from `--objects`.
fn objects(args: &Args) -> Result<Vec<Value>> {
    let read = |path: &Path| std::fs::read_to_string(path).with_context(|| path.display().to_string());
    let mut objects = match &args.objects {
        Some(path) => serde_saphyr::from_multiple(&read(path)?)?,
        None => {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../apiserver/testdata/created.json");
            let mut cases: Vec<Value> = serde_json::from_str(&read(&path)?)?;
            cases.iter_mut().map(|case| case["given"].take()).collect::<Vec<Value>>()
        }
    };
    objects.retain(|object| args.kind.is_empty() || args.kind.iter().any(|kind| object["kind"] == **kind));
    Ok(objects)
}

/// A request, and its recorded response if there is one.
type Case = (Request, Option<NormalizedResponse>);

/// Samples requests about the objects. Unless `--everywhere` is set, each mutation of a type that many kinds share,
/// such as the pod template, is tried in only one of them.
fn requests(args: &Args, kinds: &Kinds, schemas: &Schemas, objects: &[Value]) -> Result<Vec<Case>> {
    let mut requests = Vec::new();
    for (number, object) in objects.iter().enumerate() {
        let Some(schema) = schemas.by_kind(object) else { continue };
        for change in mutation::all(schemas, schema, object) {
            let mutations =
                iter::once(kinds.create(&change, NAMESPACE)?).chain(kinds.update(&change, NAMESPACE, number)?);
            let with_case_key = |request: Request| {
                let case_key =
                    (&change.type_path, change.description, &change.value, &request.method, &request.content_type);
                (format!("{case_key:?}"), request)
            };
            requests.extend(mutations.map(with_case_key));
        }
        let read = kinds.read(object, NAMESPACE, number)?;
        requests.extend(read.into_iter().map(|request| (format!("{} {}", request.path, request.accept), request)));
    }
    fastrand::Rng::with_seed(args.seed).shuffle(&mut requests);
    let mut seen = HashSet::new();
    requests.retain(|(key, _)| args.everywhere || seen.insert(key.clone()));
    println!("{} of {} requests", args.count.min(requests.len()), requests.len());
    requests.truncate(args.count);
    Ok(requests.into_iter().map(|(_, request)| (request, None)).collect())
}

/// Sends all requests and sorts the responses into matches, known differences and new ones.
async fn compare(ours: &Arc<Cluster>, theirs: Option<&Arc<Cluster>>, cases: Vec<Case>) -> Result<Comparison> {
    let mut result = Comparison::default();
    let (mut cases, mut in_flight) = (cases.into_iter(), JoinSet::new());
    loop {
        while in_flight.len() < MAX_IN_FLIGHT
            && let Some((request, recorded)) = cases.next()
        {
            let (ours, theirs) = (ours.clone(), theirs.cloned());
            in_flight.spawn(async move {
                let expected = async {
                    match (recorded, theirs) {
                        (Some(recorded), _) => Ok(recorded),
                        (None, Some(theirs)) => Ok(NormalizedResponse::new(&request, theirs.execute(&request).await?)),
                        (None, None) => anyhow::bail!("no recorded response and no reference cluster"),
                    }
                };
                let (found, expected) = tokio::join!(ours.execute(&request), expected);
                anyhow::Ok((NormalizedResponse::new(&request, found?), expected?, request))
            });
        }
        let Some(finished) = in_flight.join_next().await else { return Ok(result) };
        let (found, expected, request) = finished??;
        if found == expected {
            result.matching.push((request, expected));
        } else if let Some(difference) = found.difference(&expected, &request) {
            if let Some(name) = found.known_difference(&expected, &request) {
                *result.known.entry(name).or_default() += 1;
                continue;
            }
            let example = format!("{} {}", request.example, difference.values);
            let entry = result.differences.entry(format!("{} {}", request.what, difference.shape));
            entry.or_insert(Occurrences { count: 0, example }).count += 1;
        }
    }
}
