//! Formats a plan for the terminal. It names objects, and never shows their content. Pure.

use std::collections::BTreeMap;

use utils::text::escape;

use super::{
    plan::{Action, Plan, Step},
    select::Reason,
};

/// `title` heads the objects to create. `unread` says what could not be read from the source.
pub fn render(plan: &Plan, title: &str, unread: &[String], is_verbose: bool) -> String {
    let with = |action| plan.steps.iter().filter(move |step| step.action == action);
    let names = |action| with(action).map(|step| step.id.to_string()).collect::<Vec<_>>();
    let unchanged = match names(Action::Unchanged) {
        names if is_verbose || names.is_empty() => names,
        names => vec![count(names.len())],
    };
    let unserved =
        |step: &Step| format!("{}: the target does not serve this kind in {}", step.id, step.version_kind().0);
    let sections = [
        (title, names(Action::Create)),
        ("Add the source's settings to", names(Action::Configure)),
        ("Finish the interrupted copy of", names(Action::Resume)),
        ("Map classes", plan.mapped_classes.iter().map(|(class, to)| format!("{class} -> {to}")).collect()),
        ("Already in the target", unchanged),
        ("Different in the target, and not overwritten", names(Action::Conflict)),
        ("Leave out", skipped(plan, is_verbose)),
        ("Cannot copy", with(Action::Unserved).map(unserved).chain(unread.iter().cloned()).collect()),
        ("Warnings", warnings(plan)),
    ];
    let mut text = String::new();
    for (title, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
        text += &format!("\n{title}:\n");
        text.extend(lines.iter().map(|line| format!("  {}\n", escape(line))));
    }
    text
}

pub fn count(objects: usize) -> String {
    utils::text::count(objects, "object")
}

/// Names the workloads and the Jobs that a user may miss, and counts the rest.
fn skipped(plan: &Plan, is_verbose: bool) -> Vec<String> {
    let (mut lines, mut counts) = (Vec::new(), BTreeMap::<Reason, usize>::new());
    for (id, reason) in &plan.skipped {
        let is_workload = matches!(id.kind.as_str(), "Deployment" | "DaemonSet" | "StatefulSet" | "Job" | "HelmChart");
        if is_verbose || (is_workload && *reason != Reason::Generated) {
            lines.push(format!("{id}: {reason}"));
        } else {
            *counts.entry(*reason).or_default() += 1;
        }
    }
    lines.extend(counts.iter().map(|(reason, objects)| format!("{}: {reason}", count(*objects))));
    lines.extend((!counts.is_empty()).then(|| "(--verbose lists them)".to_owned()));
    lines
}

fn warnings(plan: &Plan) -> Vec<String> {
    let mut lines = Vec::new();
    for step in plan.steps.iter().filter(|step| step.action == Action::Create) {
        lines.extend(step.warnings.iter().map(|warning| format!("{}: {warning}", step.id)));
    }
    for class in &plan.missing_classes {
        let alternative = match class.kind.trim_end_matches("Class").to_lowercase().as_str() {
            flag @ ("storage" | "ingress" | "gateway") => format!(", or use --{flag}-class {}=NEW", class.name),
            _ => String::new(),
        };
        lines.push(format!("{class}: is used but not copied; create it in the target{alternative}"));
    }
    lines
}
