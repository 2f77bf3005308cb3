//! Joins an existing cluster as an additional server: presents the server token, and receives a member ID and the
//! cluster's keys.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use api::{
    cluster_api::{ServerJoinRequest, ServerJoinResponse, paths},
    components::{Component, Disabled},
};
use apiserver::{save_join_response, snapshot_passphrase};
use cluster_settings::local::Export;
use machine::data_dir::{KEPT_TOKEN_FILE, store_dir};
use node::registration::bootstrap::{JoinFailure, Token, ca_hash, post_with_token};
use serde::Serialize;
use utils::{AtomicFile, KeyFile};

use super::credential::Credential;

/// Delay after all servers have been tried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const CA_FILE: &str = "tls/ca.crt";
/// The certificate and the key that a server shows to its peers.
const CLIENT_FILES: [&str; 2] = ["tls/apiserver-node-client.crt", "tls/apiserver-node-client.key"];

/// Formats the command that joins another server through `url`. The server token grants full access, so only its
/// location is shown.
pub fn command(server_command: &str, url: &str, token_location: &str) -> String {
    format!("{server_command} --join {url} --token TOKEN  (TOKEN is in {token_location})")
}

/// Formats the flags that disable components, for a server without a node. Those that k3s has too imply `--node`.
pub fn flags_without_node(disabled: Disabled) -> String {
    let implies_node = disabled.contains(Component::KubeProxy) || disabled.contains(Component::NetworkPolicy);
    let suffix = if implies_node { " --disable-agent" } else { "" };
    disabled.flags() + suffix
}

/// Describes where to find the server token.
pub fn token_file(data_dir: &Path) -> String {
    let file = data_dir.join("server-token");
    if file.exists() {
        return format!("{} on this machine", file.display());
    }
    "the file server-token in a server's --data-dir".to_owned()
}

/// The file that records the URL through which this server must rejoin, after the cluster was restored or recovered
/// without it.
fn rejoin_file(data_dir: &Path) -> PathBuf {
    data_dir.join("rejoin")
}

/// Returns the URL and token of an interrupted rejoin.
pub fn pending_rejoin(data_dir: &Path) -> Result<Option<(Vec<String>, String)>> {
    let path = rejoin_file(data_dir);
    let url = match fs::read_to_string(&path) {
        Ok(url) => url,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
    };
    let missing = || format!("{} is missing", apiserver::shared_file_path(data_dir, "server-token").display());
    let token = apiserver::fresh_server_token(data_dir)?.with_context(missing)?;
    Ok(Some((vec![url], token)))
}

/// Records the URL to rejoin through.
pub fn record_rejoin(data_dir: &Path, url: &str) -> Result<()> {
    let path = rejoin_file(data_dir);
    AtomicFile::new(&path).write(url.as_bytes()).with_context(|| format!("write {}", path.display()))
}

/// Validates the `--join` URLs.
pub fn validate_urls(servers: &[String]) -> Result<()> {
    for server in servers {
        let host = server.strip_prefix("https://").unwrap_or_default().trim_end_matches('/');
        let is_invalid = host.is_empty() || host.starts_with(':') || host.contains(['/', ' ', '@']);
        ensure!(!is_invalid, "--join {server:?}: expected https://HOST:6443");
    }
    Ok(())
}

/// Whether a member's `--token` is the agent token that it has set, as on a first server that is later given `--join`.
/// That flag then only names the other servers, and the token must not start to admit servers.
pub fn keeps_agent_token(data_dir: &Path, token: Option<&str>) -> bool {
    let is_stored = |token: &str| ["token", KEPT_TOKEN_FILE].into_iter().any(|name| has_secret(data_dir, name, token));
    token.is_some_and(is_stored) && is_member(data_dir)
}

/// Remembers that a server with `--join` [keeps its agent token](keeps_agent_token), and then fails for another token.
/// That may be meant for agents or for servers, and either guess could give the agents all of the cluster's keys.
pub fn track_agent_token(data_dir: &Path, token: Option<&str>, has_join: bool, cluster_init: bool) -> Result<()> {
    let file = KeyFile::new(data_dir, KEPT_TOKEN_FILE);
    let path = file.path();
    if !has_join || cluster_init || !is_member(data_dir) {
        if path.exists() {
            file.remove().with_context(|| format!("remove {}", path.display()))?;
        }
        return Ok(());
    }
    let Some(token) = token else { return Ok(()) };
    if has_secret(data_dir, KEPT_TOKEN_FILE, token) || is_server_token(data_dir, token) {
        return Ok(());
    }
    if keeps_agent_token(data_dir, Some(token)) {
        return file.write(token).with_context(|| format!("write {}", path.display()));
    }
    ensure!(
        !path.exists(),
        "--token has joined only agents so far, and with --join the new one would join servers too. To change the \
         agents' token, remove --join (`join` in the config file). To let servers join with it, add --cluster-init"
    );
    Ok(())
}

fn is_member(data_dir: &Path) -> bool {
    store::store_exists(&store_dir(data_dir)) || rejoin_file(data_dir).exists()
}

/// Whether the file `name` has the secret of `token`.
fn has_secret(data_dir: &Path, name: &str, token: &str) -> bool {
    let stored = fs::read_to_string(data_dir.join(name)).unwrap_or_default();
    !secret_of(token).is_empty() && secret_of(token) == secret_of(&stored)
}

/// Whether `token` is the server token, of today or of an earlier day.
fn is_server_token(data_dir: &Path, token: &str) -> bool {
    let stored = fs::read_to_string(data_dir.join("server-token")).unwrap_or_default();
    let is_same_secret = snapshot_passphrase(token) == snapshot_passphrase(&stored);
    has_secret(data_dir, "server-token", token) || (token.starts_with("m8s1.") && is_same_secret)
}

/// Returns the secret of a whole token, or else the text itself.
fn secret_of(token: &str) -> &str {
    let token = token.trim();
    token.strip_prefix("m8s1.").and_then(|rest| rest.split_once('.')).map_or(token, |(_, secret)| secret)
}

/// Parses the token. Rejects invalid URLs, and a data directory of another cluster.
pub fn check(servers: &[String], token: &str, data_dir: &Path) -> Result<Credential> {
    validate_urls(servers)?;
    let credential = Credential::parse(token).context("--token")?;
    if let (Credential::Token(token), Some(pem)) = (&credential, stored_ca(data_dir)?) {
        let token = Token::parse(token)?;
        let mut known_cas = apiserver::known_ca_hashes(data_dir)?;
        // Keys from a snapshot may predate a CA rotation. The server then takes the current CA from its store.
        let server_token = fs::read_to_string(data_dir.join("server-token")).unwrap_or_default();
        known_cas.extend(server_token.split('.').nth(1).map(str::to_owned));
        ensure!(
            token.matches_ca(&pem) || token.pins_any(&known_cas),
            "--token is for another CA than {}: it is of another cluster, or this server has missed a CA rotation or \
             lost tls/trust.json. Check the token. To join with it, run `minik8s server reset`, which keeps this \
             machine's node and volumes, and start again",
            data_dir.join(CA_FILE).display()
        );
    }
    Ok(credential)
}

fn stored_ca(data_dir: &Path) -> Result<Option<String>> {
    let path = data_dir.join(CA_FILE);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("read {}", path.display())),
    }
}

/// Clears the rejoin record after a successful join.
pub fn clear_rejoin(data_dir: &Path) -> Result<()> {
    let path = rejoin_file(data_dir);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Joins the cluster, retrying until it succeeds or is rejected, and initializes the member's store in `store_dir`.
pub async fn join(
    servers: &[String],
    credential: &Credential,
    data_dir: &Path,
    store_dir: &Path,
    join_request: ServerJoinRequest,
) -> Result<()> {
    let response = post(servers, credential, data_dir, paths::SERVERS, &join_request).await?;
    let response = response.map_err(anyhow::Error::msg)?;
    let join_response: ServerJoinResponse = serde_json::from_str(&response).context("decode the join response")?;
    let id = save_join_response(data_dir, &join_response).map_err(anyhow::Error::msg)?;
    // This comes last, because a store marks the server as joined.
    store::prepare_join(store_dir, id).context("initialize the store of the joining server")
}

/// Returns the cluster's settings. `None` if the server keeps none, or refuses this one, which the join then reports.
pub async fn fetch_settings(servers: &[String], credential: &Credential, data_dir: &Path) -> Result<Option<Export>> {
    let response = post(servers, credential, data_dir, paths::SERVER_SETTINGS, &()).await?;
    response.ok().map(|text| serde_json::from_str(&text).context("decode the cluster's settings")).transpose()
}

/// Retries until a server responds. The inner error is its refusal.
async fn post(
    servers: &[String],
    credential: &Credential,
    data_dir: &Path,
    path: &str,
    body: &impl Serialize,
) -> Result<Result<String, String>> {
    let trusted_ca_hash = stored_ca(data_dir)?.as_deref().and_then(ca_hash);
    let token = Token::parse(&credential.resolve(servers, trusted_ca_hash).await?)?;
    let client_pem = rejoin_identity(data_dir);
    let mut last_reported = String::new();
    loop {
        for server in servers {
            let url = server.trim_end_matches('/');
            let mut response = post_with_token(None, url, &token, path, body).await;
            if matches!(response, Err(JoinFailure::Fatal(_))) && client_pem.is_some() {
                response = post_with_token(client_pem.as_deref(), url, &token, path, body).await;
            }
            match response {
                Ok(response) => return Ok(Ok(response)),
                Err(JoinFailure::Fatal(error)) => return Ok(Err(format!("join {server}: {error}"))),
                Err(JoinFailure::WrongCluster(reason)) => return Ok(Err(format!("join {server}: {reason}"))),
                // Log an error only if it differs from the previous one.
                Err(JoinFailure::Retryable(reason) | JoinFailure::NameInUse(reason)) if reason != last_reported => {
                    tracing::warn!(server, reason, "failed to join the cluster; retrying");
                    last_reported = reason;
                }
                Err(JoinFailure::Retryable(_) | JoinFailure::NameInUse(_)) => {}
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the client certificate of a server that rejoins. Its token may have ended: a restore on a new machine
/// replaces all tokens.
fn rejoin_identity(data_dir: &Path) -> Option<Vec<u8>> {
    if !rejoin_file(data_dir).exists() {
        return None;
    }
    let [certificate, key] = CLIENT_FILES.map(|name| fs::read(data_dir.join(name)).ok());
    Some([certificate?, key?].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disable_flags_imply_no_node() {
        assert_eq!(flags_without_node(Disabled::parse("dns")), " --disable-dns");
        assert_eq!(flags_without_node(Disabled::parse("kube-proxy")), " --disable-kube-proxy --disable-agent");
    }

    #[test]
    fn only_a_member_keeps_its_agent_token() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("token"), "m8s1.ab.of.agents\n").unwrap();
        assert!(!keeps_agent_token(dir.path(), Some("of.agents")));
        store::prepare_join(&store_dir(dir.path()), 7).unwrap();
        for (token, expected) in [
            (Some("of.agents"), true),
            (Some("m8s1.cd.of.agents"), true),
            (Some("m8s1.ab.other"), false),
            (None, false),
        ] {
            assert_eq!(keeps_agent_token(dir.path(), token), expected, "{token:?}");
        }
    }

    #[test]
    fn changed_agent_token_never_starts_to_join_servers() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("token"), "m8s1.ab.of-agents\n").unwrap();
        fs::write(dir.path().join("server-token"), "m8s1.ab.of-servers\n").unwrap();
        store::prepare_join(&store_dir(dir.path()), 7).unwrap();
        // One start after another.
        for (case, token, has_join, cluster_init, starts) in [
            ("secret of a joined server", "shared", true, false, true),
            ("--join is added", "of-agents", true, false, true),
            ("changed", "changed", true, false, false),
            ("changed whole token", "m8s1.ab.changed", true, false, false),
            ("server token", "m8s1.ab.of-servers", true, false, true),
            ("changed after that", "changed", true, false, false),
            ("changed without --join", "changed", false, false, true),
            ("--join is added again", "of-agents", true, false, true),
            ("opted in", "shared", true, true, true),
        ] {
            assert_eq!(track_agent_token(dir.path(), Some(token), has_join, cluster_init).is_ok(), starts, "{case}");
        }
    }

    #[test]
    fn validates_join_urls() {
        for (server, is_valid) in [
            ("https://10.0.0.1:6443", true),
            ("https://[fd00::1]:6443/", true),
            ("https://k8s.example.org", true),
            ("https://10.0.0.1:6443/api", false),
            ("https://", false),
            ("http://10.0.0.1:6443", false),
            ("10.0.0.1:6443", false),
            ("https://:6443", false),
        ] {
            assert_eq!(validate_urls(&[server.to_owned()]).is_ok(), is_valid, "{server}");
        }
    }
}
