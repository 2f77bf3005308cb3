//! Diagnoses, reads the logs and objects that the diagnosis asks for, and diagnoses again.

use std::collections::HashSet;

use client::request::{ResourcePath, with_query};
use doctor::{Cluster, DataRef, Input, LogRef, Report, Scope, Skipped};
use futures_util::future::join_all;
use reporting::Result;
use reqwest::StatusCode;
use serde_json::Value;

use super::{
    objects,
    reader::{Discovery, JSON, Reader, reason, relayed},
};

/// A client's log leads to its server's log, and that to the server's roles or Secrets.
const MAX_ROUNDS: usize = 3;
/// A log and a few objects for each failure that a run explains.
const MAX_INPUTS: usize = 300;
/// Enough to reach the message above a stack trace.
const LOG_LINES: usize = 100;
/// The limit cuts off the end, which matters most, so it allows for long structured lines.
const MAX_LOG_BYTES: usize = 512 << 10;
/// Two attempts of a client that backs off for a minute.
const RECENT_LOG_SECONDS: u32 = 150;

pub async fn diagnose(reader: &Reader, discovery: &Discovery, scope: &Scope, cluster: &mut Cluster) -> Report {
    let mut report = doctor::diagnose(cluster, scope);
    let mut requested = HashSet::new();
    let mut skipped = Vec::new();
    for _ in 0..MAX_ROUNDS {
        let allowance = MAX_INPUTS.saturating_sub(requested.len());
        let mut inputs = std::mem::take(&mut report.inputs);
        inputs.retain(|input| requested.insert(input.clone()));
        if inputs.len() > allowance {
            let reason = format!("one run reads {MAX_INPUTS}; use -n");
            skipped.push(Skipped { check: "the logs or keys of some findings".to_owned(), reason });
            inputs.truncate(allowance);
        }
        if inputs.is_empty() {
            break;
        }
        if inputs.contains(&Input::Rbac) {
            skipped.extend(load_rbac(reader, discovery, scope, cluster).await);
        }
        // Objects come first, so that a node that hangs cannot use up their time.
        skipped.extend(load_data(reader, &inputs, cluster).await);
        skipped.extend(load_logs(reader, &inputs, cluster).await);
        report = doctor::diagnose(cluster, scope);
    }
    for entry in skipped {
        if !report.skipped.contains(&entry) {
            report.skipped.push(entry);
        }
    }
    report
}

async fn load_rbac(reader: &Reader, discovery: &Discovery, scope: &Scope, cluster: &mut Cluster) -> Option<Skipped> {
    let mut skipped = None;
    for (resource, table) in cluster.rbac_tables() {
        let api = discovery.by_kind(resource.api_version, resource.kind)?;
        if let Err(error) = objects::load(reader, api, resource, scope, table).await {
            skipped = Some(Skipped { check: "some roles and bindings".to_owned(), reason: reason(&error) });
        }
    }
    skipped
}

async fn load_data(reader: &Reader, inputs: &[Input], cluster: &mut Cluster) -> Option<Skipped> {
    let mut requests = Vec::new();
    for input in inputs {
        if let Input::Data(object) = input {
            requests.push(async move { (object, read_data(reader, object).await) });
        }
    }
    let mut skipped = None;
    for (object, result) in join_all(requests).await {
        match result {
            Ok(content) => cluster.load_data(object.clone(), &content),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {}
            Err(error) => {
                skipped = Some(Skipped { check: format!("the data of some {}s", object.kind), reason: reason(&error) });
            }
        }
    }
    skipped
}

async fn load_logs(reader: &Reader, inputs: &[Input], cluster: &mut Cluster) -> Option<Skipped> {
    let mut requests = Vec::new();
    for input in inputs {
        let (log, is_recent) = match input {
            Input::Log(log) => (log, false),
            Input::RecentLog(log) => (log, true),
            Input::Data(_) | Input::Rbac => continue,
        };
        requests.push(async move { (log, relayed(read_log(reader, log, is_recent)).await) });
    }
    let mut skipped = None;
    for (log, result) in join_all(requests).await {
        match result {
            Ok(text) => {
                cluster.logs.insert(log.clone(), text);
            }
            Err(error) => skipped = Some(Skipped { check: "some logs".to_owned(), reason: reason(&error) }),
        }
    }
    skipped
}

async fn read_data(reader: &Reader, DataRef { kind, namespace, name }: &DataRef) -> Result<Value> {
    let plural = format!("{}s", kind.to_lowercase());
    let path = ResourcePath { group: "", version: "v1", namespace, plural: &plural, name }.to_string();
    Ok(serde_json::from_slice(&reader.get(&path, JSON, "read keys").await?)?)
}

async fn read_log(reader: &Reader, log: &LogRef, is_recent: bool) -> Result<String> {
    let LogRef { namespace, pod, container, previous } = log;
    let pod = ResourcePath { group: "", version: "v1", namespace, plural: "pods", name: pod };
    let mut query = vec![
        ("container", container.clone()),
        ("tailLines", LOG_LINES.to_string()),
        ("limitBytes", MAX_LOG_BYTES.to_string()),
    ];
    query.extend(is_recent.then(|| ("sinceSeconds", RECENT_LOG_SECONDS.to_string())));
    let path = with_query(format!("{pod}/log"), &query);
    let log = match reader.get(&format!("{path}&previous={previous}"), "*/*", "read a log").await {
        Ok(log) if is_recent || *previous || !log.is_empty() => log,
        Err(error) if error.status() != Some(StatusCode::BAD_REQUEST) => return Err(error),
        // The container may have restarted since the pods were listed.
        _ => reader.get(&format!("{path}&previous={}", !previous), "*/*", "read a log").await.unwrap_or_default(),
    };
    Ok(strip_colors(&String::from_utf8_lossy(&log)))
}

/// Removes SGR sequences. Other control characters stay, and are escaped on output.
fn strip_colors(log: &str) -> String {
    const CSI: &str = "\x1b[";
    let mut parts = log.split(CSI);
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').strip_prefix('m') {
            Some(text) => plain.push_str(text),
            None => plain.extend([CSI, part]),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::strip_colors;

    #[test]
    fn strips_only_color_sequences() {
        assert_eq!(strip_colors("5m \x1b[1;31mred\x1b[m \x1b[2J\x1b["), "5m red \x1b[2J\x1b[");
    }
}
