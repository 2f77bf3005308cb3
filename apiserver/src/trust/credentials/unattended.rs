//! Takes the steps in which ServiceAccount tokens are withheld, if the command has stopped. Applications need those
//! tokens. The last step is left to the command, which shows the user what remains to do.
//!
//! It does not wait for nodes. Each has a certificate of the new CA by now, or was skipped, and replaces its pods'
//! tokens when it returns.

use std::{sync::Arc, time::Duration};

use api::cluster_api::RotateRequest;
use kinds::status::Status;
use tokio::time::sleep;

use super::{pending, refusals::withholds_tokens, take_step};
use crate::{app::App, trust::settled};

/// Longer than the 70 seconds for which the command lets pods read their new tokens.
const IDLE_DELAY: Duration = Duration::from_secs(120);

/// Runs until dropped.
pub async fn run(app: Arc<App>) {
    let mut applied = app.trust.pki.subscribe();
    while applied.wait_for(|pki| withholds_tokens(&pki.state)).await.is_ok() {
        if let Err(status) = step_if_idle(&app, IDLE_DELAY).await {
            tracing::warn!(error = status.message, "failed to continue the rotation of all credentials; retrying");
        }
    }
}

/// Waits for `delay`. The leader then takes a step, unless the rotation or a node has made progress meanwhile.
pub async fn step_if_idle(app: &App, delay: Duration) -> Result<(), Status> {
    let before = next_request(app).await;
    sleep(delay).await;
    let (Some(before), Some(request)) = (before?, next_request(app).await?) else { return Ok(()) };
    let is_leader = app.storage.store.raw().membership().borrow().is_leader();
    if is_leader && request.version == before.version && request.skip_nodes == before.skip_nodes {
        take_step(app, &request).await?;
        tracing::warn!(
            "continued an interrupted rotation of all credentials: finish it with `minik8s rotate-credentials`"
        );
    }
    Ok(())
}

/// Returns `None` unless tokens are withheld.
async fn next_request(app: &App) -> Result<Option<RotateRequest>, Status> {
    let (pki, _) = settled(&app.trust, &app.storage).await?;
    if !withholds_tokens(&pki.state) {
        return Ok(None);
    }
    let skip_nodes = pending(app, &pki)?.nodes;
    Ok(Some(RotateRequest { version: pki.state.version, skip_nodes, ..RotateRequest::default() }))
}
