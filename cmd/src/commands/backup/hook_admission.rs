//! Submits hooks to the admission of `pods/exec`. A node runs them itself, so webhooks and policies would not see them.

use anyhow::{Context, Result, bail};
use client::object;
use k8s_openapi::{List, api::core::v1::Pod};
use node::volumes::backup::{hooks::Hooks, protocol::HookCommand};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use shared::storage::claim_of;

use super::manifest::SavedVolume;
use crate::util::admin_client::AdminClient;

/// The API server's answer to an exec that has passed admission, but asks for no stream. A denial may have the same
/// status code.
pub const UPGRADE_REQUIRED: &str = "this request requires an upgrade";

/// Returns the hooks of the pods that use a group of volumes. Fails if one is denied.
pub async fn admit(server: &AdminClient, group: &[SavedVolume]) -> Result<Vec<HookCommand>> {
    let Some(volume) = group.iter().find(|volume| !volume.claim.is_empty()) else { return Ok(Vec::new()) };
    let path = format!("/api/v1/namespaces/{}/pods?fieldSelector=spec.nodeName%3D{}", volume.namespace, volume.node());
    let pods: List<Pod> = server.request_json(Method::GET, &path, "list pods").await?;
    let mut admitted = Vec::new();
    for pod in pods.items.iter().filter(|pod| may_run_hooks(pod, group)) {
        // The node reports an invalid annotation, if the pod is running.
        let Ok(hooks) = Hooks::of(pod) else { continue };
        for hook in hooks.commands(pod) {
            let failed = || format!("pod {}/{}: its hook may not run", volume.namespace, object::name(pod));
            submit(server, pod, &hook).await.with_context(failed)?;
            admitted.push(hook);
        }
    }
    Ok(admitted)
}

fn may_run_hooks(pod: &Pod, group: &[SavedVolume]) -> bool {
    let is_started = pod.status.as_ref().is_some_and(|status| status.start_time.is_some());
    let sources = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut claims = sources.filter_map(|source| claim_of(pod, source));
    is_started && !api::pod::is_terminal(pod) && claims.any(|claim| group.iter().any(|volume| volume.claim == claim))
}

/// Requests the exec without an upgrade, so that the command does not run.
async fn submit(server: &AdminClient, pod: &Pod, hook: &HookCommand) -> Result<()> {
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("stdout", "true"), ("stderr", "true"), ("container", hook.container.as_str())])
        .extend_pairs(hook.command.iter().map(|argument| ("command", argument)))
        .finish();
    let path = format!("/api/v1/namespaces/{}/pods/{}/exec?{query}", object::namespace(pod), object::name(pod));
    // The URL has the command, which may hold passwords.
    let response = server.request(Method::POST, &path).send().await.map_err(reqwest::Error::without_url)?;
    let status = response.status();
    let body: Value = response.json().await.unwrap_or_default();
    let message = body["message"].as_str().unwrap_or(status.as_str());
    if status != StatusCode::BAD_REQUEST || !message.starts_with(UPGRADE_REQUIRED) {
        bail!("{message}");
    }
    Ok(())
}
