//! The default seccomp profile denies a system call that other clusters allow.

use crate::explain::{Explanation, Failure, Phrase, Symptom, log::Line};

/// The node's `--seccomp-default`. The profile applies unless it is `false`.
const NODE_ANNOTATION: &str = "minik8s.io/seccomp-default";

pub fn from_log(failure: &Failure<'_>, line: &Line) -> Option<Explanation> {
    let is_denied =
        line.has(Phrase::DeniedBySeccomp) && line.has(Phrase::NotPermitted) && !line.has(Phrase::PrivilegedNamespace);
    let context = &failure.spec.security_context;
    if !(is_denied || line.has(Phrase::NoSandbox)) || context.privileged || context.adds("SYS_ADMIN") {
        return None;
    }
    let node = failure.index.cluster.nodes.get("", &failure.pod.spec.node_name);
    let has_default =
        node.and_then(|node| node.metadata.annotations.get(NODE_ANNOTATION)).is_none_or(|it| it != "false");
    let found = match context.seccomp_profile.as_ref().or(failure.pod.spec.security_context.seccomp_profile.as_ref()) {
        None if has_default => {
            let cause =
                "the node's default seccomp profile denies a system call: set seccompProfile.type to Unconfined";
            Explanation::new(cause).evidence("With --seccomp-default=false, a node applies no profile unasked")
        }
        Some(profile) if profile["type"] == "RuntimeDefault" => {
            Explanation::new("its seccomp profile RuntimeDefault denies a system call that it needs")
        }
        Some(_) | None => return None,
    };
    Some(found.field(failure.field("securityContext")))
}

/// A browser crashes after it has reported this, and a stack trace or a note of the crash follows.
pub fn before_crash(failure: &Failure<'_>) -> Option<Explanation> {
    let has_crashed = matches!(failure.symptom, Symptom::Exit(exit) if exit.exit_code > 128);
    let line = failure.log.sandbox_error.as_ref().filter(|_| has_crashed)?;
    Some(Explanation { line: Some(line.text.clone()), ..from_log(failure, line)? })
}
