//! The CIS Kubernetes Benchmark for the local server, node and cluster, and the report of `minik8s check`.
//!
//! - [`collect`] gathers the [`facts`], using [`tls_probe`] for TLS versions and ciphers
//! - [`control_plane`], [`nodes`], [`policies`]: the benchmark's checks, each a table row with a pure function

pub mod collect;
mod control_plane;
pub mod facts;
mod nodes;
mod policies;
mod tls_probe;

use admin_client::AdminClient;
use node::preflight::{Necessity, Requirement};
use reporting::Result;
use serde_json::{Value, json};
use utils::text::escape;

use self::facts::{Check, Evaluator, Facts, Verdict, warn};

/// The benchmark version that the check IDs refer to.
const BENCHMARK: &str = "CIS Kubernetes Benchmark v1.12";

/// Returns the JSON report of the checks that need only the API server. Reads nothing on this machine.
pub async fn cluster_report(admin: &AdminClient) -> Result<Value> {
    let cluster = Some(Ok(collect::cluster(admin).await?));
    Ok(as_json(&[], &evaluate(&Facts { cluster, server: None, node: None })))
}

/// Evaluates the checks that apply to this machine, in benchmark order.
pub fn evaluate(all_facts: &Facts) -> Vec<(&'static Check, Verdict)> {
    let all_checks = [control_plane::ALL, nodes::ALL, policies::ALL];
    all_checks.into_iter().flatten().filter_map(|check| Some((check, verdict(check, all_facts)?))).collect()
}

/// Evaluates one check. Returns `None` if its component is not present.
pub fn verdict(check: &Check, all_facts: &Facts) -> Option<Verdict> {
    // Section 4 of the benchmark covers worker nodes.
    let is_node_check = check.ids[0].starts_with("4.");
    let is_present = if is_node_check { all_facts.node.is_some() } else { all_facts.cluster.is_some() };
    match check.evaluator {
        Evaluator::ByDesign(reason) => is_present.then(|| facts::pass(reason)),
        Evaluator::NotApplicable(reason) => is_present.then(|| facts::skip(reason)),
        Evaluator::Server(evaluator) => all_facts.server.as_ref().map(evaluator),
        Evaluator::Node(evaluator) => all_facts.node.as_ref().map(evaluator),
        Evaluator::Cluster(evaluator) => Some(match all_facts.cluster.as_ref()? {
            Ok(cluster) => evaluator(cluster),
            Err(reason) => warn(reason, "start the server and run the check again"),
        }),
    }
}

/// Returns a verdict's label, reason and remediation.
fn verdict_parts(verdict: &Verdict) -> (&'static str, &str, &str) {
    match verdict {
        Verdict::Pass { reason } => ("PASS", reason, ""),
        Verdict::Warn { reason, remediation } => ("WARN", reason, remediation),
        Verdict::Fail { reason, remediation } => ("FAIL", reason, remediation),
        Verdict::Skip { reason } => ("N/A", reason, ""),
    }
}

/// Formats the text report: one line per node requirement and per check, plus one per remediation.
pub fn format_text(requirements: &[Requirement], results: &[(&Check, Verdict)]) -> String {
    let mut out = format_requirements(requirements);
    if results.is_empty() {
        return out;
    }
    out += &format!("\n{BENCHMARK}\n");
    for (check, verdict) in results {
        let (result, reason, remediation) = verdict_parts(verdict);
        // Both may name users' objects.
        let [reason, remediation] = [reason, remediation].map(escape);
        out += &format!("{result:<4}  {}  {}: {reason}\n", check.ids.join(", "), check.title);
        if !remediation.is_empty() {
            out += &format!("      {remediation}\n");
        }
    }
    let counts = totals(results).map(|(result, count)| format!("{count} {result}"));
    out + &format!("{}\n", counts.join(", "))
}

pub fn format_requirements(requirements: &[Requirement]) -> String {
    let mut out = String::new();
    for Requirement { name: title, necessity, state } in requirements {
        out += &match (state.as_ref().map_err(|reason| escape(reason)), necessity) {
            (Ok(()), _) => format!("ok        {title}\n"),
            (Err(reason), Necessity::Required) => format!("missing   {title}: {reason}\n"),
            (Err(reason), Necessity::Optional) => format!("optional  {title}: {reason}\n"),
        };
    }
    out
}

fn totals(results: &[(&Check, Verdict)]) -> [(&'static str, usize); 4] {
    ["PASS", "WARN", "FAIL", "N/A"].map(|result| {
        let matching = results.iter().filter(|(_, verdict)| verdict_parts(verdict).0 == result);
        (result, matching.map(|(check, _)| check.ids.len()).sum())
    })
}

pub fn as_json(requirements: &[Requirement], results: &[(&Check, Verdict)]) -> Value {
    let requirements = requirements.iter().map(|Requirement { name: title, necessity, state }| {
        let (required, met, reason) = (*necessity == Necessity::Required, state.is_ok(), state.as_ref().err());
        json!({"title": title, "required": required, "met": met, "reason": reason})
    });
    let checks = results.iter().flat_map(|(check, verdict)| {
        let (result, reason, remediation) = verdict_parts(verdict);
        check.ids.iter().map(move |id| {
            json!({"id": id, "title": check.title, "result": result, "reason": reason, "remediation": remediation})
        })
    });
    let totals = totals(results).into_iter().map(|(result, count)| (result.to_owned(), Value::from(count)));
    json!({
        "machine": requirements.collect::<Vec<_>>(),
        "benchmark": BENCHMARK,
        "checks": checks.collect::<Vec<_>>(),
        "totals": totals.collect::<serde_json::Map<_, _>>(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{
        facts::{Cluster, Node, Server},
        *,
    };

    #[test]
    fn every_benchmark_item_has_exactly_one_check() {
        let all_checks = [control_plane::ALL, nodes::ALL, policies::ALL].into_iter().flatten();
        let ids: Vec<&str> = all_checks.flat_map(|check| check.ids).copied().collect();
        let unique_ids: BTreeSet<&str> = ids.iter().copied().collect();
        assert_eq!(unique_ids.len(), ids.len());
        let sections =
            [("1.1", 21), ("1.2", 30), ("1.3", 7), ("1.4", 2), ("2", 7), ("3.1", 3), ("3.2", 2), ("4.1", 10)];
        let more_sections =
            [("4.2", 14), ("4.3", 1), ("5.1", 13), ("5.2", 12), ("5.3", 2), ("5.4", 2), ("5.5", 1), ("5.6", 4)];
        for (section, count) in sections.into_iter().chain(more_sections) {
            let missing: Vec<String> = (1..=count)
                .map(|item| format!("{section}.{item}"))
                .filter(|id| !unique_ids.contains(id.as_str()))
                .collect();
            assert!(missing.is_empty(), "{missing:?}");
        }
        assert_eq!(unique_ids.len(), sections.iter().chain(&more_sections).map(|(_, count)| count).sum::<usize>());
    }

    #[test]
    fn only_present_components_are_checked() {
        let sections = |all_facts: Facts| {
            let results = evaluate(&all_facts);
            results.iter().map(|(check, _)| &check.ids[0][..1]).collect::<BTreeSet<_>>().into_iter().collect::<String>()
        };
        let server = || Some(Server::default());
        let node = || Some(Node::default());
        assert_eq!(sections(Facts::default()), "");
        assert_eq!(sections(Facts { node: node(), ..Facts::default() }), "4");
        let cluster = Some(Ok(Cluster::default()));
        assert_eq!(sections(Facts { server: server(), cluster, node: None }), "1235");
        let server_down = Facts { server: server(), cluster: Some(Err("it is down".to_owned())), node: node() };
        let results = evaluate(&server_down);
        let report = format_text(&[], &results);
        assert!(
            report.contains("WARN  1.2.1  anonymous requests are denied: it is down\n      start the server"),
            "{report}"
        );
        let json = as_json(&[], &results);
        let counted: u64 = json["totals"].as_object().expect("a map").values().filter_map(Value::as_u64).sum();
        assert_eq!(json["checks"].as_array().map(Vec::len), usize::try_from(counted).ok());
    }
}
