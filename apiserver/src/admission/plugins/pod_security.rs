//! The PodSecurity admission plugin.

use api::{
    catalog::core,
    kind::{Scope, UpdateScope},
    meta::{
        self,
        group_resource::{NAMESPACES, PODS},
        status::Status,
    },
    policy::pod_security::{Mode, Standard, Violation, check_labels},
    validation::field::{Errors, is_true},
};
use serde_json::Value;

use crate::{
    admission::{Admission, lookup, plugins::dra_admin_access},
    app::App,
    audit,
    registry::change::{Change, WriteOp},
    storage::{self, keys},
};

/// Where workload kinds keep their pod template.
const TEMPLATES: [&str; 3] = ["/spec/template", "/spec/jobTemplate/spec/template", "/template"];

/// Limits the existing pods checked when a namespace's level is tightened.
const MAX_PODS_CHECKED: usize = 3000;

/// Rejects a violating pod. A workload with a violating template only gets a warning.
pub fn run(app: &App, change: &mut Change<'_>) -> Result<(), Status> {
    let is_whole =
        change.write.target.subresource_spec.is_none() || change.write.update_scope() == UpdateScope::Ephemeral;
    if !is_whole || matches!(change.write.op, WriteOp::Delete(_)) {
        return Ok(());
    }
    if change.kind.is(NAMESPACES) {
        return check_namespace(&app.admission, change);
    }
    if change.kind.scope != Scope::Namespaced || change.kind.group == dra_admin_access::GROUP {
        return Ok(());
    }
    let is_pod = change.kind.is(PODS);
    let template =
        || TEMPLATES.iter().find_map(|at| change.new.pointer(at)).filter(|it| it["spec"].get("containers").is_some());
    let Some(pod) = (if is_pod { Some(&change.new) } else { template() }) else { return Ok(()) };
    // Updates that change nothing relevant are not checked again.
    if is_pod && !change.is_new() && is_unchanged(&pod["spec"], &change.old["spec"]) {
        return Ok(());
    }
    let settings = app.admission.plugin_config.current();
    let exemptions = &settings.pods;
    let is_exempt = exemptions.exempts_namespace(&change.write.target.namespace)
        || exemptions.exempts_user(&change.write.identity.user);
    if is_exempt || exemptions.exempts_runtime_class(pod) {
        return Ok(());
    }
    let namespace = lookup::namespace(&app.storage, change)?;
    let found = |mode, word: &str| {
        let standard = Standard::of(&namespace, mode, &settings.pods.defaults);
        let found: Vec<String> = standard.violations(pod).iter().map(Violation::to_string).collect();
        (!found.is_empty()).then(|| format!("{word} PodSecurity \"{standard}\": {}", found.join(", ")))
    };
    let key = |name: &str| format!("pod-security.kubernetes.io/{name}");
    let enforced = || Standard::of(&namespace, Mode::Enforce, &settings.pods.defaults).to_string();
    audit::annotate(|| is_pod.then(|| (key("enforce-policy"), enforced())));
    audit::annotate(|| Some((key("audit-violations"), found(Mode::Audit, "would violate")?)));
    if let Some(message) = found(Mode::Enforce, "violates").filter(|_| is_pod) {
        return Err(Status::forbidden(change.kind, meta::name(&change.new), &message));
    }
    let warning = found(Mode::Warn, "would violate");
    change.warnings.extend(warning);
    Ok(())
}

fn is_unchanged(new: &Value, old: &Value) -> bool {
    ["containers", "initContainers", "ephemeralContainers"].iter().all(|key| new.get(*key) == old.get(*key))
        && is_true(new, "hostNetwork") == is_true(old, "hostNetwork")
}

/// Validates a namespace's labels, and warns about existing pods that violate a stricter level.
fn check_namespace(admission: &Admission, change: &mut Change<'_>) -> Result<(), Status> {
    let (name, mut errors) = (meta::name(&change.new).to_owned(), Errors::new());
    check_labels(&mut errors, &change.new, &change.old);
    if !errors.0.is_empty() {
        return Err(Status::invalid(change.kind, &name, errors.0));
    }
    let settings = admission.plugin_config.current();
    let [before, standard] =
        [&change.old, &change.new].map(|namespace| Standard::of(namespace, Mode::Enforce, &settings.pods.defaults));
    if change.is_new() || !standard.may_reject_after(&before) || settings.pods.exempts_namespace(&name) {
        return Ok(());
    }
    let range = keys::collection(core("pods"), &name);
    // Per set of violations: the first pod and the number of others.
    let mut found: Vec<(Vec<&str>, String, usize)> = Vec::new();
    for kv in change.state.range(&range.start, &range.end).take(MAX_PODS_CHECKED) {
        let kv = kv?;
        let pod = storage::codec::decode(&kv.value, kv.mod_revision).map_err(Status::internal)?;
        if settings.pods.exempts_runtime_class(&pod) {
            continue;
        }
        let violations: Vec<&str> = standard.violations(&pod).iter().map(|violation| violation.name).collect();
        match found.iter_mut().find(|(known, ..)| *known == violations) {
            _ if violations.is_empty() => {}
            Some((.., count)) => *count += 1,
            None => found.push((violations, meta::name(&pod).to_owned(), 0)),
        }
    }
    if !found.is_empty() {
        let warning =
            format!("existing pods in namespace {name:?} violate the new PodSecurity enforce level \"{standard}\"");
        change.warnings.push(warning);
    }
    for (violations, first, others) in found {
        let others = match others {
            0 => String::new(),
            1 => " (and 1 other pod)".to_owned(),
            count => format!(" (and {count} other pods)"),
        };
        change.warnings.push(format!("{first}{others}: {}", violations.join(", ")));
    }
    Ok(())
}
