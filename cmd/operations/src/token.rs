//! Creates join tokens.

use std::time::Duration;

use admin_client::AdminClient;
use api::cluster_api::{CreateTokenRequest, CreatedToken, paths};
use reporting::Result;

pub async fn create(server: &AdminClient, ttl: Duration, note: &str) -> Result<CreatedToken> {
    // The server rejects a TTL that is too long, and names the limit.
    let ttl_seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
    let request = CreateTokenRequest { ttl_seconds, note: note.to_owned() };
    server.post(paths::TOKENS, serde_json::to_value(request)?, "create a token").await
}

pub fn join_command(created: &CreatedToken) -> String {
    format!("minik8s agent --join {} --token {}", created.server, created.token)
}
