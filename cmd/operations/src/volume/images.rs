//! Pulls the images of a group's pods on the target, so that this is no part of their downtime.
//!
//! A node can read a pull secret only for one of its pods. So a pod pulls them, whose containers cannot start.

use std::{collections::BTreeMap, time::Duration};

use admin_client::AdminClient;
use api::{
    json::{items, str_field},
    meta, pod,
};
use image::qualified_name;
use reporting::{Reporter, Result, VolumeStep, bail, one_line};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{requests, state::Group};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PULL_TIMEOUT: Duration = Duration::from_secs(900);
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);
const PULL_FAILURES: [&str; 4] = ["ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"];
const NOBODY_UID: u32 = 65534;

/// Fails if the target cannot get an image. Only warns if the namespace does not admit the pod.
pub async fn pull(admin: &AdminClient, group: &Group, target: &Value, id: &str, reporter: &Reporter) -> Result<()> {
    let Some(pod) = pull_pod(group, target, id) else { return Ok(()) };
    let node = meta::name(target);
    reporter.volume(group, VolumeStep::PullingImages { node: node.to_owned() });
    match admin.post::<Value>(&pods_path(group), pod, "create a pod that pulls the images").await {
        Ok(_) => {}
        Err(error) if error.status() == Some(StatusCode::CONFLICT) => {}
        Err(error) if error.is_transient() => return Err(error),
        Err(error) => reporter.warning(format!("{}; the pods will wait for their images", one_line(&error))),
    }
    let path = format!("{}/{}", pods_path(group), pod_name(id));
    let Ok(result) = timeout(PULL_TIMEOUT, wait_for_images(admin, &path, node)).await else {
        bail!("node {node} has not pulled the images within {} s", PULL_TIMEOUT.as_secs());
    };
    result?;
    delete_pod(admin, group, id).await
}

pub async fn delete_pod(admin: &AdminClient, group: &Group, id: &str) -> Result<()> {
    // A volume that has never had a claim has had no pods.
    if group.namespace.is_empty() {
        return Ok(());
    }
    let request = admin.request(Method::DELETE, &format!("{}/{}", pods_path(group), pod_name(id)));
    match request.timeout(DELETE_TIMEOUT).fetch("delete the pod that pulled the images").await {
        Err(error) if error.status() != Some(StatusCode::NOT_FOUND) => Err(error),
        _ => Ok(()),
    }
}

async fn wait_for_images(admin: &AdminClient, path: &str, node: &str) -> Result<()> {
    while let Some(pod) = requests::get(admin, path).await? {
        let statuses = items(&pod["status"], "containerStatuses");
        let mut is_pulling = statuses.is_empty();
        for status in statuses {
            let waiting = &status["state"]["waiting"];
            let reason = str_field(waiting, "reason");
            if PULL_FAILURES.contains(&reason) {
                bail!(
                    "node {node} cannot pull image {}: {}; see `minik8s image import --help`",
                    str_field(status, "image"),
                    str_field(waiting, "message")
                );
            }
            is_pulling |= ["ContainerCreating", "PodInitializing"].contains(&reason);
        }
        if !is_pulling || pod::is_terminal_phase(pod::phase(&pod)) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Meets the `restricted` Pod Security Standard. `None` if the target has all images.
pub(super) fn pull_pod(group: &Group, target: &Value, id: &str) -> Option<Value> {
    let from_pods = |field: &'static str| group.pods.iter().flat_map(move |pod| items(&pod["spec"], field));
    let present = Vec::from_iter(items(&target["status"], "images").iter().flat_map(|image| items(image, "names")));
    let mut policies: BTreeMap<&str, &Value> = group
        .pods
        .iter()
        .flat_map(containers_with_image)
        .map(|container| (str_field(container, "image"), &container["imagePullPolicy"]))
        .collect();
    policies.retain(|image, _| !present.contains(&&Value::from(qualified_name(image))));
    if policies.is_empty() {
        return None;
    }
    let containers = policies.iter().enumerate().map(|(index, (image, policy))| {
        json!({
            "name": format!("image-{index}"),
            "image": image,
            "imagePullPolicy": policy,
            // No image can have this file.
            "command": ["/dev/null/pull-only"],
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        })
    });
    let secrets = BTreeMap::from_iter(from_pods("imagePullSecrets").map(|secret| (str_field(secret, "name"), secret)));
    let spec = json!({
        "nodeName": meta::name(target),
        "containers": Vec::from_iter(containers),
        "imagePullSecrets": Vec::from_iter(secrets.into_values()),
        "tolerations": group.pods.first()?["spec"]["tolerations"],
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 0,
        "automountServiceAccountToken": false,
        "securityContext": {"runAsNonRoot": true, "runAsUser": NOBODY_UID,
            "seccompProfile": {"type": "RuntimeDefault"}},
    });
    // The trash does not keep a pod that a node controls.
    let (name, uid) = (meta::name(target), meta::uid(target));
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid, "controller": true});
    let metadata = json!({"name": pod_name(id), "ownerReferences": [owner]});
    Some(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))
}

/// An image that the source could not pull either must not block the move.
fn containers_with_image(pod: &Value) -> impl Iterator<Item = &Value> {
    let containers = items(&pod["spec"], "initContainers").iter().chain(items(&pod["spec"], "containers"));
    containers.filter(move |container| {
        let status = &pod["status"];
        let mut statuses = items(status, "initContainerStatuses").iter().chain(items(status, "containerStatuses"));
        statuses.any(|it| it["name"] == container["name"] && !str_field(it, "imageID").is_empty())
    })
}

fn pods_path(group: &Group) -> String {
    format!("/api/v1/namespaces/{}/pods", group.namespace)
}

fn pod_name(id: &str) -> String {
    format!("volume-move-{id}")
}
