//! Collects the state of the servers, through requests that need no quorum.

use std::time::Duration;

use admin_client::AdminClient;
use api::cluster_api::{ClusterStatus, cluster_settings::SettingsStatus, paths};
use doctor::{Cluster, Skipped};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use reporting::{Cause, Result, bail};
use reqwest::{Method, StatusCode, header::DATE, tls::TlsInfo};
use tokio::time::Instant;

use super::reader::{JSON, Reader, reason};

/// Every user may read this. Its `etcd` check fails without a leader.
const READYZ: &str = "/readyz?verbose";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// An election takes a second or two, and is not a lost quorum.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether the server can serve objects.
pub async fn collect(reader: &Reader, cluster: &mut Cluster, skipped: &mut Vec<Skipped>) -> Result<bool> {
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    probe(&reader.admin, cluster).await?;
    while cluster.servers.is_leaderless && Instant::now() < deadline {
        tokio::time::sleep(ELECTION_POLL_INTERVAL).await;
        probe(&reader.admin, cluster).await?;
    }
    if cluster.servers.connection_error.is_some() {
        return Ok(false);
    }
    let response = reader.get(paths::STATUS, JSON, "get the cluster status").await;
    match response.and_then(|body| Ok(serde_json::from_slice::<ClusterStatus>(&body)?)) {
        Ok(status) => cluster.servers.status = status,
        Err(error) => skipped.push(Skipped { check: "servers and store".to_owned(), reason: reason(&error) }),
    }
    if cluster.servers.status.has_leader() {
        let response = reader.get(paths::CLUSTER_SETTINGS, JSON, "get the cluster's settings").await;
        match response.and_then(|body| Ok(serde_json::from_slice::<SettingsStatus>(&body)?)) {
            Ok(settings) => cluster.servers.settings = settings,
            // A development cluster keeps none, and neither does a server before its upgrade.
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {}
            Err(error) => skipped.push(Skipped { check: "settings".to_owned(), reason: reason(&error) }),
        }
    }
    Ok(!cluster.servers.is_leaderless)
}

async fn probe(admin: &AdminClient, cluster: &mut Cluster) -> Result<()> {
    let servers = &mut cluster.servers;
    (servers.url, servers.certificates, servers.is_leaderless) =
        (admin.server().to_owned(), admin.certificates(), false);
    cluster.now = Timestamp::now().as_second();
    let response = match admin.request(Method::GET, READYZ).timeout(RESPONSE_TIMEOUT).send().await {
        Ok(response) => response,
        Err(error) => {
            let Some(mut reason) = error.connection_failure().map(str::to_owned) else { return Err(error) };
            if matches!(error.kind(), Cause::Disconnected { .. }) {
                reason += ", after the TLS handshake: the server may refuse the client certificate";
            }
            servers.connection_error = Some(format!("Cannot connect to {}: {reason}", servers.url));
            return Ok(());
        }
    };
    if response.status() == StatusCode::UNAUTHORIZED {
        bail!("{} rejects the kubeconfig's credentials: they have expired, or belong to another cluster", servers.url);
    }
    // The rules compare ages of a few seconds, and this machine's clock may be off by more.
    let date =
        response.headers().get(DATE).and_then(|date| DateTimeParser::new().parse_timestamp(date.as_bytes()).ok());
    cluster.now = date.map_or(cluster.now, Timestamp::as_second);
    let serving = response.extensions().get::<TlsInfo>().and_then(TlsInfo::peer_certificate);
    servers.certificates.extend(serving.map(|der| ("serving", der.to_vec())));
    let checks = response.bytes().await.unwrap_or_default();
    servers.is_leaderless = String::from_utf8_lossy(&checks).contains("[-]etcd ");
    Ok(())
}
