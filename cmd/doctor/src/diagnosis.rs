//! Collects the rules' problems, tracks which objects they explain, and merges them into findings.

mod attachments;
mod root_causes;

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::{
    Attachment, Cluster, DataRef, Finding, Input, LogRef, Ref, Report, Severity, Skipped,
    explain::Symptom,
    graph::{Graph, Id},
    index::{Index, PodContainer},
    mute::Mutes,
    text,
    views::{View, pod::Pod},
};

/// Messages can be as long as a probe's whole output.
const MAX_EVIDENCE_CHARS: usize = 600;
/// More containers than one application has.
const MAX_SAMPLED_LOGS: usize = 20;

/// The reason to skip an object that is too new to judge.
pub const STARTING: &str = "still starting; check again shortly";

/// The reason to skip a finding because of [`MUTE_ANNOTATION`].
const MUTED: &str = "muted by an annotation";

/// The rules, separated by commas, whose findings on an object are listed as skipped.
pub const MUTE_ANNOTATION: &str = "minik8s.io/doctor-mute";

/// What to report on. Causes outside the scope count if they affect something in it.
#[derive(Clone, Debug)]
pub enum Scope {
    Cluster,
    Namespace(String),
    Object(Ref),
}

impl Scope {
    pub fn namespace(&self) -> Option<&str> {
        match self {
            Scope::Cluster => None,
            Scope::Namespace(namespace) => Some(namespace),
            Scope::Object(object) => object.namespace.as_deref(),
        }
    }

    fn contains(&self, id: Id<'_>) -> bool {
        match self {
            Scope::Cluster => true,
            Scope::Namespace(name) => id.namespace == name || id == Id::core("Namespace", "", name),
            Scope::Object(object) => id == Id::of(object),
        }
    }
}

/// One occurrence of a cause. See [`Finding`] for the fields.
#[derive(Clone)]
pub struct Problem<'a> {
    severity: Severity,
    object: Id<'a>,
    cause: String,
    suspected: bool,
    field: String,
    evidence: Vec<String>,
    next_command: Option<String>,
    affects: Vec<Id<'a>>,
    attachment: Option<Attachment>,
    /// A rule's problems merge if they have the same object and cause, or the same namespace and key.
    merge_key: Option<String>,
    /// Unless empty, the scope must be one of these objects.
    only_for: Vec<Id<'a>>,
    /// Set until it has been explained.
    failure: Option<(PodContainer<'a>, Symptom<'a>)>,
    lead: Option<String>,
    only_if_explained: Option<&'static str>,
    symptom: Option<String>,
    source: Option<(DataRef, String)>,
    /// Quoted even if it is not among the log's last lines.
    decisive_line: Option<String>,
}

impl<'a> Problem<'a> {
    pub fn new(object: Id<'a>, cause: impl Into<String>) -> Problem<'a> {
        Problem {
            severity: Severity::Error,
            object,
            cause: cause.into(),
            suspected: false,
            field: String::new(),
            evidence: Vec::new(),
            next_command: None,
            affects: Vec::new(),
            attachment: None,
            merge_key: None,
            only_for: Vec::new(),
            failure: None,
            lead: None,
            only_if_explained: None,
            symptom: None,
            source: None,
            decisive_line: None,
        }
    }

    /// A pod's problem, reported on its workload. Pods without one merge if they run the same thing.
    pub fn of_pod(index: &Index<'a>, pod: &'a Pod, cause: impl Into<String>) -> Problem<'a> {
        let mut problem = Problem::new(index.top_owner(pod), cause).affects([pod.id()]);
        if problem.object == pod.id() {
            let programs: Vec<_> = pod.spec.all_containers().map(|it| (&it.image, &it.command, &it.args)).collect();
            // `kubectl run` names the container after the pod.
            let cause = problem.cause.replace(&format!("container {:?}", pod.name()), "");
            problem.merge_key = Some(format!("{cause} {programs:?}"));
        }
        problem.next(text::kubectl("describe", pod.id()))
    }

    pub fn warning(self) -> Problem<'a> {
        self.warning_if(true)
    }

    pub fn warning_if(self, is_warning: bool) -> Problem<'a> {
        Problem { severity: if is_warning { Severity::Warning } else { self.severity }, ..self }
    }

    /// Says that the evidence points to the cause without proving it.
    pub fn suspected(self) -> Problem<'a> {
        self.suspected_if(true)
    }

    pub fn suspected_if(self, is_suspected: bool) -> Problem<'a> {
        Problem { suspected: self.suspected || is_suspected, ..self }
    }

    /// Names the field to fix, by its path in the problem's object.
    pub fn field(self, path: impl Into<String>) -> Problem<'a> {
        Problem { field: path.into(), ..self }
    }

    /// Names the field to fix, by its path in the pod spec of the problem's object.
    pub fn pod_field(self, path: &str) -> Problem<'a> {
        let spec = match self.object.kind {
            "Pod" => "spec",
            "CronJob" => "spec.jobTemplate.spec.template.spec",
            _ => "spec.template.spec",
        };
        self.field(format!("{spec}.{path}"))
    }

    /// Adds a line of evidence, unless it is empty.
    pub fn evidence(mut self, line: &str) -> Problem<'a> {
        let line = line.trim();
        match line.char_indices().nth(MAX_EVIDENCE_CHARS) {
            Some((end, _)) => self.evidence.push(format!("{}...", &line[..end])),
            None if line.is_empty() => {}
            None => self.evidence.push(line.to_owned()),
        }
        self
    }

    /// Sets the next command. The default describes the object.
    pub fn next(self, command: impl Into<String>) -> Problem<'a> {
        Problem { next_command: Some(command.into()), ..self }
    }

    /// Suggests to edit the object or, if its spec is immutable, to print it.
    pub fn next_edit(self) -> Problem<'a> {
        let is_immutable = matches!(self.object.kind, "Pod" | "Job" | "PersistentVolumeClaim");
        let command = text::kubectl(if is_immutable { "get -o yaml" } else { "edit" }, self.object);
        self.next(command)
    }

    pub fn affects(mut self, objects: impl IntoIterator<Item = Id<'a>>) -> Problem<'a> {
        self.affects.extend(objects);
        self
    }

    /// Merges with problems of other objects only if they also have this detail.
    pub fn distinguished_by(self, detail: &str) -> Problem<'a> {
        Problem { merge_key: self.merge_key.map(|key| key + detail), ..self }
    }

    /// Merges with the same cause on other objects of the namespace.
    pub fn shared(self) -> Problem<'a> {
        Problem { merge_key: Some(self.cause.clone()), ..self }
    }

    /// Reports a state that may be intended only if the user names one of `targets`.
    pub fn only_for(self, targets: &[Id<'a>]) -> Problem<'a> {
        Problem { only_for: targets.to_vec(), ..self }
    }

    /// Makes a state that is often intended a warning for the user who names the object, or one that it affects.
    pub fn on_request(self) -> Problem<'a> {
        self.on_request_if(true)
    }

    pub fn on_request_if(self, may_be_intended: bool) -> Problem<'a> {
        if may_be_intended { Problem { only_for: self.objects(), ..self.warning() } } else { self }
    }

    pub fn attach(self, attachment: Attachment) -> Problem<'a> {
        Problem { attachment: Some(attachment), ..self }
    }

    /// Attaches the log of the container's last finished run, or else of its first, and suggests to read it.
    pub fn with_log(self, container: PodContainer<'a>) -> Problem<'a> {
        self.with_log_of(container, container.log())
    }

    /// Has the explainers look for the symptom's cause, and attaches the log that shows it.
    pub fn explain(self, container: PodContainer<'a>, symptom: Symptom<'a>) -> Problem<'a> {
        let problem = Problem { failure: Some((container, symptom)), ..self };
        match symptom.log(container) {
            Some(log) => problem.with_log_of(container, log),
            None => problem,
        }
    }

    /// Sets the words before an explanation, if the cause has a guess that an explanation must replace.
    pub fn lead(self, lead: String) -> Problem<'a> {
        Problem { lead: Some(lead), ..self }
    }

    /// Reports a state that may be intended only if an explainer finds a fault. Otherwise, the pods are skipped for
    /// `reason`, or silently if that is empty.
    pub fn only_if_explained(self, reason: &'static str) -> Problem<'a> {
        Problem { only_if_explained: Some(reason), ..self.warning() }
    }

    fn with_log_of(self, PodContainer { pod, spec, .. }: PodContainer<'a>, log: LogRef) -> Problem<'a> {
        let flag = if log.previous { " --previous" } else { "" };
        self.next(format!("{} -c {}{flag}", text::kubectl("logs", pod.id()), text::quote(&spec.name)))
            .attach(Attachment::Log(log))
    }

    fn objects(&self) -> Vec<Id<'a>> {
        self.affects.iter().copied().chain([self.object]).collect()
    }
}

pub struct Diagnosis<'a> {
    graph: Graph<'a>,
    rule: &'static str,
    problems: Vec<(&'static str, Problem<'a>)>,
    mutes: Mutes<'a>,
    /// Everything that an error so far affects.
    explained: HashSet<Id<'a>>,
    inputs: Vec<Input>,
    /// The logs of ready pods.
    samples: Vec<(Id<'a>, LogRef)>,
    notes: HashMap<Id<'a>, String>,
    /// By check and reason.
    undecided: BTreeMap<(&'static str, &'static str), Vec<Id<'a>>>,
}

impl<'a> Diagnosis<'a> {
    pub fn new(index: &Index<'a>) -> Diagnosis<'a> {
        let graph = Graph::new(index);
        Diagnosis {
            graph,
            mutes: Mutes::new(index),
            rule: "",
            problems: Vec::new(),
            explained: HashSet::new(),
            inputs: Vec::new(),
            samples: Vec::new(),
            notes: HashMap::new(),
            undecided: BTreeMap::new(),
        }
    }

    pub fn start_rule(&mut self, rule: &'static str) {
        self.rule = rule;
    }

    pub fn report(&mut self, problem: Problem<'a>) {
        // A muted cause still explains its symptoms, or they would take its place.
        if problem.severity == Severity::Error {
            self.graph.spread(problem.objects(), &mut self.explained);
        }
        if self.mutes.covers(self.rule, problem.object, &problem.affects) {
            return self.skip(self.rule, problem.object, MUTED);
        }
        self.problems.push((self.rule, problem));
    }

    /// Whether an earlier error affects the object, so that its symptoms need no finding of their own.
    pub fn is_explained(&self, id: Id<'a>) -> bool {
        self.explained.contains(&id)
    }

    /// Records that the problems of `cause` affect `effect`. Returns whether `cause` has an error.
    pub fn link(&mut self, cause: Id<'a>, effect: Id<'a>) -> bool {
        self.graph.link(cause, effect);
        let is_explained = self.is_explained(cause);
        if is_explained {
            self.graph.spread(vec![effect], &mut self.explained);
        }
        is_explained
    }

    /// Whether a problem of any severity names the object as the one to fix.
    pub fn has_problem(&self, id: Id<'a>) -> bool {
        self.problems.iter().any(|(_, problem)| problem.object == id && problem.only_for.is_empty())
    }

    /// Asks for the log of a pod that shows no failure, if the scope is a namespace or an object that it affects.
    pub fn sample_log(&mut self, pod: Id<'a>, log: LogRef) {
        self.samples.push((pod, log));
    }

    /// Adds a symptom to the evidence of an object's findings.
    pub fn note(&mut self, id: Id<'a>, evidence: String) {
        self.notes.insert(id, evidence);
    }

    /// Records that a check could not decide about an object.
    pub fn skip(&mut self, check: &'static str, id: Id<'a>, reason: &'static str) {
        self.undecided.entry((check, reason)).or_default().push(id);
    }

    fn causes_of(&self, scope: &Scope) -> HashSet<Id<'a>> {
        match scope {
            Scope::Cluster => HashSet::new(),
            _ => self.graph.causes_of(&|id| scope.contains(id)),
        }
    }

    pub fn into_report(mut self, cluster: &Cluster, scope: &Scope) -> Report {
        let causes = self.causes_of(scope);
        let is_relevant = |id: &Id<'a>| scope.contains(*id) || causes.contains(id);
        let problems = self.problems.into_iter().filter(|(_, problem)| {
            if !problem.only_for.is_empty() {
                return matches!(scope, Scope::Object(_)) && problem.only_for.iter().any(|id| scope.contains(*id));
            }
            let affects_everything = problem.object.api_version.is_empty() && problem.severity == Severity::Error;
            affects_everything || problem.objects().iter().any(is_relevant)
        });
        let findings = merge(problems).into_iter().map(|(rule, problem)| {
            let note = self.notes.get(&problem.object).map_or("", String::as_str);
            let mut problem = problem.evidence(note);
            self.inputs.extend(problem.quote_attachment(cluster));
            finding(&self.graph, rule, problem)
        });
        let (mut findings, warnings): (Vec<_>, Vec<_>) = findings.partition(|it| it.severity == Severity::Error);
        findings.extend(warnings);
        if !matches!(scope, Scope::Cluster) {
            let samples = self.samples.into_iter().filter(|(pod, _)| is_relevant(pod)).take(MAX_SAMPLED_LOGS);
            self.inputs.extend(samples.map(|(_, log)| Input::RecentLog(log)));
        }
        let skipped = self.undecided.into_iter().filter_map(|((check, reason), mut objects)| {
            objects.retain(is_relevant);
            objects.dedup();
            let names = text::list(objects.iter().map(|id| match id.namespace {
                // Other checks imply the kind of their objects.
                _ if reason == MUTED => id.to_ref().to_string(),
                "" => id.name.to_owned(),
                namespace => format!("{namespace}/{}", id.name),
            }));
            (!objects.is_empty()).then(|| Skipped { check: format!("{check} {names}"), reason: reason.to_owned() })
        });
        Report { findings, skipped: skipped.collect(), summary: Vec::new(), inputs: self.inputs }
    }
}

fn merge<'a>(problems: impl Iterator<Item = (&'static str, Problem<'a>)>) -> Vec<(&'static str, Problem<'a>)> {
    let (mut merged, mut positions) = (Vec::<(_, Problem<'a>)>::new(), HashMap::new());
    for (rule, mut problem) in problems {
        let Id { kind, namespace, name, .. } = problem.object;
        let key = problem.merge_key.take().unwrap_or_else(|| format!("{kind}/{name} {}", problem.cause));
        let position = *positions.entry((rule, namespace, key)).or_insert(merged.len());
        match merged.get_mut(position) {
            Some((_, first)) => {
                if problem.severity < first.severity {
                    std::mem::swap(first, &mut problem);
                }
                first.affects.extend(problem.objects());
            }
            None => merged.push((rule, problem)),
        }
    }
    merged
}

fn finding<'a>(graph: &Graph<'a>, rule: &'static str, problem: Problem<'a>) -> Finding {
    let mut reached = HashSet::new();
    graph.spread(problem.objects(), &mut reached);
    let Problem { severity, object, cause, suspected, field, evidence, next_command, attachment, .. } = problem;
    let log = match &attachment {
        Some(Attachment::Log(log)) if log.namespace == object.namespace => Some(log.clone()),
        _ => None,
    };
    let mut affected: Vec<Id<'_>> = reached.into_iter().filter(|id| *id != object).collect();
    affected.sort_unstable_by_key(|id| (id.kind == "Pod", id.kind, id.namespace, id.name));
    Finding {
        rule,
        severity,
        object: object.to_ref(),
        cause,
        suspected,
        field,
        log,
        change: None,
        evidence,
        next_command: next_command.unwrap_or_else(|| text::kubectl("describe", object)),
        affected: affected.into_iter().map(Id::to_ref).collect(),
        symptom: problem.symptom,
        source: problem.source,
    }
}
