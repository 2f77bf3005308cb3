//! Replaces all pods' ServiceAccount tokens when the servers announce another signing key, and confirms that in an
//! annotation of the Node.

use std::{sync::Arc, time::Duration};

use api::well_known::SIGNING_KEY_ANNOTATION;
use client::{Cache, Client, Patch, object};
use futures_util::{StreamExt, stream::FuturesUnordered};
use k8s_openapi::api::core::v1::{Namespace, Node};
use serde_json::json;
use tokio::time::timeout;
use utils::Backoff;

use super::{source_poll::PolledSources, worker::Signals};
use crate::{context::Context, registration::trust};

/// All nodes ask the servers at the same time.
const MAX_PARALLEL_REFRESHES: usize = 8;
/// A refresh that takes longer is stuck, as on a CSI driver, and gives up its turn.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// A pod whose volumes cannot be refreshed must not hold up the revocation of a leaked key. After this many rounds, its
/// periodic refresh takes over.
const MAX_FAILED_ROUNDS: usize = 6;
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// The tokens that a pod and its CSI drivers have.
#[derive(Default)]
pub enum PodTokens {
    /// Those of an earlier agent, if any.
    #[default]
    Unknown,
    None,
    Issued(Arc<PolledSources>),
}

/// Keeps [`Context::signing_key`] up to date. Runs until dropped.
pub async fn follow_announcements(context: Arc<Context>) {
    let namespaces = context.client.cache::<Namespace>();
    let mut announced: Option<String> = None;
    loop {
        announced = trust::next_announcement(&namespaces, SIGNING_KEY_ANNOTATION, announced.as_deref()).await;
        context.signing_key.send_replace(announced.clone());
    }
}

/// Whether the node has confirmed `key_id`. The cluster's first key is not announced, and needs no confirmation.
pub fn is_confirmed(nodes: &Cache<Node>, key_id: Option<&str>) -> bool {
    key_id.is_none() || nodes.list().iter().any(|node| object::annotation(&**node, SIGNING_KEY_ANNOTATION) == key_id)
}

/// Replaces the tokens of these workers' pods, and confirms `key_id`. `nodes` has only this node. A pod that starts
/// later gets tokens of that key anyway.
pub async fn renew(client: Client, nodes: Arc<Cache<Node>>, workers: Vec<Arc<Signals>>, key_id: Option<String>) {
    let key_id = key_id.as_deref();
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut failed_rounds = 0;
    loop {
        let outdated = refresh_all(&workers, key_id).await;
        if outdated == 0 || failed_rounds == MAX_FAILED_ROUNDS {
            if confirm(&client, &nodes, key_id).await {
                if outdated > 0 {
                    tracing::warn!(pods = outdated, "failed to replace some pods' ServiceAccount tokens; retrying");
                }
                return;
            }
        } else if is_server_available(&client, &nodes).await {
            failed_rounds += 1;
        }
        backoff.sleep().await;
    }
}

/// Returns the number of pods whose tokens are still outdated.
async fn refresh_all(workers: &[Arc<Signals>], key_id: Option<&str>) -> usize {
    let mut refreshes = FuturesUnordered::new();
    for signals in workers {
        if refreshes.len() == MAX_PARALLEL_REFRESHES {
            refreshes.next().await;
        }
        refreshes.push(refresh(signals, key_id));
    }
    while refreshes.next().await.is_some() {}
    workers.iter().filter(|signals| is_outdated(signals, key_id)).count()
}

async fn refresh(signals: &Signals, key_id: Option<&str>) {
    let mut results = signals.tokens.subscribe();
    if is_outdated(signals, key_id) {
        signals.request_refresh();
        let _ = timeout(REFRESH_TIMEOUT, results.changed()).await;
    }
}

fn is_outdated(signals: &Signals, key_id: Option<&str>) -> bool {
    let has_other_tokens = match &*signals.tokens.borrow() {
        PodTokens::Unknown => true,
        PodTokens::None => false,
        PodTokens::Issued(last) => !last.credentials.is_of_key(key_id),
    };
    has_other_tokens && !*signals.stopped.borrow()
}

async fn confirm(client: &Client, nodes: &Cache<Node>, key_id: Option<&str>) -> bool {
    if is_confirmed(nodes, key_id) {
        return true;
    }
    let Some(node) = nodes.list().pop() else { return false };
    let patch = Patch::Merge(json!({"metadata": {"annotations": {SIGNING_KEY_ANNOTATION: key_id}}}));
    let patched = client.patch::<Node>("", object::name(&*node), &patch).await;
    patched.inspect_err(|error| tracing::warn!(%error, "failed to confirm the signing key; retrying")).is_ok()
}

async fn is_server_available(client: &Client, nodes: &Cache<Node>) -> bool {
    let Some(node) = nodes.list().pop() else { return false };
    client.get::<Node>("", object::name(&*node)).await.is_ok()
}
