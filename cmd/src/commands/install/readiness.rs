//! Waits until a started service is ready: its API server responds, and its node is Ready.

use std::time::{Duration, Instant};

use admin_client::{AdminClient, KubeContext};
use anyhow::{Context, Result, bail, ensure};
use futures_util::future::select_ok;
use host::paths::Paths;
use jiff::Timestamp;
use machine::install::{
    record::Role,
    service::{Start, State},
};
use node::registration::bootstrap;
use reporting::one_line;
use reqwest::Method;
use serde_json::Value;

use super::plan::Plan;
use crate::cli::output::outln;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// How often the reason for the wait is printed, if it has changed.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Spans an election, or a server's turn in a change of the cluster's settings.
const RUNNING_GRACE: Duration = Duration::from_secs(30);

pub enum Outcome {
    Ready,
    /// The service runs, but was not ready in time, for this reason.
    NotReady(String),
}

/// Fails if the service exits.
pub async fn wait(plan: &Plan, start: &Start, timeout: Duration) -> Result<Outcome> {
    let (service, began) = (plan.record.service, Instant::now());
    let (mut next_report, mut last_reported) = (REPORT_INTERVAL.min(timeout), String::new());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut reason = match service.state()? {
            State::Exited => {
                let problem = service.last_problem(start);
                bail!("the service exited: {}", problem.unwrap_or_else(|| format!("see `{}`", service.log_command())))
            }
            State::Starting => "it is starting".to_owned(),
            State::Running => match obstacle(plan, start.time).await {
                Some(reason) => reason,
                None => return Ok(Outcome::Ready),
            },
        };
        if began.elapsed() < next_report {
            continue;
        }
        reason.extend(service.last_problem(start).map(|problem| format!("; its last warning: {problem}")));
        if began.elapsed() >= timeout {
            return Ok(Outcome::NotReady(reason));
        }
        if reason != last_reported {
            outln!("waiting for the service: {reason}");
        }
        (next_report, last_reported) = ((began.elapsed() + REPORT_INTERVAL).min(timeout), reason);
    }
}

/// Waits briefly for a service that this command has not started. Returns why it is not ready, if so.
pub async fn check_running(plan: &Plan, started: Timestamp, timeout: Duration) -> Option<String> {
    let began = Instant::now();
    loop {
        let reason = obstacle(plan, started).await?;
        if began.elapsed() >= timeout.min(RUNNING_GRACE) {
            return Some(reason);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns `None` if the service is ready.
async fn obstacle(plan: &Plan, started: Timestamp) -> Option<String> {
    match tokio::time::timeout(PROBE_TIMEOUT, probe(plan, started)).await {
        Ok(result) => result.err().map(|error| one_line(&error)),
        Err(_) => Some("the API server does not respond".to_owned()),
    }
}

async fn probe(plan: &Plan, started: Timestamp) -> Result<()> {
    let (data_dir, mut servers) = (&plan.record.data_dir, plan.servers.clone());
    if plan.record.role == Role::Server {
        let admin = AdminClient::of_server(data_dir)?;
        admin.fetch(Method::GET, "/readyz", "check the API server").await?;
        servers.push(admin.server().to_owned());
    }
    if !plan.runs_node {
        return Ok(());
    }
    let agent_dir = Paths::new(data_dir).agent_dir();
    let (identity, name) = bootstrap::stored_identity(&agent_dir)?.context("the node has not joined yet")?;
    // The servers that the node has joined through may be gone. This list is never empty.
    let servers = bootstrap::servers(&node::Config { server_urls: servers, ..node::Config::default() }, &agent_dir)?;
    let client = AdminClient::new(KubeContext {
        server: servers[0].clone(),
        ca_pem: Some(identity.ca.as_bytes().to_vec()),
        identity_pem: Some(identity.pem()),
        ..KubeContext::default()
    })?;
    select_ok(servers.iter().map(|url| Box::pin(probe_node(client.with_server(url), &name, started)))).await.map(drop)
}

async fn probe_node(client: AdminClient, name: &str, started: Timestamp) -> Result<()> {
    // After an upgrade, the Ready condition may still be that of the previous process.
    let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}");
    let lease: Value = client.request_json(Method::GET, &path, "get the node's Lease").await?;
    let renewed = lease["spec"]["renewTime"].as_str().and_then(|time| time.parse::<Timestamp>().ok());
    ensure!(renewed >= Some(started), "node {name} has not renewed its Lease yet");
    let node: Value = client.request_json(Method::GET, &format!("/api/v1/nodes/{name}"), "get the Node").await?;
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    let ready = conditions.find(|condition| condition["type"] == "Ready").unwrap_or(&Value::Null);
    ensure!(ready["status"] == "True", "node {name} is not Ready: {}", ready["message"].as_str().unwrap_or_default());
    Ok(())
}
