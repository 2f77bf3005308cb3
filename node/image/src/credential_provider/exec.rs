//! Runs a plugin: a `CredentialProviderRequest` on its standard input, a `CredentialProviderResponse` on its output.

use std::{collections::BTreeMap, io, process::Stdio, time::Duration};

use serde::Deserialize;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::Command,
};

use super::config::Plugin;
use crate::Auth;

/// A response holds a few tokens of a few kilobytes each.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;
/// How much of a failed plugin's standard error is logged.
const MAX_STDERR_BYTES: u64 = 4 << 10;

/// Credentials by image pattern.
pub(super) type Credentials = Vec<(String, Auth)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum CacheKeyType {
    Image,
    Registry,
    Global,
}

pub(super) struct Response {
    pub cache_key_type: CacheKeyType,
    pub cache_duration: Duration,
    pub credentials: Credentials,
}

/// Asks the plugin for an image's credentials. Dropping the future kills it. An error is shown in the pod's events, so
/// it never quotes the plugin's output.
pub(super) async fn run(plugin: &Plugin, image: &str) -> Result<Response, String> {
    let mut command = Command::new(&plugin.path);
    command.args(&plugin.args).envs(plugin.env.clone()).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("cannot be started: {error}"))?;
    let (Some(mut stdin), Some(stdout), Some(stderr)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err("cannot be started: it has no pipes".to_owned());
    };
    let request =
        serde_json::json!({"apiVersion": plugin.api_version, "kind": "CredentialProviderRequest", "image": image});
    // A plugin need not read the request. It fits into the pipe, so this does not block.
    let _ = stdin.write_all(format!("{request}\n").as_bytes()).await;
    drop(stdin);
    let (stdout, stderr, status) =
        tokio::try_join!(read_prefix(stdout, MAX_RESPONSE_BYTES), read_prefix(stderr, MAX_STDERR_BYTES), child.wait())
            .map_err(|error| format!("failed: {error}"))?;
    if !status.success() {
        let stderr = String::from_utf8_lossy(&stderr);
        tracing::warn!(provider = plugin.name, image, %status, stderr = stderr.trim(), "credential provider failed");
        return Err(format!("failed with {status}; see the node's log"));
    }
    parse_response(&stdout, plugin).map_err(|reason| format!("returned an invalid response: {reason}"))
}

/// Reads to the end, so that the plugin does not block, and keeps the first `limit` bytes.
async fn read_prefix(mut pipe: impl AsyncRead + Unpin, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    (&mut pipe).take(limit).read_to_end(&mut bytes).await?;
    tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    Ok(bytes)
}

fn parse_response(bytes: &[u8], plugin: &Plugin) -> Result<Response, String> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Wire {
        api_version: String,
        kind: String,
        cache_key_type: String,
        cache_duration: Option<String>,
        auth: Option<BTreeMap<String, Login>>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Login {
        username: String,
        password: String,
    }
    let wire: Wire = serde_json::from_slice(bytes).map_err(|_| "it is not a CredentialProviderResponse in JSON")?;
    if wire.kind != "CredentialProviderResponse" {
        return Err("kind must be CredentialProviderResponse".to_owned());
    }
    if wire.api_version != plugin.api_version {
        return Err(format!("apiVersion must be {}", plugin.api_version));
    }
    let cache_key_type = match wire.cache_key_type.as_str() {
        "Image" => CacheKeyType::Image,
        "Registry" => CacheKeyType::Registry,
        "Global" => CacheKeyType::Global,
        _ => return Err("cacheKeyType must be Image, Registry or Global".to_owned()),
    };
    let cache_duration = match wire.cache_duration.as_deref().map(api::meta::time::duration) {
        None => plugin.default_cache_duration,
        // Negative for credentials that expire soon; they are used once.
        Some(Some(nanos)) => Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)),
        Some(None) => return Err("cacheDuration must be a duration such as 6h".to_owned()),
    };
    let logins = wire.auth.into_iter().flatten();
    let credentials = logins
        .filter(|(_, login)| !login.username.is_empty() || !login.password.is_empty())
        .map(|(pattern, Login { username, password })| (pattern, Auth::Basic { username, password }))
        .collect();
    Ok(Response { cache_key_type, cache_duration, credentials })
}
