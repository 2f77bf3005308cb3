//! Inter-pod affinity and topology spread for one pod, computed from the snapshot's
//! [`topology_counts`](crate::topology_counts). Pure.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
};

use crate::{
    node_info::{NodeFacts, NodeInfo},
    pod_constraints::{AffinityTerm, SpreadConstraint},
    pod_info::PodInfo,
    snapshot::Snapshot,
    topology_counts::{ConstraintCounts, DomainCounts},
};

/// A node under consideration for one pod.
pub struct Candidate<'a> {
    /// The node's index in [`Snapshot::slots`].
    pub slot: usize,
    pub node: &'a NodeInfo,
    pub facts: &'a NodeFacts,
    pub inter_pod: &'a InterPodState<'a>,
}

/// What one scheduling cycle needs to know beyond the candidate node: pod counts for affinity and topology spread,
/// `ReadWriteOncePod` claims in use, the pod's siblings (pods of the same controller), and which nodes have its images.
#[derive(Debug, Default)]
pub struct InterPodState<'a> {
    /// The counts for the pod's own constraints.
    constraint_counts: Option<Cow<'a, ConstraintCounts>>,
    /// Counts of existing pods whose anti-affinity matches this pod.
    existing_anti_affinity: Vec<&'a DomainCounts>,
    /// Weighted counts of existing pods whose affinity terms match this pod.
    existing_affinity: Vec<&'a DomainCounts>,
    /// The pod matches its own affinity terms and no other pod does yet. It is allowed, or the group could never start.
    is_first_of_group: bool,
    /// Whether another pod uses one of its `ReadWriteOncePod` claims.
    pub volume_in_use: bool,
    has_owner: bool,
    /// The number of pods with the same owner on each node, keyed by the node's slot in the snapshot.
    siblings: Option<&'a HashMap<usize, u32>>,
    /// Pods of the same owner in each zone.
    siblings_by_zone: Option<&'a DomainCounts>,
    /// For each hard spread constraint, the most pods that a domain may already have.
    max_pods_per_domain: Vec<i64>,
    soft_spread: &'a [SpreadConstraint],
    /// For each of the pod's images: the fraction of nodes that have it, and its size in bytes by node slot.
    pub images: Vec<(f64, &'a HashMap<usize, i64>)>,
}

impl<'a> InterPodState<'a> {
    pub fn for_pod(pod: &'a PodInfo, snapshot: &'a Snapshot) -> InterPodState<'a> {
        let namespaces = snapshot.namespaces();
        let mut inter_pod = InterPodState {
            constraint_counts: snapshot.constraint_counts(pod),
            existing_anti_affinity: matching_counts(pod, &snapshot.existing_terms().anti_affinity, snapshot),
            volume_in_use: is_volume_in_use(pod, snapshot),
            ..InterPodState::default()
        };
        if let (Some(rules), Some(constraint_counts)) = (pod.constraints.as_deref(), &inter_pod.constraint_counts) {
            inter_pod.is_first_of_group = pod.matches_all_terms(&rules.affinity, namespaces)
                && constraint_counts.affinity.iter().all(DomainCounts::is_empty);
            let self_count = |rule| i64::from(pod.is_counted(rule, &pod.key.namespace));
            let rules = rules.spread.iter().zip(&constraint_counts.spread);
            inter_pod.max_pods_per_domain =
                rules.map(|(rule, domains)| domains.min_pods(rule) + rule.max_skew - self_count(rule)).collect();
        }
        inter_pod
    }

    /// Adds the state that only scoring needs: preferred terms, siblings and images.
    pub fn with_preferences(mut self, pod: &'a PodInfo, snapshot: &'a Snapshot) -> InterPodState<'a> {
        if snapshot.has_images() {
            let nodes = snapshot.node_count() as f64;
            let found = pod.images().filter_map(|image| snapshot.image(&image));
            // An image on few nodes counts less, or all its pods would crowd there.
            self.images = found.map(|sizes| (sizes.len() as f64 / nodes, sizes)).collect();
        }
        self.existing_affinity = matching_counts(pod, &snapshot.existing_terms().affinity_weights, snapshot);
        self.soft_spread = pod.constraints.as_ref().map_or(&[], |rules| &rules.soft_spread);
        if let Some(owner) = &pod.owner {
            self.has_owner = true;
            (self.siblings, self.siblings_by_zone) =
                (snapshot.siblings(owner), snapshot.existing_terms().siblings.get(owner));
        }
        self
    }

    /// Returns whether the node satisfies the pod's required affinity.
    pub fn satisfies_affinity(&self, facts: &NodeFacts) -> bool {
        let mut term_counts = self.constraint_counts.iter().flat_map(|constraint_counts| &constraint_counts.affinity);
        term_counts.all(|count| count.count_for(facts).is_some_and(|pods| pods > 0 || self.is_first_of_group))
    }

    /// Returns whether the node satisfies the pod's required anti-affinity.
    pub fn satisfies_anti_affinity(&self, facts: &NodeFacts) -> bool {
        sum(self.constraint_counts.iter().flat_map(|constraint_counts| &constraint_counts.anti_affinity), facts) == 0
    }

    /// Returns whether an existing pod's anti-affinity excludes this node.
    pub fn violates_existing_anti_affinity(&self, facts: &NodeFacts) -> bool {
        sum(self.existing_anti_affinity.iter().copied(), facts) > 0
    }

    /// Returns the raw affinity score: positive near preferred pods, negative near avoided ones.
    pub fn affinity_score(&self, facts: &NodeFacts) -> i64 {
        sum(
            self.constraint_counts
                .iter()
                .flat_map(|constraint_counts| &constraint_counts.preferred)
                .chain(self.existing_affinity.iter().copied()),
            facts,
        )
    }

    /// For each hard spread constraint, returns whether the node's domain is within `maxSkew`, or `None` if the node
    /// lacks the label.
    pub fn spread(&self, facts: &NodeFacts) -> impl Iterator<Item = Option<bool>> {
        let term_counts = self
            .constraint_counts
            .iter()
            .flat_map(|constraint_counts| &constraint_counts.spread)
            .zip(&self.max_pods_per_domain);
        term_counts.map(move |(domains, max_pods)| Some(domains.pods.count_for(facts)? <= *max_pods))
    }

    /// Returns each candidate's raw spread score, where lower is better, or `None` if it lacks a topology label.
    pub fn spread_scores(&self, candidates: &[Candidate]) -> Vec<Option<i64>> {
        let term_counts = self.constraint_counts.iter().flat_map(|constraint_counts| &constraint_counts.soft_spread);
        let counts: Vec<&DomainCounts> = term_counts.map(|domains| &domains.pods).collect();
        if counts.is_empty() {
            return self.default_spread_scores(candidates);
        }
        let has_all_labels =
            |candidate: &&Candidate| counts.iter().all(|count| count.domain(candidate.facts).is_some());
        let labelled: Vec<&Candidate> = candidates.iter().filter(has_all_labels).collect();
        let weigh = |count: &&DomainCounts| {
            weight(count_distinct(labelled.iter().filter_map(|candidate| count.domain(candidate.facts))))
        };
        let weights: Vec<f64> = counts.iter().map(weigh).collect();
        let raw_score = |candidate: &Candidate| {
            let rules = counts.iter().zip(&weights).zip(self.soft_spread);
            let scores = rules.map(|((count, weight), rule)| {
                Some(domain_score(count.count_for(candidate.facts)?, *weight, rule.max_skew))
            });
            scores.sum::<Option<f64>>().map(rounded)
        };
        candidates.iter().map(raw_score).collect()
    }

    /// Scores by kube-scheduler's default constraints, which spread an owner's pods over nodes and zones. They apply
    /// only to a pod without spread constraints of its own, hard or soft.
    fn default_spread_scores(&self, candidates: &[Candidate]) -> Vec<Option<i64>> {
        const DEFAULT_NODE_SKEW: i64 = 3;
        const DEFAULT_ZONE_SKEW: i64 = 5;
        if !self.has_owner || !self.max_pods_per_domain.is_empty() {
            return vec![Some(0); candidates.len()];
        }
        let (node_weight, zone_weight) =
            (weight(candidates.len()), weight(count_distinct(candidates.iter().filter_map(|p| p.facts.zone()))));
        let raw_score = |candidate: &Candidate| {
            let on_node =
                self.siblings.and_then(|slots| slots.get(&candidate.slot)).map_or(0, |count| i64::from(*count));
            let in_zone = candidate.facts.zone().map(|_| sum(self.siblings_by_zone, candidate.facts));
            let in_zone = in_zone.map_or(0.0, |count| domain_score(count, zone_weight, DEFAULT_ZONE_SKEW));
            Some(rounded(domain_score(on_node, node_weight, DEFAULT_NODE_SKEW) + in_zone))
        };
        candidates.iter().map(raw_score).collect()
    }
}

/// Returns the counts of the terms that match the pod.
fn matching_counts<'a>(
    pod: &PodInfo,
    term_counts: &'a HashMap<AffinityTerm, DomainCounts>,
    snapshot: &Snapshot,
) -> Vec<&'a DomainCounts> {
    term_counts
        .iter()
        .filter(|(term, _)| pod.matches_term(term, snapshot.namespaces()))
        .map(|(_, count)| count)
        .collect()
}

/// Sums the counts of the node's domains.
fn sum<'a>(counts: impl IntoIterator<Item = &'a DomainCounts>, facts: &NodeFacts) -> i64 {
    counts.into_iter().filter_map(|count| count.count_for(facts)).sum()
}

/// kube-scheduler's weight of one pod in a spread score. With more domains each has fewer pods, so one pod weighs more.
fn weight(domains: usize) -> f64 {
    (domains as f64 + 2.0).ln()
}

fn count_distinct<'a>(values: impl Iterator<Item = &'a str>) -> usize {
    values.collect::<HashSet<&str>>().len()
}

/// A larger `maxSkew` makes each pod matter relatively less.
fn domain_score(pods: i64, weight: f64, max_skew: i64) -> f64 {
    pods as f64 * weight + (max_skew - 1) as f64
}

fn rounded(score: f64) -> i64 {
    score.round() as i64
}

fn is_volume_in_use(pod: &PodInfo, snapshot: &Snapshot) -> bool {
    let mut exclusive_claims = pod.volumes.iter().flat_map(|volumes| &volumes.exclusive_claims);
    exclusive_claims.any(|claim| snapshot.pods().any(|other| other.has_claim(&pod.key.namespace, claim)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::well_known;
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        cycle::{Cursor, Decision, decide},
        filter,
    };

    const ZONE: &str = "zone";
    const HOST: &str = "kubernetes.io/hostname";
    const AFFINITY: &str = "node(s) didn't match pod affinity rules";
    const ANTI_AFFINITY: &str = "node(s) didn't match pod anti-affinity rules";
    const EXISTING_ANTI_AFFINITY: &str = "node(s) didn't satisfy existing pods anti-affinity rules";
    const SELECTOR: &str = "node(s) didn't match Pod's node affinity/selector";
    const SPREAD: &str = "node(s) didn't match pod topology spread constraints";
    const NO_LABEL: &str = "node(s) didn't match pod topology spread constraints (missing required label)";

    /// A pod whose `app` label is its name. A prefix before a slash is its namespace.
    fn pod(name: &str, node: Option<&str>, spec: Value) -> PodInfo {
        let (namespace, app) = name.split_once('/').unwrap_or(("d", name));
        let metadata = json!({"name": name, "namespace": namespace, "labels": {"app": app, "version": "1"}});
        let pod = json!({"metadata": metadata, "spec": spec});
        let info = PodInfo::new(&Arc::new(serde_json::from_value(pod).expect("a pod")));
        PodInfo { node: node.map(str::to_owned), ..info }
    }

    /// Nodes `a1` and `a2` in zone a, `b1` in zone b, and `x` in none. `running` holds (pod, node, spec).
    fn cluster(running: &[(&str, &str, Value)]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for (name, zone) in [("a1", Some("a")), ("a2", Some("a")), ("b1", Some("b")), ("x", None)] {
            let zone = zone.map(|zone| (ZONE.to_owned(), zone.to_owned()));
            let labels = zone.into_iter().chain([(HOST.to_owned(), name.to_owned())]).collect();
            snapshot.set_node(NodeFacts { name: name.into(), labels, allocatable_pods: 110, ..NodeFacts::default() });
        }
        snapshot.set_namespace("other", Some([("team".to_owned(), "blue".to_owned())].into()));
        for (name, node, spec) in running {
            snapshot.set_pod(pod(name, Some(node), spec.clone()));
        }
        snapshot
    }

    fn term(app: &str, topology: &str, extra: Value) -> Value {
        let mut term = json!({"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": topology});
        let fields = extra.as_object().expect("an object").clone();
        term.as_object_mut().expect("an object").extend(fields);
        term
    }

    fn required(kind: &str, term: Value) -> Value {
        json!({"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
    }

    fn affinity_to(app: &str, topology: &str, extra: Value) -> Value {
        required("podAffinity", term(app, topology, extra))
    }

    fn anti_affinity_to(app: &str, topology: &str, extra: Value) -> Value {
        required("podAntiAffinity", term(app, topology, extra))
    }

    fn spread(app: &str, topology: &str, extra: Value) -> Value {
        let mut constraint = term(app, topology, json!({"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}));
        constraint.as_object_mut().expect("an object").extend(extra.as_object().expect("an object").clone());
        json!({"topologySpreadConstraints": [constraint]})
    }

    /// Like `spread`, for a pod that must run in zone a.
    fn spread_in_a(extra: Value) -> Value {
        let mut spec = spread("new", ZONE, extra);
        spec["nodeSelector"] = json!({ZONE: "a"});
        spec
    }

    /// Returns the rejection messages of `a1`, `a2`, `b1` and `x`, each empty if the node is feasible.
    fn rejections(snapshot: &Snapshot, pod: &PodInfo) -> Vec<String> {
        let inter_pod = InterPodState::for_pod(pod, snapshot);
        let rejection_message = |(slot, node): (usize, &NodeInfo)| {
            let facts = node.facts.as_ref().expect("a known node");
            let candidate = Candidate { slot, node, facts, inter_pod: &inter_pod };
            filter::ALL
                .iter()
                .find_map(|f| (f.check)(pod, &candidate).err())
                .map(|rejection| rejection.message.into())
                .unwrap_or_default()
        };
        snapshot.slots().iter().enumerate().map(rejection_message).collect()
    }

    #[test]
    fn filters_by_affinity_and_spread() {
        let no_constraints = || json!({});
        let web = [("web", "a1", no_constraints())];
        let other = [("other/web", "a1", no_constraints())];
        let team_selector = |team: &str| json!({"namespaceSelector": {"matchLabels": {"team": team}}});
        let cases = [
            ("anti-affinity by host", &web[..], anti_affinity_to("web", HOST, json!({})), [ANTI_AFFINITY, "", "", ""]),
            (
                "anti-affinity by zone",
                &web,
                anti_affinity_to("web", ZONE, json!({})),
                [ANTI_AFFINITY, ANTI_AFFINITY, "", ""],
            ),
            ("anti-affinity matches no pod", &web, anti_affinity_to("db", HOST, json!({})), [""; 4]),
            ("another namespace", &other, anti_affinity_to("web", HOST, json!({})), [""; 4]),
            (
                "namespace listed by name",
                &other,
                anti_affinity_to("web", HOST, json!({"namespaces": ["other"]})),
                [ANTI_AFFINITY, "", "", ""],
            ),
            (
                "empty namespace selector",
                &other,
                anti_affinity_to("web", HOST, json!({"namespaceSelector": {}})),
                [ANTI_AFFINITY, "", "", ""],
            ),
            (
                "namespace selected",
                &other,
                anti_affinity_to("web", HOST, team_selector("blue")),
                [ANTI_AFFINITY, "", "", ""],
            ),
            ("namespace not selected", &other, anti_affinity_to("web", HOST, team_selector("red")), [""; 4]),
            (
                "same version",
                &web,
                anti_affinity_to("web", HOST, json!({"matchLabelKeys": ["version"]})),
                [ANTI_AFFINITY, "", "", ""],
            ),
            ("other version", &web, anti_affinity_to("web", HOST, json!({"mismatchLabelKeys": ["version"]})), [""; 4]),
            (
                "anti-affinity of an existing pod",
                &[("db", "b1", anti_affinity_to("new", ZONE, json!({})))],
                no_constraints(),
                ["", "", EXISTING_ANTI_AFFINITY, ""],
            ),
            ("affinity by zone", &web, affinity_to("web", ZONE, json!({})), ["", "", AFFINITY, AFFINITY]),
            ("affinity matches no pod", &web, affinity_to("db", ZONE, json!({})), [AFFINITY; 4]),
            ("first pod of a self-affine group", &web, affinity_to("new", ZONE, json!({})), ["", "", "", AFFINITY]),
            (
                "second pod of a self-affine group",
                &[("new", "b1", no_constraints())],
                affinity_to("new", ZONE, json!({})),
                [AFFINITY, AFFINITY, "", AFFINITY],
            ),
            (
                "spread by zone",
                &[("new", "a1", no_constraints())],
                spread("new", ZONE, json!({})),
                [SPREAD, SPREAD, "", NO_LABEL],
            ),
            (
                "more skew",
                &[("new", "a1", no_constraints())],
                spread("new", ZONE, json!({"maxSkew": 2})),
                ["", "", "", NO_LABEL],
            ),
            ("spread others", &web, spread("web", ZONE, json!({})), ["", "", "", NO_LABEL]),
            (
                "too few domains",
                &[("new", "a1", no_constraints()), ("new2", "b1", no_constraints())],
                spread("new", ZONE, json!({"minDomains": 3, "labelSelector": {}})),
                [SPREAD, SPREAD, SPREAD, NO_LABEL],
            ),
            ("one zone", &[("new", "a1", no_constraints())], spread_in_a(json!({})), ["", "", SELECTOR, SELECTOR]),
            (
                "nodeAffinityPolicy Ignore",
                &[("new", "a1", no_constraints())],
                spread_in_a(json!({"nodeAffinityPolicy": "Ignore"})),
                [SPREAD, SPREAD, SELECTOR, SELECTOR],
            ),
            (
                "ScheduleAnyway does not filter",
                &web,
                spread("web", ZONE, json!({"whenUnsatisfiable": "ScheduleAnyway"})),
                [""; 4],
            ),
        ];
        for (name, running, spec, expected) in cases {
            assert_eq!(rejections(&cluster(running), &pod("new", None, spec)), expected, "{name}");
        }
    }

    #[test]
    fn scores_by_preferred_terms() {
        let preferred = |kind: &str, weight: i64, topology: &str| {
            let term = json!({"weight": weight, "podAffinityTerm": term("web", topology, json!({}))});
            json!({"affinity": {kind: {"preferredDuringSchedulingIgnoredDuringExecution": [term]}}})
        };
        let soft_spread = |topology: &str| spread("web", topology, json!({"whenUnsatisfiable": "ScheduleAnyway"}));
        let web = |node: &'static str| ("web", node, json!({}));
        let cases = [
            ("near", vec![web("b1")], preferred("podAffinity", 1, HOST), vec!["b1"]),
            ("apart", vec![web("b1")], preferred("podAntiAffinity", 1, HOST), vec!["a1", "a2", "x"]),
            ("anti-affinity by zone", vec![web("a1")], preferred("podAntiAffinity", 100, ZONE), vec!["b1", "x"]),
            (
                "preferred affinity of an existing pod",
                vec![("db", "a2", preferred("podAffinity", 1, HOST))],
                json!({}),
                vec!["a2"],
            ),
            (
                "required affinity of an existing pod",
                vec![("db", "a2", affinity_to("web", HOST, json!({})))],
                json!({}),
                vec!["a2"],
            ),
            ("spread", vec![web("a1")], soft_spread(ZONE), vec!["b1"]),
        ];
        for (name, running, spec, expected) in cases {
            let (snapshot, pod) = (cluster(&running), pod("web", None, spec));
            let mut cursor = Cursor::default();
            // The cursor rotates through the nodes with equal scores.
            let chosen = (0..4).map(|_| match decide(&snapshot, &pod, &mut cursor) {
                Decision::Node(node) => node,
                Decision::Unschedulable(message, _) => message,
            });
            let chosen: std::collections::BTreeSet<String> = chosen.collect();
            assert_eq!(chosen.into_iter().collect::<Vec<_>>(), expected, "{name}");
        }
    }

    #[test]
    fn spreads_pods_of_same_owner_across_zones() {
        let owner =
            json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "r", "controller": true}]);
        let mut snapshot = Snapshot::default();
        for (name, zone) in [("a1", "a"), ("a2", "a"), ("a3", "a"), ("b1", "b"), ("b2", "b")] {
            let labels = [(well_known::ZONE_LABEL.to_owned(), zone.to_owned())].into();
            snapshot.set_node(NodeFacts { name: name.into(), labels, allocatable_pods: 110, ..NodeFacts::default() });
        }
        let mut zones = String::new();
        for name in ["p1", "p2", "p3", "p4"] {
            let pod = json!({"metadata": {"name": name, "namespace": "d", "ownerReferences": owner}, "spec": {}});
            let mut info = PodInfo::new(&Arc::new(serde_json::from_value(pod).expect("a pod")));
            let Decision::Node(node) = decide(&snapshot, &info, &mut Cursor::default()) else { panic!("a node") };
            zones.push_str(&node[..1]);
            info.node = Some(node);
            snapshot.set_pod(info);
        }
        assert_eq!(zones, "abab");
    }

    #[test]
    fn anti_affine_replicas_wait_for_nodes() {
        let mut snapshot = cluster(&[]);
        let mut cursor = Cursor::default();
        let mut waiting = Vec::new();
        for name in ["r1", "r2", "r3", "r4", "r5", "r6"] {
            let mut replica = pod(name, None, anti_affinity_to("r", HOST, json!({"labelSelector": {}})));
            match decide(&snapshot, &replica, &mut cursor) {
                Decision::Node(node) => {
                    replica.node = Some(node);
                    snapshot.set_pod(replica);
                }
                Decision::Unschedulable(message, _) => waiting.push(message),
            }
        }
        let message = "0/4 nodes are available: 4 node(s) didn't match pod anti-affinity rules.";
        assert_eq!(waiting, [message, message]);
    }

    #[test]
    fn identical_terms_share_one_entry_until_removed() {
        let rule = || anti_affinity_to("db", HOST, json!({}));
        let mut snapshot = cluster(&[("web", "a1", json!({})), ("db", "a1", rule()), ("db2", "a2", rule())]);
        assert_eq!(snapshot.existing_terms().anti_affinity.len(), 1);
        for name in ["db", "db2"] {
            snapshot.remove_pod(&client::Key::new("d", name));
        }
        assert_eq!(snapshot.existing_terms(), &Default::default());
    }

    #[test]
    fn new_pod_helps_pods_whose_terms_match() {
        let cases = [
            (affinity_to("web", ZONE, json!({})), true),
            (affinity_to("db", ZONE, json!({})), false),
            (spread("web", ZONE, json!({})), true),
            // A new pod never helps a pod with anti-affinity to it.
            (anti_affinity_to("web", ZONE, json!({})), false),
        ];
        for (spec, expected) in cases {
            let (waiting, new_pod) = (pod("new", None, spec.clone()), pod("web", Some("a1"), json!({})));
            assert_eq!(waiting.is_helped_by(&new_pod, cluster(&[]).namespaces()), expected, "{spec}");
        }
    }
}
