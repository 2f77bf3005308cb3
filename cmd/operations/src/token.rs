//! Creates join tokens.

use std::time::Duration;

use admin_client::AdminClient;
use api::cluster_api::{CreateTokenRequest, CreatedToken, TokenRole, paths};
use reporting::{Result, ensure};

/// A `ttl` of zero makes a permanent token.
pub async fn create(server: &AdminClient, role: TokenRole, ttl: Duration, note: &str) -> Result<CreatedToken> {
    // The server rejects a TTL that is too long, and names the limit.
    let ttl_seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
    let request = CreateTokenRequest { ttl_seconds, note: note.to_owned(), role };
    let created: CreatedToken = server.post(paths::TOKENS, serde_json::to_value(request)?, "create a token").await?;
    // See `api::release_0_3_0`.
    ensure!(
        created.info.role == role,
        "the server's release creates tokens only for agents: upgrade it, and delete this one with `minik8s token rm {}`",
        created.info.id
    );
    Ok(created)
}

pub fn join_command(created: &CreatedToken) -> String {
    let command = match created.info.role {
        TokenRole::Agent => "agent",
        TokenRole::Server => "server --node",
    };
    format!("minik8s {command} --join {} --token {}", created.server, created.token)
}
