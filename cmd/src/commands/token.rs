//! `minik8s token create`, `ls`, `rm` and `rotate`: manages join tokens.

use anyhow::Result;
use api::cluster_api::{RotatedToken, TokenList, paths};
use operations::token::{create, join_command};
use reqwest::Method;
use serde_json::json;
use utils::text::escape;

use crate::cli::{
    cluster_choice::Effect,
    flags::{ClusterChange, TokenAction},
    output::{self, outln},
};

pub async fn run(action: TokenAction) -> Result<()> {
    match action {
        TokenAction::Create { server, ttl, note, print_join_command, output } => {
            let change = output.begin();
            let created = create(&server.connect(Effect::Change)?, ttl, &note).await?;
            let command = join_command(&created);
            let mut details = serde_json::to_value(&created)?;
            details["joinCommand"] = command.as_str().into();
            change.finish_with_line(if print_join_command { &command } else { &created.token }, details)?;
        }
        TokenAction::Ls(flags) => {
            let request = flags.server.connect(Effect::Read)?.request(Method::GET, paths::TOKENS);
            output::report(flags.output, &request.fetch_json("list the tokens").await?, table)?;
        }
        TokenAction::Rm { server, id, if_absent, output } => {
            let change = output.begin();
            let server = server.connect(Effect::Change)?;
            let removed =
                if_absent.filter(server.fetch(Method::DELETE, &paths::token(&id), "revoke the token").await)?;
            if removed.is_some() {
                outln!("revoked token {id}");
            }
            change.finish(removed.is_some(), json!({}))?;
        }
        TokenAction::Rotate(ClusterChange { server, output }) => {
            let change = output.begin();
            let server = server.connect(Effect::Change)?;
            let rotated: RotatedToken =
                server.request_json(Method::POST, paths::ROTATE_TOKEN, "rotate the join token").await?;
            change.finish_with_line(&rotated.token, serde_json::to_value(&rotated)?)?;
        }
    }
    Ok(())
}

/// Formats a table with one row per token. Secrets are not shown.
fn table(list: &TokenList) -> String {
    if list.tokens.is_empty() {
        return "no tokens found: create one with `minik8s token create`\n".to_owned();
    }
    let mut out = format!("{:<8}   {:<20}   NOTE\n", "ID", "EXPIRES");
    for token in &list.tokens {
        let expires = if token.expired { "expired" } else { &token.expires };
        let line = format!("{:<8}   {expires:<20}   {}", token.id, escape(&token.note));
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
        assert!(table(&TokenList::default()).contains("no tokens found"));
        let tokens = json!({"tokens": [
            {"id": "a1b2c3", "expires": "2030-01-01T00:00:00Z", "expired": false, "note": "rack 4"},
            {"id": "d4e5f6", "expires": "2020-01-01T00:00:00Z", "expired": true, "note": ""},
        ]});
        assert_eq!(
            table(&serde_json::from_value(tokens).unwrap()),
            "ID         EXPIRES                NOTE\n\
             a1b2c3     2030-01-01T00:00:00Z   rack 4\n\
             d4e5f6     expired\n"
        );
    }
}
