//! The PodSecurity admission plugin.

use api::{
    json::is_true,
    meta::{
        self,
        group_resource::{NAMESPACES, PODS},
    },
    validation::field::Errors,
};
use kinds::{
    catalog::core,
    kind::{Scope, UpdateScope},
    policy::pod_security::{Mode, Standard, Violation, check_labels},
    status::Status,
};
use serde_json::Value;

use crate::{
    admission::{Admission, context::AdmissionContext, lookup, plugins::dra_admin_access},
    audit,
    registry::change::{Change, WriteOp},
    storage::{self, keys},
};

/// Where workload kinds keep their pod template.
const TEMPLATE_POINTERS: [&str; 3] = ["/spec/template", "/spec/jobTemplate/spec/template", "/template"];

/// Limits the existing pods checked when a namespace's level is tightened.
const MAX_PODS_CHECKED: usize = 3000;

/// Rejects a violating pod. A workload with a violating template only gets a warning.
pub fn run(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let is_main_or_ephemeral =
        change.write.target.subresource_spec.is_none() || change.write.update_scope() == UpdateScope::Ephemeral;
    if !is_main_or_ephemeral || matches!(change.write.op, WriteOp::Delete(_)) {
        return Ok(());
    }
    if change.kind.is(NAMESPACES) {
        return check_namespace(context.admission, change);
    }
    // Cluster-scoped and DRA kinds have no pod template.
    if change.kind.scope != Scope::Namespaced || change.kind.group == dra_admin_access::GROUP {
        return Ok(());
    }
    let is_pod = change.kind.is(PODS);
    let template = || {
        TEMPLATE_POINTERS
            .iter()
            .find_map(|pointer| change.new.pointer(pointer))
            .filter(|it| it["spec"].get("containers").is_some())
    };
    let Some(pod) = (if is_pod { Some(&change.new) } else { template() }) else { return Ok(()) };
    // Updates that change nothing relevant are not checked again.
    if is_pod && !change.is_new() && is_unchanged(&pod["spec"], &change.old["spec"]) {
        return Ok(());
    }
    let settings = context.admission.plugin_config.current();
    let exemptions = &settings.pod_security;
    let is_exempt = exemptions.exempts_namespace(&change.write.target.namespace)
        || exemptions.exempts_user(&change.write.identity.user);
    if is_exempt || exemptions.exempts_runtime_class(pod) {
        return Ok(());
    }
    let namespace = lookup::namespace(context.storage, change)?;
    let violation_message = |mode, verb: &str| {
        let standard = Standard::for_namespace(&namespace, mode, &settings.pod_security.defaults);
        let violations: Vec<String> = standard.violations(pod).iter().map(Violation::to_string).collect();
        (!violations.is_empty()).then(|| format!("{verb} PodSecurity \"{standard}\": {}", violations.join(", ")))
    };
    let key = |name: &str| format!("pod-security.kubernetes.io/{name}");
    let enforced = || Standard::for_namespace(&namespace, Mode::Enforce, &settings.pod_security.defaults).to_string();
    audit::annotate(|| is_pod.then(|| (key("enforce-policy"), enforced())));
    audit::annotate(|| Some((key("audit-violations"), violation_message(Mode::Audit, "would violate")?)));
    if let Some(message) = violation_message(Mode::Enforce, "violates").filter(|_| is_pod) {
        return Err(Status::forbidden(change.kind, meta::name(&change.new), &message));
    }
    let warning = violation_message(Mode::Warn, "would violate");
    change.warnings.extend(warning);
    Ok(())
}

/// Whether two pod specs have the same containers and `hostNetwork`. Other fields are not compared.
fn is_unchanged(new: &Value, old: &Value) -> bool {
    ["containers", "initContainers", "ephemeralContainers"].iter().all(|key| new.get(*key) == old.get(*key))
        && is_true(new, "hostNetwork") == is_true(old, "hostNetwork")
}

/// Validates a namespace's labels, and warns about existing pods that violate a stricter level.
fn check_namespace(admission: &Admission, change: &mut Change<'_>) -> Result<(), Status> {
    let (name, mut errors) = (meta::name(&change.new).to_owned(), Errors::new());
    check_labels(&mut errors, &change.new, &change.old);
    if !errors.causes.is_empty() {
        return Err(Status::invalid(change.kind, &name, errors.causes));
    }
    let settings = admission.plugin_config.current();
    let [old_standard, standard] = [&change.old, &change.new]
        .map(|namespace| Standard::for_namespace(namespace, Mode::Enforce, &settings.pod_security.defaults));
    if change.is_new() || !standard.may_reject_after(&old_standard) || settings.pod_security.exempts_namespace(&name) {
        return Ok(());
    }
    let range = keys::collection(core("pods"), &name);
    // Per set of violations: the first pod and the number of others.
    let mut groups: Vec<(Vec<&str>, String, usize)> = Vec::new();
    for kv in change.state.range(&range.start, &range.end).take(MAX_PODS_CHECKED) {
        let kv = kv?;
        let pod = storage::codec::decode(&kv.value, kv.mod_revision).map_err(Status::internal)?;
        if settings.pod_security.exempts_runtime_class(&pod) {
            continue;
        }
        let violations: Vec<&str> = standard.violations(&pod).iter().map(|violation| violation.name).collect();
        match groups.iter_mut().find(|(group_violations, ..)| *group_violations == violations) {
            _ if violations.is_empty() => {}
            Some((.., count)) => *count += 1,
            None => groups.push((violations, meta::name(&pod).to_owned(), 0)),
        }
    }
    if !groups.is_empty() {
        let warning =
            format!("existing pods in namespace {name:?} violate the new PodSecurity enforce level \"{standard}\"");
        change.warnings.push(warning);
    }
    for (violations, first_pod, others) in groups {
        let others = match others {
            0 => String::new(),
            1 => " (and 1 other pod)".to_owned(),
            count => format!(" (and {count} other pods)"),
        };
        change.warnings.push(format!("{first_pod}{others}: {}", violations.join(", ")));
    }
    Ok(())
}
