//! The backup annotations of a pod: commands that run before and after the final pass, in place of a freeze.

use std::time::Duration;

use client::object;
use k8s_openapi::api::core::v1::Pod;
use utils::with_causes;

use super::Error;
use crate::{backend::ContainerRuntime, runtime::RunState, util::pod_object::containers};

const PRE_HOOK: &str = "backup.minik8s.io/pre-hook";
const POST_HOOK: &str = "backup.minik8s.io/post-hook";
const CONTAINER: &str = "backup.minik8s.io/hook-container";
pub const TIMEOUT: &str = "backup.minik8s.io/timeout-seconds";
/// Shorter than the timeout of calls to a shim, which waits while it starts a process in a frozen pod.
const DEFAULT_TIMEOUT_SECONDS: u64 = 20;
const MAX_TIMEOUT_SECONDS: u64 = 3600;

#[derive(Debug, PartialEq, Eq)]
pub struct Hooks {
    pub pre: Option<Hook>,
    pub post: Option<Hook>,
    container: String,
    /// For each hook, or for the freeze.
    pub timeout: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Hook {
    annotation: &'static str,
    command: Vec<String>,
}

impl Hooks {
    pub fn of(pod: &Pod) -> Result<Hooks, Error> {
        let invalid = |key: &str, expected: &str| Error::pod(pod, format!("annotation {key}: expected {expected}"));
        let hook = |annotation: &'static str| {
            let Some(text) = object::annotation(pod, annotation) else { return Ok(None) };
            match serde_json::from_str::<Vec<String>>(text) {
                Ok(command) if !command.is_empty() => Ok(Some(Hook { annotation, command })),
                _ => Err(invalid(annotation, r#"a JSON array, such as ["sh", "-c", "sync"]"#)),
            }
        };
        let container = match object::annotation(pod, CONTAINER) {
            Some(name) => pod.spec.iter().flat_map(containers).find(|container| container.name == name),
            None => pod.spec.as_ref().and_then(|spec| spec.containers.first()),
        };
        let container = container.ok_or_else(|| invalid(CONTAINER, "the name of a container"))?.name.clone();
        let seconds = object::annotation(pod, TIMEOUT).map_or(Ok(DEFAULT_TIMEOUT_SECONDS), str::parse).ok();
        let seconds = seconds.filter(|seconds| (1..=MAX_TIMEOUT_SECONDS).contains(seconds));
        let seconds = seconds.ok_or_else(|| invalid(TIMEOUT, &format!("a number from 1 to {MAX_TIMEOUT_SECONDS}")))?;
        Ok(Hooks { pre: hook(PRE_HOOK)?, post: hook(POST_HOOK)?, container, timeout: Duration::from_secs(seconds) })
    }

    /// Returns `false` if there is no hook, or its container is not running. Errors omit the command and its output,
    /// which may hold passwords.
    pub async fn run(&self, hook: Option<&Hook>, pod: &Pod, runtime: &dyn ContainerRuntime) -> Result<bool, Error> {
        let Some(Hook { annotation, command }) = hook else { return Ok(false) };
        let states = runtime.status(object::uid(pod)).await.map_err(|error| Error::pod(pod, with_causes(&error)))?;
        let running =
            states.iter().find(|it| it.id.name == self.container && matches!(it.state, RunState::Running { .. }));
        let Some(container) = running else { return Ok(false) };
        let problem = match runtime.exec_sync(&container.id, command, self.timeout).await {
            Ok(output) if output.status.code == 0 => return Ok(true),
            Ok(output) => format!("exited with {}", output.status.code),
            Err(crate::runtime::Error::Timeout { .. }) => format!("timed out: raise {TIMEOUT}"),
            Err(error) => format!("failed: {}", with_causes(&error)),
        };
        Err(Error::pod(pod, format!("the command in {annotation} {problem}")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_annotations_are_named() {
        for (key, valid, invalid) in
            [(PRE_HOOK, r#"["a"]"#, "a b"), (POST_HOOK, r#"["a"]"#, "[]"), (CONTAINER, "c", "d"), (TIMEOUT, "1", "0")]
        {
            let parse = |value: &str| {
                let pod = json!({"metadata": {"annotations": {key: value}}, "spec": {"containers": [{"name": "c"}]}});
                Hooks::of(&serde_json::from_value(pod).expect("a pod"))
            };
            assert_eq!(parse(valid).expect("valid").container, "c");
            assert!(parse(invalid).expect_err("invalid").to_string().contains(key));
        }
    }
}
