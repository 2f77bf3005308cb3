//! Checks a new pod against the node's labels and taints, since pods created with a `nodeName` bypass the scheduler.
//!
//! Rejection is permanent, so it is confirmed against a live read: a cached Node may lack a new label or one from this
//! agent's flags. If that read fails, the pod is admitted.

use std::{sync::Arc, time::Duration};

use client::{Cache, Client};
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::{sync::watch, time::timeout};

use super::admission::{self, PodRejection};
use crate::registration::node_status::RegistrationState;

/// How long a pod waits for node registration and the live read.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's cached object and registration state.
#[derive(Clone)]
pub struct OwnNode {
    pub nodes: Arc<Cache<Node>>,
    pub registration: watch::Receiver<RegistrationState>,
}

impl OwnNode {
    /// Whether the cached Node keeps the pod out.
    pub fn may_reject(&self, pod: &Pod) -> bool {
        let node = pod.spec.as_ref().and_then(|spec| self.nodes.get("", spec.node_name.as_deref()?));
        node.is_some_and(|node| admission::node_rejection(pod, &node).is_some())
    }

    /// Returns the rejection, if any. Only a cached mismatch costs a request.
    pub async fn rejection(mut self, client: &Client, pod: &Pod) -> Option<PodRejection> {
        let name = pod.spec.as_ref()?.node_name.as_deref()?;
        admission::node_rejection(pod, &self.nodes.get("", name).unwrap_or_default())?;
        let fetch = async {
            self.registration.wait_for(|state| *state != RegistrationState::Unregistered).await.map(drop).ok()?;
            client.get::<Node>("", name).await.ok()
        };
        admission::node_rejection(pod, &timeout(LOOKUP_TIMEOUT, fetch).await.ok()??)
    }
}
