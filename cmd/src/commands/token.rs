//! `minik8s token create`, `ls`, `rm` and `rotate`: manages join tokens.

pub mod credential;

use std::time::Duration;

use anyhow::{Context, Result};
use apiserver::request::paths;
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{cli::flags::TokenAction, util::admin_client::AdminClient};

pub async fn run(action: TokenAction) -> Result<()> {
    match action {
        TokenAction::Create { server, ttl, note, print_join_command } => {
            let created = create(&AdminClient::find(server)?, ttl, &note).await?;
            println!("{}", if print_join_command { created.join_command() } else { created.token });
        }
        TokenAction::Ls(server) => {
            print!(
                "{}",
                table(&AdminClient::find(server)?.request_json(Method::GET, paths::TOKENS, "list the tokens").await?)
            );
        }
        TokenAction::Rm { server, id } => {
            AdminClient::find(server)?.fetch(Method::DELETE, &paths::token(&id), "revoke the token").await?;
            println!("revoked token {id}");
        }
        TokenAction::Rotate(server) => {
            let server = AdminClient::find(server)?;
            let created: Value =
                server.request_json(Method::POST, paths::ROTATE_TOKEN, "rotate the join token").await?;
            println!("{}", created["token"].as_str().context("unexpected response from the server")?);
        }
    }
    Ok(())
}

#[derive(Deserialize)]
pub struct CreatedToken {
    pub id: String,
    pub expires: String,
    server: String,
    token: String,
}

impl CreatedToken {
    pub fn join_command(&self) -> String {
        format!("minik8s agent --join {} --token {}", self.server, self.token)
    }
}

pub async fn create(server: &AdminClient, ttl: Duration, note: &str) -> Result<CreatedToken> {
    server.post(paths::TOKENS, json!({"ttlSeconds": ttl.as_secs(), "note": note}), "create a token").await
}

/// Formats a table with one row per token. Secrets are not shown.
fn table(response: &Value) -> String {
    let tokens = response["tokens"].as_array().map(Vec::as_slice).unwrap_or_default();
    if tokens.is_empty() {
        return "no tokens found: create one with `minik8s token create`\n".to_owned();
    }
    let text = |token: &Value, field: &str| token[field].as_str().unwrap_or_default().to_owned();
    let mut out = format!("{:<8}   {:<20}   NOTE\n", "ID", "EXPIRES");
    for token in tokens {
        let expires = if token["expired"] == true { "expired".to_owned() } else { text(token, "expires") };
        let line = format!("{:<8}   {expires:<20}   {}", text(token, "id"), text(token, "note"));
        out += line.trim_end();
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_one_row_per_token() {
        assert!(table(&json!({"tokens": []})).contains("no tokens found"));
        let tokens = json!({"tokens": [
            {"id": "a1b2c3", "expires": "2030-01-01T00:00:00Z", "expired": false, "note": "rack 4"},
            {"id": "d4e5f6", "expires": "2020-01-01T00:00:00Z", "expired": true, "note": ""},
        ]});
        assert_eq!(
            table(&tokens),
            "ID         EXPIRES                NOTE\n\
             a1b2c3     2030-01-01T00:00:00Z   rack 4\n\
             d4e5f6     expired\n"
        );
    }
}
