//! Table tests of the rules. The tables are the YAML files in `cases/`; `fixtures.rs` describes their objects.

mod fixtures;
mod redact;
mod restrictions;
mod servers;

use doctor::{Listener, Ref, Report, Scope};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Case {
    name: String,
    objects: Vec<Value>,
    /// Kinds that the user cannot list.
    forbidden: Vec<String>,
    /// The ports on which pods listen. Without it, the nodes do not answer.
    listening: Option<Vec<u16>>,
    /// A core kind or `Ingress`, to diagnose only its object `web`; or `Namespace`, for `shop`.
    target: Option<String>,
    /// For each finding, parts of its [`summaries`] line, separated by ` .. `. A `!part` must be absent.
    findings: Vec<String>,
}

#[test]
fn pod_rules() {
    run(include_str!("cases/pods.yaml"));
}

#[test]
fn controller_rules() {
    run(include_str!("cases/controllers.yaml"));
}

#[test]
fn network_rules() {
    run(include_str!("cases/network.yaml"));
}

#[test]
fn node_and_storage_rules() {
    run(include_str!("cases/nodes.yaml"));
}

#[test]
fn foreign_setting_rules() {
    run(include_str!("cases/foreign.yaml"));
}

#[test]
fn component_rules() {
    run(include_str!("cases/components.yaml"));
}

#[test]
fn tenancy_rules() {
    run(include_str!("cases/tenancy.yaml"));
}

#[test]
fn a_muted_finding_is_listed_as_skipped() {
    let service = json!({"Service": {"metadata": {"annotations": {"minik8s.io/doctor-mute": "a, service-selector"}}}});
    let report = doctor::diagnose(&fixtures::cluster(&[service], &[]), &Scope::Cluster);
    assert!(report.findings.is_empty());
    let skipped = Vec::from_iter(report.skipped.iter().map(|it| it.check.as_str()));
    assert_eq!(skipped, ["service-selector Service shop/web"]);
}

#[test]
fn one_cause_for_many_pods_is_one_finding() {
    let state = json!({"state": {"waiting": {"reason": "ErrImagePull"}}});
    let pod = |number| json!({"Pod": {"metadata": {"name": format!("p{number}")}}, "state": state});
    let report = doctor::diagnose(&fixtures::cluster(&Vec::from_iter((0..50).map(pod)), &[]), &Scope::Cluster);
    assert_eq!(Vec::from_iter(report.findings.iter().map(|finding| finding.affected.len())), [49]);
}

fn run(table: &str) {
    let mut failures = Vec::new();
    for case in serde_saphyr::from_str::<Vec<Case>>(table).expect("a table") {
        let mut cluster = fixtures::cluster(&case.objects, &case.forbidden);
        let scope = case.target.map_or(Scope::Cluster, |kind| {
            let api_version = match kind.as_str() {
                "Namespace" => return Scope::Namespace("shop".into()),
                "Ingress" => "networking.k8s.io/v1",
                _ => "v1",
            };
            Scope::Object(Ref {
                api_version: api_version.into(),
                kind,
                namespace: Some("shop".into()),
                name: "web".into(),
            })
        });
        if let Some(ports) = &case.listening {
            for query in doctor::listener_queries(&cluster, &scope) {
                let listener = if ports.contains(&query.port) { Listener::Listening } else { Listener::Closed };
                cluster.listeners.insert(query, listener);
            }
        }
        let actual = summaries(&doctor::diagnose(&cluster, &scope));
        let matches = |(line, parts): (&String, &String)| {
            parts.split(" .. ").all(|part| part.strip_prefix('!').map_or(line.contains(part), |it| !line.contains(it)))
        };
        if actual.len() != case.findings.len() || !actual.iter().zip(&case.findings).all(matches) {
            failures.push(format!("{}: expected {:?}, got {actual:#?}", case.name, case.findings));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// `SEVERITY RULE KIND: CAUSE EVIDENCE affects KIND KIND; COMMAND`
fn summaries(report: &Report) -> Vec<String> {
    let summary = |it: &doctor::Finding| {
        let affected = Vec::from_iter(it.affected.iter().map(|object| object.kind.as_str())).join(" ");
        format!(
            "{:?} {} {}: {} {} affects {affected}; {}",
            it.severity,
            it.rule,
            it.object.kind,
            it.cause,
            it.evidence.join(" "),
            it.next_command
        )
    };
    report.findings.iter().map(summary).collect()
}
