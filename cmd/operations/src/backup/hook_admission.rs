//! Submits hooks to the admission of `pods/exec`. A node runs them itself, so webhooks and policies would not see them.

use std::collections::BTreeMap;

use admin_client::AdminClient;
use client::object;
use k8s_openapi::{List, api::core::v1::Pod};
use kinds::status::is_upgrade_required;
use reporting::{Context, Error, Result};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use shared::storage::claim_of;
use volume_protocol::{HookCommand, hooks::Hooks};

use super::manifest::SavedVolume;

#[derive(Default)]
pub struct Decision {
    pub admitted: Vec<HookCommand>,
    /// The reason why none of a pod's hooks may run, by the pod's UID.
    pub denied: BTreeMap<String, Error>,
}

/// Submits the hooks of the pods that use a group of volumes.
pub async fn admit(server: &AdminClient, group: &[SavedVolume]) -> Result<Decision> {
    let mut decision = Decision::default();
    let Some(volume) = group.iter().find(|volume| !volume.claim.is_empty()) else { return Ok(decision) };
    let path = format!("/api/v1/namespaces/{}/pods?fieldSelector=spec.nodeName%3D{}", volume.namespace, volume.node());
    let pods: List<Pod> = server.request_json(Method::GET, &path, "list pods").await?;
    'pods: for pod in pods.items.iter().filter(|pod| may_run_hooks(pod, group)) {
        // The node reports an invalid annotation, if the pod is running.
        let Ok(hooks) = Hooks::of(pod) else { continue };
        let commands = hooks.commands(pod);
        let subject = format!("pod {}/{}", volume.namespace, object::name(pod));
        for hook in &commands {
            let denial =
                submit(server, pod, hook).await.with_context(|| format!("{subject}: cannot submit its hook"))?;
            if let Some(message) = denial {
                decision.denied.insert(
                    object::uid(pod).to_owned(),
                    Error::message(format!("{subject}: its hook may not run: {message}")),
                );
                continue 'pods;
            }
        }
        decision.admitted.extend(commands);
    }
    Ok(decision)
}

fn may_run_hooks(pod: &Pod, group: &[SavedVolume]) -> bool {
    let is_started = pod.status.as_ref().is_some_and(|status| status.start_time.is_some());
    let sources = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut claims = sources.filter_map(|source| claim_of(pod, source));
    is_started && !api::pod::is_terminal(pod) && claims.any(|claim| group.iter().any(|volume| volume.claim == claim))
}

/// Requests the exec without an upgrade, so that the command does not run. Returns the reason for a denial.
async fn submit(server: &AdminClient, pod: &Pod, hook: &HookCommand) -> Result<Option<String>> {
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("stdout", "true"), ("stderr", "true"), ("container", hook.container.as_str())])
        .extend_pairs(hook.command.iter().map(|argument| ("command", argument)))
        .finish();
    let path = format!("/api/v1/namespaces/{}/pods/{}/exec?{query}", object::namespace(pod), object::name(pod));
    let response = server.request(Method::POST, &path).send().await?;
    let status = response.status();
    let body: Value = response.json().await.unwrap_or_default();
    // The server asks for an upgrade only after admission. A denial may have the same status code.
    if status == StatusCode::BAD_REQUEST && is_upgrade_required(&body) {
        return Ok(None);
    }
    Ok(Some(body["message"].as_str().unwrap_or(status.as_str()).to_owned()))
}
