//! Collects the rules' problems, tracks which objects they explain, and merges them into findings.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::{
    Attachment, Finding, Ref, Report, Severity, Skipped,
    graph::{Graph, Id},
    index::{Index, PodContainer},
    text,
    views::{View, pod::Pod},
};

/// Messages can be as long as a probe's whole output.
const MAX_EVIDENCE_CHARS: usize = 600;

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
pub struct Problem<'a> {
    severity: Severity,
    object: Id<'a>,
    cause: String,
    evidence: Vec<String>,
    next_command: Option<String>,
    affects: Vec<Id<'a>>,
    attachment: Option<Attachment>,
    /// A rule's problems merge if they have the same object and cause, or the same namespace and key.
    merge_key: Option<String>,
    /// Unless empty, the scope must be one of these objects.
    only_for: Vec<Id<'a>>,
}

impl<'a> Problem<'a> {
    pub fn new(object: Id<'a>, cause: impl Into<String>) -> Problem<'a> {
        Problem {
            severity: Severity::Error,
            object,
            cause: cause.into(),
            evidence: Vec::new(),
            next_command: None,
            affects: Vec::new(),
            attachment: None,
            merge_key: None,
            only_for: Vec::new(),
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

    /// Merges with the same cause on other objects of the namespace.
    pub fn shared(self) -> Problem<'a> {
        Problem { merge_key: Some(self.cause.clone()), ..self }
    }

    /// Reports a state that may be intended only if the user names one of `targets`.
    pub fn only_for(self, targets: &[Id<'a>]) -> Problem<'a> {
        Problem { only_for: targets.to_vec(), ..self }
    }

    pub fn attach(self, attachment: Attachment) -> Problem<'a> {
        Problem { attachment: Some(attachment), ..self }
    }

    /// Attaches the log of the container's last finished run, or else of its first, and suggests to read it.
    pub fn with_log(self, PodContainer { pod, spec, status, .. }: PodContainer<'a>) -> Problem<'a> {
        let previous = status.state.terminated.is_none() && status.last_state.terminated.is_some();
        let flag = if previous { " --previous" } else { "" };
        self.next(format!("{} -c {}{flag}", text::kubectl("logs", pod.id()), text::quote(&spec.name)))
            .attach(Attachment::Log { pod: pod.name().to_owned(), container: spec.name.clone(), previous })
    }

    fn objects(&self) -> Vec<Id<'a>> {
        self.affects.iter().copied().chain([self.object]).collect()
    }
}

pub struct Diagnosis<'a> {
    graph: Graph<'a>,
    rule: &'static str,
    problems: Vec<(&'static str, Problem<'a>)>,
    /// The values of [`MUTE_ANNOTATION`].
    muted: HashMap<Id<'a>, &'a str>,
    /// Everything that an error so far affects.
    explained: HashSet<Id<'a>>,
    notes: HashMap<Id<'a>, String>,
    /// By check and reason.
    undecided: BTreeMap<(&'static str, &'static str), Vec<Id<'a>>>,
}

impl<'a> Diagnosis<'a> {
    pub fn new(index: &Index<'a>) -> Diagnosis<'a> {
        let graph = Graph::new(index);
        let muted_rules = |object: &'a dyn View| {
            let rules = object.meta().annotations.get(MUTE_ANNOTATION)?;
            Some((object.id(), rules.as_str()))
        };
        Diagnosis {
            graph,
            muted: index.cluster.objects().into_iter().filter_map(muted_rules).collect(),
            rule: "",
            problems: Vec::new(),
            explained: HashSet::new(),
            notes: HashMap::new(),
            undecided: BTreeMap::new(),
        }
    }

    pub fn start_rule(&mut self, rule: &'static str) {
        self.rule = rule;
    }

    pub fn report(&mut self, problem: Problem<'a>) {
        if self.muted.get(&problem.object).is_some_and(|rules| rules.split(',').any(|rule| rule.trim() == self.rule)) {
            return self.skip(self.rule, problem.object, MUTED);
        }
        if problem.severity == Severity::Error {
            self.graph.spread(problem.objects(), &mut self.explained);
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

    /// Adds a symptom to the evidence of an object's findings.
    pub fn note(&mut self, id: Id<'a>, evidence: String) {
        self.notes.insert(id, evidence);
    }

    /// Records that a check could not decide about an object.
    pub fn skip(&mut self, check: &'static str, id: Id<'a>, reason: &'static str) {
        self.undecided.entry((check, reason)).or_default().push(id);
    }

    pub fn into_report(self, scope: &Scope) -> Report {
        let causes = match scope {
            Scope::Cluster => HashSet::new(),
            _ => self.graph.causes_of(&|id| scope.contains(id)),
        };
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
            finding(&self.graph, rule, problem.evidence(note))
        });
        let (mut findings, warnings): (Vec<_>, Vec<_>) = findings.partition(|it| it.severity == Severity::Error);
        findings.extend(warnings);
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
        Report { findings, skipped: skipped.collect(), summary: Vec::new() }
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
    let Problem { severity, object, cause, evidence, next_command, attachment, .. } = problem;
    let mut affected: Vec<Id<'_>> = reached.into_iter().filter(|id| *id != object).collect();
    affected.sort_unstable_by_key(|id| (id.kind == "Pod", id.kind, id.namespace, id.name));
    Finding {
        rule,
        severity,
        object: object.to_ref(),
        cause,
        evidence,
        next_command: next_command.unwrap_or_else(|| text::kubectl("describe", object)),
        affected: affected.into_iter().map(Id::to_ref).collect(),
        attachment,
    }
}
