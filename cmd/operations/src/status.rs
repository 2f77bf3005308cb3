//! The status of the cluster's servers.

use std::net::SocketAddr;

use admin_client::AdminClient;
use api::cluster_api::{ClusterStatus, Member, StalledComponent, cluster_settings::SettingsStatus, paths};
use doctor::Severity;
use reporting::Result;
use reqwest::Method;
use serde::de::DeserializeOwned;
use utils::text::escape;

/// Hundreds of certificates can expire together.
const MAX_FINDINGS: usize = 10;

/// `T` is [`ClusterStatus`], or [`Value`] to pass on exactly the keys that the server's release sends.
pub async fn fetch_status<T: DeserializeOwned>(server: &AdminClient) -> Result<T> {
    server.request_json(Method::GET, paths::STATUS, "get the cluster status").await
}

/// Whether the cluster is kept in an external etcd, where the servers do not vote.
pub fn is_external(status: &ClusterStatus) -> bool {
    status.datastore.is_some()
}

pub fn endpoint(member: &Member) -> Option<SocketAddr> {
    member.url.as_deref()?.strip_prefix("https://")?.parse().ok()
}

pub fn problems(status: &ClusterStatus, settings: &SettingsStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if !status.has_leader() {
        let cause = if is_external(status) {
            "this server cannot reach a majority of etcd's members"
        } else {
            "a majority of the voting servers must be running (quorum)"
        };
        lines.push(format!("no leader: {cause}"));
        if !is_external(status) {
            lines.extend(doctor::quorum::explain(status).iter().map(|line| escape(line)));
        }
    } else if status.members.iter().any(|member| member.reachable.is_none()) {
        lines.push("server reachability is unknown: the leader did not report it".to_owned());
    }
    for member in status.members.iter().filter(|member| member.reachable == Some(false)) {
        lines.push(format!(
            "{} is unreachable at {}: if it is running, check its --advertise-address and --bind, and its disk",
            text(member.name.as_deref()),
            text(member.url.as_deref())
        ));
    }
    if status.is_store_full() {
        lines.push("the store is full, and refuses new objects: `minik8s doctor` names what fills it".to_owned());
    }
    if status.disk_full {
        let warning = "this server's disk is full and its store is using reserved space: delete the pods and \
                      PersistentVolumeClaims that fill it, or free space on the server";
        lines.push(warning.to_owned());
    }
    for StalledComponent { component, seconds, restarts } in &status.stalled {
        let name = escape(component);
        lines.push(format!(
            "{name} on this server has been stalled for {seconds} s and was restarted {restarts} times: see the server's log"
        ));
    }
    let findings = doctor::diagnose_status(status, settings).findings;
    for finding in findings.iter().take(MAX_FINDINGS) {
        let label = if finding.severity == Severity::Error { "ERROR: " } else { "" };
        lines.push(escape(&format!("{label}{}: {}", finding.cause, finding.evidence.join(". "))));
    }
    if !findings.is_empty() {
        lines.push("for all findings and what to do next, run:  minik8s doctor".to_owned());
    }
    let voters = status.members.iter().filter(|member| member.voter).count();
    if voters > 0 && voters % 2 == 0 && !is_external(status) {
        let one_fewer = voters - 1;
        let one_more = voters + 1;
        let tolerated_with_one_more = voters / 2;
        let tolerated = match tolerated_with_one_more - 1 {
            0 => "none".to_owned(),
            tolerated => format!("only {tolerated}"),
        };
        lines.push(format!(
            "with {voters} voting servers {tolerated} can fail, the same as with {one_fewer}; with {one_more}, any {tolerated_with_one_more} can fail"
        ));
    }
    lines
}

pub fn text(value: Option<&str>) -> String {
    escape(value.unwrap_or("?"))
}
