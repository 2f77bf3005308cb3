//! Reports the disabled components on the Node. An agent that reports none keeps them running.

use std::time::Duration;

use api::components::{ANNOTATION, Disabled};
use client::Client;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use utils::Backoff;

use crate::podnet;

const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Runs until dropped.
pub async fn report(client: Client, node_name: String, mut applied: watch::Receiver<Option<Disabled>>) {
    let nodes = client.cache::<Node>();
    nodes.synced().await;
    let mut changes = nodes.subscribe();
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        changes.skip();
        let disabled = *applied.borrow_and_update();
        if let Some((disabled, node)) = disabled.zip(nodes.get("", &node_name))
            && let Err(error) = podnet::annotate(&client, &node, ANNOTATION, disabled.annotation().as_deref()).await
        {
            tracing::debug!(%error, "failed to report the disabled components; retrying");
            backoff.sleep().await;
            continue;
        }
        backoff.reset();
        tokio::select! {
            update = changes.next() => if update.is_none() { return },
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}
