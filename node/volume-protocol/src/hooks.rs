//! The backup annotations of a pod: commands that run before and after the final pass, in place of a freeze. Pure.

use std::time::Duration;

use api::well_known::{HOOK_CONTAINER_ANNOTATION, POST_HOOK_ANNOTATION, PRE_HOOK_ANNOTATION};
use client::object;
use host::util::pod_object::containers;
use k8s_openapi::api::core::v1::Pod;

use super::HookCommand;

pub const TIMEOUT: &str = "backup.minik8s.io/timeout-seconds";
/// Shorter than the timeout of calls to a shim, which waits while it starts a process in a frozen pod.
pub const DEFAULT_TIMEOUT_SECONDS: u64 = 20;
const MAX_TIMEOUT_SECONDS: u64 = 3600;
/// For all hooks of a namespace in one backup, which waits for them.
pub const MAX_TOTAL_TIME: Duration = Duration::from_secs(MAX_TIMEOUT_SECONDS);

#[derive(Debug, PartialEq, Eq)]
pub struct Hooks {
    pub pre: Option<Hook>,
    pub post: Option<Hook>,
    pub container: String,
    /// For each hook, or for the freeze.
    pub timeout: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Hook {
    pub annotation: &'static str,
    pub command: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("annotation {key}: expected {expected}")]
pub struct InvalidAnnotation {
    key: &'static str,
    expected: String,
}

impl Hooks {
    pub fn of(pod: &Pod) -> Result<Hooks, InvalidAnnotation> {
        let invalid = |key: &'static str, expected: &str| InvalidAnnotation { key, expected: expected.to_owned() };
        let hook = |annotation: &'static str| {
            let Some(text) = object::annotation(pod, annotation) else { return Ok(None) };
            match serde_json::from_str::<Vec<String>>(text) {
                Ok(command) if !command.is_empty() => Ok(Some(Hook { annotation, command })),
                _ => Err(invalid(annotation, r#"a JSON array, such as ["sh", "-c", "sync"]"#)),
            }
        };
        let container = match object::annotation(pod, HOOK_CONTAINER_ANNOTATION) {
            Some(name) => pod.spec.iter().flat_map(containers).find(|container| container.name == name),
            None => pod.spec.as_ref().and_then(|spec| spec.containers.first()),
        };
        let container =
            container.ok_or_else(|| invalid(HOOK_CONTAINER_ANNOTATION, "the name of a container"))?.name.clone();
        let seconds = object::annotation(pod, TIMEOUT).map_or(Ok(DEFAULT_TIMEOUT_SECONDS), str::parse).ok();
        let seconds = seconds.filter(|seconds| (1..=MAX_TIMEOUT_SECONDS).contains(seconds));
        let seconds = seconds.ok_or_else(|| invalid(TIMEOUT, &format!("a number from 1 to {MAX_TIMEOUT_SECONDS}")))?;
        Ok(Hooks {
            pre: hook(PRE_HOOK_ANNOTATION)?,
            post: hook(POST_HOOK_ANNOTATION)?,
            container,
            timeout: Duration::from_secs(seconds),
        })
    }

    /// Returns what the hooks would run in their pod.
    pub fn commands(&self, pod: &Pod) -> Vec<HookCommand> {
        self.pre.iter().chain(&self.post).map(|hook| self.command(hook, pod)).collect()
    }

    pub fn post_command(&self, pod: &Pod) -> Option<HookCommand> {
        self.post.as_ref().map(|hook| self.command(hook, pod))
    }

    fn command(&self, hook: &Hook, pod: &Pod) -> HookCommand {
        let pod_uid = object::uid(pod).to_owned();
        HookCommand { pod_uid, container: self.container.clone(), command: hook.command.clone() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_annotations_are_named() {
        for (key, valid, invalid) in [
            (PRE_HOOK_ANNOTATION, r#"["a"]"#, "a b"),
            (POST_HOOK_ANNOTATION, r#"["a"]"#, "[]"),
            (HOOK_CONTAINER_ANNOTATION, "c", "d"),
            (TIMEOUT, "1", "0"),
        ] {
            let parse = |value: &str| {
                let pod = json!({"metadata": {"annotations": {key: value}}, "spec": {"containers": [{"name": "c"}]}});
                Hooks::of(&serde_json::from_value(pod).expect("a pod"))
            };
            assert_eq!(parse(valid).expect("valid").container, "c");
            assert!(parse(invalid).expect_err("invalid").to_string().contains(key));
        }
    }
}
