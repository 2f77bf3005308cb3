//! Changes the cluster's settings, and follows the change to its end.
//!
//! The servers carry a change out by themselves, so a cancelled call leaves it to be applied or taken back.

use std::time::Duration;

use admin_client::{AdminClient, RETRY_PERIOD, retry};
use api::cluster_api::{
    cluster_settings::{Change, ChangeRequest, ChangeResponse, Difference, Phase, SettingsStatus},
    paths,
};
use reporting::{Cause, Context, Error, Event, Reporter, Result, bail, one_line};
use reqwest::{Method, StatusCode};
use tokio::time::{Instant, sleep};

use crate::interrupt::Interrupt;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A server that restarts may accept a connection and not respond on it.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a change may stay where it is. A server's turn, and its return to the previous settings, take less.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Validates a change, and returns what it would alter.
pub async fn compare(admin: &AdminClient, request: &ChangeRequest) -> Result<ChangeResponse> {
    let body = serde_json::to_value(ChangeRequest { dry_run: true, ..request.clone() })?;
    admin.post(paths::CLUSTER_SETTINGS, body, "validate the settings").await
}

/// Returns what has changed, once every server that responds has it. Fails if the change is taken back.
pub async fn apply(
    admin: &AdminClient,
    request: &ChangeRequest,
    interrupt: &Interrupt,
    reporter: &Reporter,
) -> Result<Vec<Difference>> {
    admin.discover_servers().await;
    // A comparison with settings that may yet be taken back could wrongly find nothing to do.
    let previous_id = wait_for_other_changes(admin, reporter).await?;
    let plan = retry(RETRY_PERIOD, reporter, || compare(admin, request)).await?;
    if plan.differences.is_empty() {
        return Ok(Vec::new());
    }
    for difference in &plan.differences {
        reporter.info(difference.to_string());
    }
    if plan.needs_restart {
        reporter.report(Event::Notice("the servers restart in turn; pods keep running".to_owned()));
    }
    // Until here, an interruption leaves nothing behind.
    tokio::select! {
        biased;
        error = interrupt.wait() => {
            Err(error.context("the change goes on if the server has received it: see `minik8s settings`"))
        }
        result = send(admin, request, previous_id, &plan.differences, reporter) => result,
    }
}

/// Begins a change that makes these differences, and follows it.
async fn send(
    admin: &AdminClient,
    request: &ChangeRequest,
    previous_id: u64,
    differences: &[Difference],
    reporter: &Reporter,
) -> Result<Vec<Difference>> {
    let body = serde_json::to_value(request)?;
    let id = match admin.post::<ChangeResponse>(paths::CLUSTER_SETTINGS, body, "change the settings").await {
        Ok(ChangeResponse { change: Some(id), .. }) => id,
        Ok(_) => return Ok(Vec::new()),
        // The server may have begun the change. To send it again would repeat one that has been taken back.
        Err(error) if error.is_transient() => {
            let status = retry(RETRY_PERIOD, reporter, || poll(admin)).await.context(one_line(&error))?;
            find_own(&status.changes, previous_id, differences).ok_or(error)?
        }
        Err(error) => return Err(error),
    };
    let change = follow(admin, id, reporter).await?;
    if change.phase == Phase::TakenBack {
        bail!("the change was taken back: {}", change.reason.as_deref().unwrap_or("see the servers' logs"));
    }
    Ok(change.differences)
}

/// Returns the ID of the last change, or 0.
async fn wait_for_other_changes(admin: &AdminClient, reporter: &Reporter) -> Result<u64> {
    let status = retry(RETRY_PERIOD, reporter, || super::fetch(admin)).await?;
    let Some(last) = status.changes.last() else { return Ok(0) };
    if !has_ended(last) {
        reporter.report(Event::Notice("waiting for an earlier change to end".to_owned()));
        follow(admin, last.id, reporter).await?;
    }
    Ok(last.id)
}

/// Waits until a change is applied or taken back.
async fn follow(admin: &AdminClient, id: u64, reporter: &Reporter) -> Result<Change> {
    let mut deadline = Instant::now() + STALL_TIMEOUT;
    let mut last_progress = String::new();
    loop {
        let obstacle = match poll(admin).await {
            Ok(status) => match status.changes.iter().find(|change| change.id == id) {
                Some(change) if has_ended(change) => return Ok(change.clone()),
                Some(change) => {
                    let progress = describe_progress(change, &status);
                    if progress != last_progress {
                        reporter.report(Event::Notice(progress.clone()));
                        deadline = Instant::now() + STALL_TIMEOUT;
                        last_progress.clone_from(&progress);
                    }
                    Error::message(progress)
                }
                None => Error::message("the server does not list it"),
            },
            Err(error) if error.is_transient() => error,
            Err(error) => return Err(error.context("the change goes on, but its outcome is unknown")),
        };
        if Instant::now() >= deadline {
            return Err(obstacle.context("the change has not ended yet: see `minik8s history settings`"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A server that tries new settings may refuse this user until it takes them back, so that counts as temporary.
pub(super) async fn poll(admin: &AdminClient) -> Result<SettingsStatus> {
    let request = admin.request(Method::GET, paths::CLUSTER_SETTINGS).timeout(POLL_TIMEOUT).without_retries();
    request.fetch_json("get the cluster's settings").await.map_err(|error| match error.kind() {
        Cause::Status { code: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, .. } => error.into_temporary(),
        _ => error,
    })
}

pub(super) fn has_ended(change: &Change) -> bool {
    matches!(change.phase, Phase::Applied | Phase::TakenBack)
}

pub(super) fn describe_progress(change: &Change, status: &SettingsStatus) -> String {
    if change.phase == Phase::Trying {
        return format!("trying the change on {}", change.server);
    }
    let done = status.servers.iter().filter(|server| server.version == Some(status.version)).count();
    format!("{done} of {} servers have the change", status.servers.len())
}

/// Finds the change that a request without a response has begun.
fn find_own(changes: &[Change], previous_id: u64, differences: &[Difference]) -> Option<u64> {
    let is_own =
        |change: &&Change| change.id > previous_id && change.user.is_some() && change.differences == differences;
    changes.iter().find(is_own).map(|change| change.id)
}

#[cfg(test)]
mod tests;
