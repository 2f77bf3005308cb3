//! Differential testing: sends the same requests to minik8s and to Kubernetes, and reports where the responses differ.
//! Run it through `run.sh`, which starts both clusters. ORACLE is the script that starts Kubernetes,
//! `e2e/reference/cluster.sh`. The seed selects the requests:
//!
//! ```sh
//! SEEDS="7 8" e2e/differential/api/run.sh target/release/minik8s ORACLE --kind Service
//! ```
//!
//! `--record FILE` saves the matching responses, which the tests check with `--replay FILE`
//! (`testdata/answers.json.gz`).
//!
//! `--objects e2e/differential/api/customs.yaml` starts from custom resources instead; `DEFINITIONS` names the
//! directory of their CRDs.
//!
//! By default, the base objects are those of `apiserver/testdata/created.json` and `objects.yaml`. They grow into
//! [`samples`] along the OpenAPI schemas that Kubernetes publishes, and each request carries a [`mutation`] of a sample.
//! Only the base objects are created; all other writes are dry runs.

mod cluster;
mod known;
mod mutation;
mod path;
mod record;
mod repair;
mod report;
mod request;
mod response;
mod samples;
mod schema;
mod values;

use std::{
    collections::{BTreeSet, HashMap},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use fastrand::Rng;
use serde_json::Value;
use tokio::task::JoinSet;

use cluster::Cluster;
use record::Record;
use report::{Outcome, Report};
use request::{Kinds, Request};
use response::NormalizedResponse;
use samples::{Generator, Sample, Verdict};
use schema::Schemas;
use values::Values;

/// Keeps both servers busy without overloading them.
const MAX_IN_FLIGHT: usize = 8;
/// One request in this many is a read.
const READ_RATIO: usize = 40;
/// One mutation in this many is combined with a second field.
const PAIR_RATIO: usize = 4;

#[derive(Parser)]
struct Args {
    /// Socket of a `kubectl proxy` to minik8s.
    #[arg(long)]
    ours: PathBuf,
    /// Socket of a `kubectl proxy` to Kubernetes.
    #[arg(long, required_unless_present = "replay")]
    theirs: Option<PathBuf>,
    /// Save requests and the responses of Kubernetes to this file.
    #[arg(long)]
    record: Option<PathBuf>,
    /// Which requests to record.
    #[arg(long, value_enum, default_value = "matching")]
    keep: Keep,
    /// Cache the samples in this file. It is valid for the same `--objects` and `--kind`.
    #[arg(long)]
    samples: Option<PathBuf>,
    /// List the fields for which no valid sample was found.
    #[arg(long)]
    show_unreached: bool,
    /// Replay a recorded file against minik8s only.
    #[arg(long, conflicts_with = "theirs")]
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

impl Args {
    fn selects(&self, kind: &str) -> bool {
        self.kind.is_empty() || self.kind.iter().any(|selected| selected == kind)
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum Keep {
    Matching,
    Differing,
    All,
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let args = Args::parse();
    // reqwest needs a crypto provider even without TLS.
    utils::tls::install_provider();
    let connect = |socket: &Path| Cluster::connect(socket, args.user.as_deref()).map(Arc::new);
    let ours = connect(&args.ours)?;
    let theirs = args.theirs.as_deref().map(connect).transpose()?;
    let kinds = Kinds::of(theirs.as_ref().unwrap_or(&ours)).await?;
    let (objects, cases): (_, Vec<Case>) = match (&theirs, &args.replay) {
        (Some(theirs), _) => {
            let objects = objects(&args)?;
            let values = Values::new(Schemas::of(theirs).await?, &objects)?;
            tokio::try_join!(ours.prepare(&kinds, &objects), theirs.prepare(&kinds, &objects))?;
            let generator =
                Generator { reference: theirs.clone(), kinds: kinds.clone(), values, objects: objects.clone() };
            let generator = Arc::new(generator);
            let requests = requests(&args, &generator, &samples(&args, &generator).await?)?;
            (objects, requests.into_iter().map(|request| (request, None)).collect())
        }
        (None, path) => {
            let record: Record = record::read(path.as_deref().context("either --theirs or --replay is required")?)?;
            ours.prepare(&kinds, &record.objects).await?;
            let answers = record.answers.into_iter().filter(|(request, _)| args.selects(request.kind()));
            (record.objects, answers.take(args.count).map(|(request, answer)| (request, Some(answer))).collect())
        }
    };
    let mut record = Record { objects, answers: Vec::new() };
    let report = compare(&ours, theirs.as_ref(), cases, args.keep, &mut record).await?;
    report.print();
    if let Some(path) = &args.record {
        // Similar requests compress better side by side.
        record.answers.sort_by(|(a, _), (b, _)| a.what.cmp(&b.what));
        record::write(path, &record)?;
    }
    for cluster in [Some(&ours), theirs.as_ref()].into_iter().flatten() {
        cluster.clear(&kinds, &record.objects).await?;
    }
    Ok(if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Loads the base objects from the golden cases or from `--objects`.
fn objects(args: &Args) -> Result<Vec<Value>> {
    let read = |path: &Path| std::fs::read_to_string(path).with_context(|| path.display().to_string());
    let mut objects = match &args.objects {
        Some(path) => serde_saphyr::from_multiple(&read(path)?)?,
        None => {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../apiserver/testdata/created.json");
            let mut cases: Vec<Value> = serde_json::from_str(&read(&path)?)?;
            let more: Vec<Value> = serde_saphyr::from_multiple(include_str!("objects.yaml"))?;
            cases.iter_mut().map(|case| case["given"].take()).chain(more).collect::<Vec<Value>>()
        }
    };
    objects.retain(|object| args.selects(object["kind"].as_str().unwrap_or_default()));
    for object in
        objects.iter_mut().filter(|object| object["kind"] == "LimitRange" || object["kind"] == "ResourceQuota")
    {
        object["metadata"]["namespace"] = request::POLICY_NAMESPACE.into();
    }
    // The stored Service would hold the node port that its dry runs ask for.
    objects = objects.iter().map(|object| path::without(object, &path::parse("spec.ports[0].nodePort"))).collect();
    Ok(objects)
}

/// A request, and its recorded response if there is one.
type Case = (Request, Option<NormalizedResponse>);

/// Grows the samples, or loads them from `--samples`.
async fn samples(args: &Args, generator: &Arc<Generator>) -> Result<Vec<Sample>> {
    let samples: Vec<Sample> = match &args.samples {
        Some(cache) if cache.exists() => record::read(cache)?,
        cache => {
            let samples = generator.grow(&mut Rng::with_seed(args.seed)).await?;
            cache.iter().try_for_each(|cache| record::write(cache, &samples))?;
            samples
        }
    };
    let [mut reached, mut rejected] = [BTreeSet::new(), BTreeSet::new()];
    for sample in &samples {
        let paths = path::descendants(&sample.object, &sample.focus);
        let fields = paths.iter().filter_map(|path| generator.values.schemas.field(&sample.object, path));
        let names = if sample.verdict == Verdict::Rejected { &mut rejected } else { &mut reached };
        names.extend(fields.map(|field| field.name));
    }
    for sample in samples.iter().filter(|sample| sample.focus.is_empty() && sample.verdict == Verdict::Rejected) {
        println!("Kubernetes rejects base object {}, a {}", sample.base, sample.object["kind"]);
    }
    let unreached = &rejected - &reached;
    println!("{} fields have a valid sample, {} do not", reached.len(), unreached.len());
    unreached.iter().filter(|_| args.show_unreached).for_each(|name| println!("unreached: {name}"));
    Ok(samples)
}

/// Chooses the requests of a run.
fn requests(args: &Args, generator: &Generator, samples: &[Sample]) -> Result<Vec<Request>> {
    let Generator { kinds, values, objects, .. } = generator;
    let (mut requests, mut rng) = (Vec::new(), Rng::with_seed(args.seed));
    for (number, object) in objects.iter().enumerate() {
        requests.extend(kinds.read(object, number)?);
    }
    rng.shuffle(&mut requests);
    requests.truncate(args.count / READ_RATIO);

    let endpoint = |sample: &Sample| {
        let base = &objects[sample.base];
        (base["apiVersion"].as_str(), base["kind"].as_str(), sample.subresource.clone())
    };
    let mut partners = HashMap::<_, Vec<&Sample>>::new();
    for sample in samples.iter().filter(|sample| sample.verdict == Verdict::Kept) {
        partners.entry(endpoint(sample)).or_default().push(sample);
    }
    let mutations = mutation::all(values, samples, args.everywhere, &mut rng);
    println!("seed {}: choosing from {} mutations of {} samples", args.seed, mutations.len(), samples.len());
    for mutation in mutations.iter().take(args.count - requests.len()) {
        let candidates = partners.get(&endpoint(mutation.sample)).filter(|_| rng.usize(..PAIR_RATIO) == 0);
        let partner = candidates.and_then(|candidates| mutation.partner(candidates, &mut rng));
        requests.push(kinds.write(objects, mutation, partner, &mut rng)?);
    }
    Ok(requests)
}

/// Sends all requests, compares the responses, and adds those that `keep` selects to `record`.
async fn compare(
    ours: &Arc<Cluster>,
    theirs: Option<&Arc<Cluster>>,
    cases: Vec<Case>,
    keep: Keep,
    record: &mut Record,
) -> Result<Report> {
    let mut report = Report::default();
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
        let Some(finished) = in_flight.join_next().await else { return Ok(report) };
        let (found, expected, request) = finished??;
        match (keep, report.add(&request, &found, &expected)) {
            (Keep::Matching, Outcome::Matching) => {
                record.answers.push((request, NormalizedResponse { message: String::new(), ..expected }))
            }
            (Keep::Differing, Outcome::Differing) | (Keep::All, _) => record.answers.push((request, expected)),
            _ => {}
        }
    }
}
