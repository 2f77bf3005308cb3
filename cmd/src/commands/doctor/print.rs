//! Formats a report for a terminal. Pure.

use api::meta::time::rfc3339;
use doctor::{Change, Finding, Report, Scope, Severity};
use utils::text::{count, escape};

/// Names per kind in the list of affected objects. `-o json` has all.
const MAX_NAMES: usize = 3;

pub fn text(report: &Report, scope: &Scope) -> String {
    let mut lines: Vec<String> = report.findings.iter().flat_map(finding).collect();
    lines.extend(report.summary.iter().cloned());
    lines.extend(report.skipped.iter().map(|skipped| format!("Not checked: {} ({})", skipped.check, skipped.reason)));
    let errors = report.findings.iter().filter(|finding| finding.severity == Severity::Error).count();
    let total = match (errors, report.findings.len() - errors) {
        (0, 0) => "No problems".to_owned(),
        (errors, 0) => count(errors, "error"),
        (0, warnings) => count(warnings, "warning"),
        (errors, warnings) => format!("{} and {}", count(errors, "error"), count(warnings, "warning")),
    };
    lines.push(match scope {
        Scope::Cluster => format!("{total} found."),
        Scope::Namespace(name) => format!("{total} found for namespace {name}."),
        Scope::Object(object) => format!("{total} found for {object}."),
    });
    lines.iter().map(|line| escape(line) + "\n").collect()
}

fn finding(finding: &Finding) -> Vec<String> {
    let severity = if finding.severity == Severity::Error { "ERROR" } else { "WARNING" };
    let label = if finding.suspected { "Suspect:" } else { "Cause:" };
    let mut lines =
        vec![format!("{severity} {} [{}]", finding.object, finding.rule), format!("  {label:9} {}", finding.cause)];
    if !finding.field.is_empty() {
        lines.push(format!("  Field:    {}", finding.field));
    }
    for (position, line) in finding.evidence.iter().flat_map(|evidence| evidence.lines()).enumerate() {
        lines.push(format!("  {:9} {line}", if position == 0 { "Evidence:" } else { "" }));
    }
    let affected = affected(finding);
    if !affected.is_empty() {
        lines.push(format!("  Affects:  {affected}"));
    }
    if let Some(Change { time, user, object, summary, undo_command }) = &finding.change {
        lines.push(format!("  Changed:  {object} by {user} at {}: {summary}", rfc3339(*time)));
        lines.extend(undo_command.iter().map(|command| format!("  Undo:     {command}")));
    }
    lines.extend([format!("  Next:     {}", finding.next_command), String::new()]);
    lines
}

fn affected(Finding { object, affected, .. }: &Finding) -> String {
    // A ReplicaSet says nothing that its Deployment does not.
    let has_deployment = affected.iter().chain([object]).any(|it| it.kind == "Deployment");
    let kinds =
        affected.chunk_by(|a, b| a.kind == b.kind).filter(|same| !has_deployment || same[0].kind != "ReplicaSet");
    let parts = kinds.map(|same| {
        let names = same.iter().take(MAX_NAMES).map(|it| match &it.namespace {
            Some(namespace) if it.namespace != object.namespace => format!("{namespace}/{}", it.name),
            _ => it.name.clone(),
        });
        let (kind, names) = (&same[0].kind, names.collect::<Vec<_>>().join(", "));
        match same.len() {
            total @ 2.. if kind == "Pod" => count(total, "pod"),
            ..=MAX_NAMES => format!("{kind} {names}"),
            total => format!("{kind} {names} and {} more", total - MAX_NAMES),
        }
    });
    parts.collect::<Vec<_>>().join("; ")
}
