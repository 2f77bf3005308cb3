//! Runs the backup hooks of pods, before and after the final pass.

use std::time::{Duration, Instant};

use client::object;
use k8s_openapi::api::core::v1::Pod;
use runtime::{ContainerId, RunState};
use utils::with_causes;
use volume_protocol::{
    Limits,
    hooks::{DEFAULT_TIMEOUT_SECONDS, Hook, Hooks, MAX_TOTAL_TIME, TIMEOUT},
};

use super::Error;
use crate::backend::ContainerRuntime;

/// Runs the hooks of one capture, within its limits.
pub(super) struct HookRunner<'a> {
    limits: &'a Limits,
    pub elapsed: Duration,
}

impl<'a> HookRunner<'a> {
    pub fn new(limits: &'a Limits) -> HookRunner<'a> {
        HookRunner { limits, elapsed: Duration::ZERO }
    }

    /// Parses a pod's hooks, and fails unless they may run. Omits those of a pod that admission has denied.
    pub fn hooks_of(&self, pod: &Pod) -> Result<Hooks, Error> {
        let hooks = Hooks::of(pod).map_err(|error| Error::pod(pod, error.to_string()))?;
        if self.limits.denied_pod_uids.iter().any(|uid| uid == object::uid(pod)) {
            return Ok(Hooks { pre: None, post: None, ..hooks });
        }
        let commands = hooks.commands(pod);
        if commands.iter().any(|it| !self.limits.admitted_hooks.contains(it)) {
            return Err(Error::pod(pod, "it started or changed its hooks during the backup: try again"));
        }
        if !commands.is_empty() && self.time_left().is_zero() {
            return Err(Error::pod(pod, format!("its hooks are not run, since {}", out_of_time())));
        }
        Ok(hooks)
    }

    /// Returns `false` if there is no hook, or its container is not running. Errors omit the command and its output,
    /// which may hold passwords.
    pub async fn run(
        &mut self,
        hooks: &Hooks,
        hook: Option<&Hook>,
        pod: &Pod,
        runtime: &dyn ContainerRuntime,
    ) -> Result<bool, Error> {
        let Some(Hook { annotation, command }) = hook else { return Ok(false) };
        let running = running_container(runtime, object::uid(pod), &hooks.container).await;
        let Some(container) = running.map_err(|error| Error::pod(pod, with_causes(&error)))? else { return Ok(false) };
        let timeout = self.timeout(hooks);
        let started = Instant::now();
        let result = runtime.exec_sync(&container, command, timeout).await;
        self.elapsed += started.elapsed();
        let problem = match result {
            Ok(output) if output.status.code == 0 => return Ok(true),
            Ok(output) => format!("exited with {}", output.status.code),
            Err(runtime::Error::Timeout { .. }) if timeout < hooks.timeout => {
                format!("was stopped, since {}", out_of_time())
            }
            Err(runtime::Error::Timeout { .. }) => format!("timed out: raise {TIMEOUT}"),
            Err(error) => format!("failed: {}", with_causes(&error)),
        };
        Err(Error::pod(pod, format!("the command in {annotation} {problem}")))
    }

    /// When the time is up, a post hook still gets the default, to release what its pre hook has locked.
    fn timeout(&self, hooks: &Hooks) -> Duration {
        hooks.timeout.min(self.time_left().max(Duration::from_secs(DEFAULT_TIMEOUT_SECONDS)))
    }

    fn time_left(&self) -> Duration {
        Duration::from_secs(self.limits.hook_seconds).saturating_sub(self.elapsed)
    }
}

pub(super) async fn running_container(
    runtime: &dyn ContainerRuntime,
    pod_uid: &str,
    name: &str,
) -> Result<Option<ContainerId>, runtime::Error> {
    let mut states = runtime.status(pod_uid).await?.into_iter();
    Ok(states.find(|it| it.id.name == name && matches!(it.state, RunState::Running { .. })).map(|it| it.id))
}

fn out_of_time() -> String {
    format!("the hooks of a namespace may take only {} s in total", MAX_TOTAL_TIME.as_secs())
}

#[cfg(test)]
mod tests {
    use api::well_known::{HOOK_CONTAINER_ANNOTATION, POST_HOOK_ANNOTATION, PRE_HOOK_ANNOTATION};
    use serde_json::json;

    use super::*;

    fn pod(uid: &str, annotations: serde_json::Value) -> Pod {
        let spec = json!({"containers": [{"name": "c"}, {"name": "d"}]});
        serde_json::from_value(json!({"metadata": {"uid": uid, "annotations": annotations}, "spec": spec}))
            .expect("a pod")
    }

    fn admitting(pod: &Pod, hook_seconds: u64) -> Limits {
        Limits { admitted_hooks: Hooks::of(pod).expect("valid").commands(pod), hook_seconds, ..Limits::default() }
    }

    #[test]
    fn only_admitted_hooks_run() {
        let limits = admitting(&pod("u", json!({PRE_HOOK_ANNOTATION: r#"["a"]"#})), 1);
        for (uid, annotations, expected) in [
            ("u", json!({PRE_HOOK_ANNOTATION: r#"["a"]"#}), true),
            ("other", json!({}), true),
            ("other", json!({PRE_HOOK_ANNOTATION: r#"["a"]"#}), false),
            ("u", json!({PRE_HOOK_ANNOTATION: r#"["b"]"#}), false),
            ("u", json!({PRE_HOOK_ANNOTATION: r#"["a"]"#, POST_HOOK_ANNOTATION: r#"["b"]"#}), false),
            ("u", json!({PRE_HOOK_ANNOTATION: r#"["a"]"#, HOOK_CONTAINER_ANNOTATION: "d"}), false),
        ] {
            let hooks = HookRunner::new(&limits).hooks_of(&pod(uid, annotations.clone()));
            assert_eq!(hooks.is_ok(), expected, "{uid} {annotations}");
        }
    }

    #[test]
    fn denied_pod_has_no_hooks() {
        let limits = Limits { denied_pod_uids: vec!["u".to_owned()], ..Limits::default() };
        let denied = pod("u", json!({PRE_HOOK_ANNOTATION: r#"["a"]"#, POST_HOOK_ANNOTATION: r#"["b"]"#}));
        let hooks = HookRunner::new(&limits).hooks_of(&denied).expect("skipped");
        assert_eq!((hooks.pre, hooks.post), (None, None));
    }

    #[test]
    fn hooks_share_one_time_limit() {
        let slow = pod("u", json!({PRE_HOOK_ANNOTATION: r#"["a"]"#, TIMEOUT: "3600"}));
        let limits = admitting(&slow, 1000);
        let hooks = Hooks::of(&slow).expect("valid");
        for (elapsed, may_start, timeout) in [(0, true, 1000), (900, true, 100), (1000, false, 20)] {
            let runner = HookRunner { limits: &limits, elapsed: Duration::from_secs(elapsed) };
            assert_eq!(runner.hooks_of(&slow).is_ok(), may_start, "{elapsed}");
            assert_eq!(runner.timeout(&hooks).as_secs(), timeout);
            assert!(runner.hooks_of(&pod("frozen", json!({}))).is_ok());
        }
    }
}
