//! Performs the tenant's actions, and checks the invariants after each round.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use e2e::{Cluster, cluster::condition, objects::gateway_crds, wait, wait::seconds};
use reqwest::Method;
use serde_json::{Value, json};

use crate::{
    api::{Api, Resource, Response, items, text},
    backup, doctor, gateways,
    generators::{BACKEND, CERTIFICATE_NAMES_KEY, GENERATORS, POD_PORT, restricted_pod_spec},
    images,
    invariants::{Answers, ObservedState, violations},
    manual::{self, NAMESPACE},
    marker::{self, Marker},
    neighbor,
    observe::Observer,
    plan::{Action, Plan, Verb},
    traffic::Traffic,
    vocabulary::Vocabulary,
};

/// For pods to start on a busy machine.
const MARKER_TIMEOUT: Duration = seconds(120);
/// How long a violation that may pass must last to be reported.
const SETTLE_TIMEOUT: Duration = seconds(45);
/// How much of each object a round prints.
const MAX_PRINTED_CHARS: usize = 700;

/// Narrows a run down, to find the cause of a failure. The plan stays the same.
#[derive(Clone)]
pub struct Filter {
    /// The resources whose actions are performed, separated by commas.
    pub kinds: Option<String>,
    /// Only violations that contain this text count.
    pub subject: Option<String>,
}

impl Filter {
    fn performs(&self, action: &Action) -> bool {
        self.kinds.as_ref().is_none_or(|kinds| kinds.split(',').any(|kind| kind == action.resource.plural))
    }

    fn reports(&self, violation: &str) -> bool {
        self.subject.as_ref().is_none_or(|subject| violation.contains(subject))
    }
}

/// Writes the variables that select this filter.
impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in [("TENANT_KINDS", &self.kinds), ("TENANT_SUBJECT", &self.subject)] {
            if let Some(value) = value {
                write!(f, "{name}='{value}' ")?;
            }
        }
        Ok(())
    }
}

pub struct Tenant {
    writer: Writer,
    admin: Api,
    plan: Plan,
    vocabulary: Vocabulary,
    observer: Observer,
    traffic: Traffic,
    before: ObservedState,
    /// Those about the neighbor, at the start.
    findings: BTreeSet<String>,
    filter: Filter,
    cluster: Cluster,
}

impl Tenant {
    pub fn start(seed: u64, filter: &Filter) -> Result<Tenant> {
        let started = Instant::now();
        let flags = ["--ingress-default-certificate", neighbor::DEFAULT_CERTIFICATE];
        let cluster = Cluster::start_with_server_flags("tenant", &["a --vxlan", "b --vxlan"], &flags)?;
        let admin = Api::admin(&cluster)?;
        // Before the first Ingress, because nodes are slow to look for a missing Secret again.
        neighbor::create_tls_secret(&admin, neighbor::DEFAULT_CERTIFICATE, neighbor::DEFAULT_CERTIFICATE_HOST)?;
        let mut writer = Writer::new(manual::set_up_tenant(&cluster, &admin)?);
        cluster.apply(&format!("{}---{}", gateway_crds(), gateways::ROLE))?;
        let (resources, mut plan) = cluster.wait("the Gateway API in the role `edit`", seconds(60), || {
            let resources = admin.discover()?;
            let plan =
                Plan::new(seed, &admin.get("/apis/rbac.authorization.k8s.io/v1/clusterroles/edit")?, &resources)?;
            ensure!(
                plan.resources().count() == GENERATORS.len(),
                "a generator is for a kind that `edit` cannot create"
            );
            writer.api.get(&format!("/apis/{}/v1/namespaces/{NAMESPACE}/gateways", gateways::GROUP))?;
            Ok(Some((resources, plan)))
        })?;
        for action in plan.first_round() {
            let response = writer.perform(&action)?;
            ensure!(response.is_success(), "{action}: {}", response.message());
        }
        wait_for_next_second(&admin)?;
        neighbor::set_up(&cluster, &admin)?;
        let mut vocabulary = observe_vocabulary(&cluster, &admin, &resources)?;
        for image in vocabulary.images.clone() {
            let variants = images::push_variants(&cluster, &image)?;
            vocabulary.images.extend(variants);
        }
        // The first of the tenant's own images.
        let image =
            vocabulary.images.iter().find(|image| image.starts_with(NAMESPACE)).context("no image is in use")?;
        start_backend(&cluster, &writer.api, image)?;
        let traffic = Traffic::new(seed, &cluster, &admin, &writer.api, image)?;
        marker::set_up(&admin)?;
        let observer = Observer::new(&cluster, &admin, &resources)?;
        let before = ObservedState::default();
        let findings = BTreeSet::new();
        let filter = filter.clone();
        let mut tenant =
            Tenant { writer, admin, plan, vocabulary, observer, traffic, before, findings, filter, cluster };
        tenant.before = tenant.observe_start()?;
        if tenant.filter.reports("doctor") {
            tenant.findings = doctor::check(&tenant.cluster).context("doctor")?;
        }
        eprintln!("started after {} ms", started.elapsed().as_millis());
        Ok(tenant)
    }

    pub fn round(&mut self, number: usize) -> Result<()> {
        let started = Instant::now();
        for action in self.plan.next_round(&self.vocabulary).iter().filter(|action| self.filter.performs(action)) {
            let response = self.writer.perform(action)?;
            eprintln!("round {number}: {action}: {} {}", response.status, summary(action, &response));
        }
        let sends_traffic = self.filter.reports("traffic");
        if sends_traffic {
            self.traffic.prepare(&self.writer.api)?;
        }
        let written = started.elapsed().as_millis();
        let marker = Marker::create(&self.admin, number)?;
        let marked = self.wait_for(&marker);
        let applied = started.elapsed().as_millis();
        // What keeps the marker from being served probably harms the neighbor too, which says more.
        let observed = self.check_invariants(&marker)?;
        marked?;
        if sends_traffic {
            self.traffic.check(&self.cluster, &self.admin, &self.observer).context("traffic")?;
        }
        let checked = started.elapsed().as_millis();
        if self.filter.reports("doctor") {
            let findings = doctor::check(&self.cluster).context("doctor")?;
            let new = Vec::from_iter(findings.difference(&self.findings));
            ensure!(new.is_empty(), "doctor: new findings about the neighbor: {new:?}");
        }
        if self.filter.reports("backup") {
            backup::check(&self.cluster, &self.admin, number).context("backup")?;
        }
        let memory: Vec<u64> = observed.agent_memory.values().map(|bytes| bytes >> 20).collect();
        eprintln!(
            "round {number}: written after {written} ms, applied after {applied}, checked after {checked}, backed up \
             after {}; {} KiB of objects, agents of {memory:?} MiB",
            started.elapsed().as_millis(),
            observed.tenant_bytes >> 10,
        );
        marker.delete(&self.admin)
    }

    /// Fails if the server refused most actions, because the run has then shown little.
    pub fn finish(self) -> Result<()> {
        let Writer { accepted, refused, .. } = self.writer;
        eprintln!("{accepted} actions were accepted, and {refused} refused");
        ensure!(accepted > refused, "the generators make too many invalid objects");
        self.traffic.finish()
    }

    /// Returns the first state that is complete and has stopped changing.
    fn observe_start(&self) -> Result<ObservedState> {
        let marker = Marker::create(&self.admin, 0)?;
        self.wait_for(&marker).inspect_err(|_| self.cluster.dump())?;
        let mut previous = ObservedState::default();
        let observed = self.cluster.wait("steady answers for the neighbor", MARKER_TIMEOUT, || {
            let observed = self.observe(&marker)?;
            let changes = violations(&previous, &observed);
            previous = observed.clone();
            for (subject, answer) in &observed.answers {
                let serves_page =
                    ["node port", "load balancer", "listener", " IP of", "image"].iter().any(|it| subject.contains(it))
                        || neighbor::PAGE_URLS.iter().any(|url| subject.contains(&format!("{url} ")));
                let is_expected = answer.as_ref().is_ok_and(|answer| !serves_page || answer.contains(neighbor::PAGE));
                ensure!(is_expected, "{subject}: {answer:?}");
            }
            ensure_nodes_agree(&observed.answers)?;
            Ok(changes.is_empty().then_some(observed))
        })?;
        for (subject, answer) in &observed.answers {
            eprintln!("{subject}: {}", answer.as_deref().unwrap_or_default());
        }
        marker.delete(&self.admin)?;
        Ok(observed)
    }

    fn wait_for(&self, marker: &Marker) -> Result<()> {
        let probes = marker.probes(&self.cluster);
        wait("answer from the marker", MARKER_TIMEOUT, || {
            let answers = self.observer.send(&self.admin, &probes)?;
            for (subject, answer) in &answers {
                ensure!(answer.as_ref().is_ok_and(|answer| answer.contains(neighbor::PAGE)), "{subject}: {answer:?}");
            }
            ensure_nodes_agree(&answers).map(Some)
        })
    }

    fn observe(&self, marker: &Marker) -> Result<ObservedState> {
        let observed = self.observer.observe(&self.cluster, &self.admin, &marker.dns_name())?;
        Ok(ObservedState { tenant_bytes: self.writer.sizes.values().sum(), ..observed })
    }

    fn check_invariants(&self, marker: &Marker) -> Result<ObservedState> {
        let verdict = wait("return to the neighbor's first state", SETTLE_TIMEOUT, || {
            let observed = self.observe(marker)?;
            let mut found = violations(&self.before, &observed);
            found.retain(|violation| self.filter.reports(&violation.message));
            if found.is_empty() {
                return Ok(Some(Ok(observed)));
            }
            let messages: String = found.iter().map(|violation| format!("\n{}", violation.message)).collect();
            if found.iter().all(|violation| violation.may_pass) {
                bail!("{messages}");
            }
            Ok(Some(Err(anyhow::anyhow!("the neighbor got a wrong answer:{messages}"))))
        });
        verdict?
    }
}

/// Sends the tenant's requests.
struct Writer {
    api: Api,
    /// The size of each object that the tenant has, by path.
    sizes: BTreeMap<String, u64>,
    accepted: usize,
    refused: usize,
}

impl Writer {
    fn new(api: Api) -> Writer {
        Writer { api, sizes: BTreeMap::new(), accepted: 0, refused: 0 }
    }

    /// The server may refuse an action, but must not fail.
    fn perform(&mut self, action: &Action) -> Result<Response> {
        let collection = action.resource.path(NAMESPACE);
        let path = format!("{collection}/{}", action.name);
        let response = match &action.verb {
            Verb::Write(object) => self.write(&collection, &path, object.clone())?,
            Verb::Patch(patch) => self.api.send(Method::PATCH, &path, patch)?,
            Verb::Delete => self.api.send(Method::DELETE, &path, &Value::Null)?,
        };
        ensure!(response.status < 500, "{action}: {} {}", response.status, response.message());
        if !response.is_success() {
            self.refused += 1;
            return Ok(response);
        }
        self.accepted += 1;
        if action.verb == Verb::Delete {
            self.sizes.remove(&path);
        } else {
            self.sizes.insert(path, response.body.to_string().len() as u64);
        }
        Ok(response)
    }

    fn write(&self, collection: &str, path: &str, mut object: Value) -> Result<Response> {
        if let Some(names) = object["stringData"][CERTIFICATE_NAMES_KEY].as_str().map(str::to_owned) {
            neighbor::add_certificate(&mut object, &names)?;
        }
        let existing = self.api.send(Method::GET, path, &Value::Null)?;
        if !existing.is_success() {
            return self.api.send(Method::POST, collection, &object);
        }
        object["metadata"]["resourceVersion"] = existing.body["metadata"]["resourceVersion"].clone();
        self.api.send(Method::PUT, path, &object)
    }
}

/// Each node has a fallback certificate of its own, so equal answers show that the nodes have loaded the real one.
fn ensure_nodes_agree(answers: &Answers) -> Result<()> {
    let mut by_request = BTreeMap::new();
    for (subject, answer) in answers {
        let request = subject.rsplit_once(" at ").map_or(subject.as_str(), |(request, _node)| request);
        ensure!(*by_request.entry(request).or_insert(answer) == answer, "the nodes differ for {request}");
    }
    Ok(())
}

/// The reason for a refusal, or the start of what was written.
fn summary(action: &Action, response: &Response) -> String {
    match &action.verb {
        _ if !response.is_success() => response.message(),
        Verb::Write(body) | Verb::Patch(body) => body.to_string().chars().take(MAX_PRINTED_CHARS).collect(),
        Verb::Delete => String::new(),
    }
}

/// Waits until new objects get a later creation time, which is in seconds, than those that exist.
fn wait_for_next_second(admin: &Api) -> Result<()> {
    let now = || -> Result<Value> {
        let object = json!({"metadata": {"name": "now"}});
        let mut created = admin.call(Method::POST, "/api/v1/namespaces?dryRun=All", &object)?;
        Ok(created["metadata"]["creationTimestamp"].take())
    };
    let start = now()?;
    wait("later creation time", seconds(30), || Ok((now()? != start).then_some(())))
}

fn observe_vocabulary(cluster: &Cluster, admin: &Api, resources: &[Resource]) -> Result<Vocabulary> {
    let mut vocabulary = Vocabulary::default();
    // Events differ between runs. The many default roles would crowd out the other objects' annotations.
    for resource in resources.iter().filter(|it| it.kind != "Event" && it.group != "rbac.authorization.k8s.io") {
        for object in admin.list(resource, "")? {
            if text(&object["metadata"]["namespace"]) != NAMESPACE {
                vocabulary.add_object(&object);
            }
        }
    }
    for host in cluster.workers.iter().map(|worker| &worker.host).chain([&cluster.server_host]) {
        vocabulary.add_sockets(&host.address, &host.sh("ss -Hlntu")?);
    }
    let Vocabulary { endpoints, hosts, paths, images, .. } = &vocabulary;
    let endpoints: Vec<String> =
        endpoints.iter().map(|it| format!("{}:{}/{}", it.address, it.port, it.protocol)).collect();
    eprintln!("the cluster uses {endpoints:?}, {hosts:?}, {paths:?} and {images:?}");
    Ok(vocabulary)
}

/// Starts the tenant's pod on each node, and their Service.
fn start_backend(cluster: &Cluster, tenant: &Api, image: &str) -> Result<()> {
    let labels = json!({"role": BACKEND});
    let namespace = format!("/api/v1/namespaces/{NAMESPACE}");
    for worker in &cluster.workers {
        let mut spec = restricted_pod_spec(image, "true");
        spec["nodeName"] = worker.node.as_str().into();
        let pod = json!({"metadata": {"name": format!("{BACKEND}-{}", worker.node), "labels": labels}, "spec": spec});
        tenant.call(Method::POST, &format!("{namespace}/pods"), &pod)?;
    }
    let spec = json!({"selector": labels, "ports": [{"port": 80, "targetPort": POD_PORT}]});
    tenant.call(
        Method::POST,
        &format!("{namespace}/services"),
        &json!({"metadata": {"name": BACKEND}, "spec": spec}),
    )?;
    cluster.wait("the tenant's backend", MARKER_TIMEOUT, || {
        let pods = tenant.get(&format!("{namespace}/pods?labelSelector=role%3D{BACKEND}"))?;
        Ok(items(&pods["items"]).iter().all(|pod| condition(pod, "Ready") == "True").then_some(()))
    })
}
