//! `minik8s token create`, `ls`, `rm` and `rotate`: manages join tokens.

use anyhow::{Result, bail};
use api::cluster_api::{RotatedToken, TokenList, TokenRole, paths};
use operations::{
    snapshot::{KEEP_NEW_TOKEN, keep_token_notice},
    token::{create, join_command},
};
use reqwest::Method;
use serde_json::json;
use utils::text::escape;

use crate::cli::{
    cluster_choice::Effect,
    flags::{ClusterChange, TokenAction},
    output::{self, errln, outln},
    snapshot_secrets::data_dir_of,
};

/// A derived token has its expiry in that place, which is longer.
const CREATED_ID_LENGTH: usize = 6;

pub async fn run(action: TokenAction) -> Result<()> {
    match action {
        TokenAction::Create { server, role, ttl, note, print_join_command, output } => {
            let change = output.begin();
            let created = create(&server.connect(Effect::Change)?, role.into(), ttl, &note).await?;
            if created.info.role == TokenRole::Server {
                errln!("this token only joins servers: to restore a snapshot, keep the file server-token of a server");
            }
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
            let id = id_of(&id)?.to_owned();
            let change = output.begin();
            let server = server.connect(Effect::Change)?;
            let removed =
                if_absent.filter(server.fetch(Method::DELETE, &paths::token(&id), "revoke the token").await)?;
            if removed.is_some() {
                outln!("revoked token {id}");
                if id == "server-token" {
                    errln!("{KEEP_NEW_TOKEN}");
                } else if id == "shared-server" {
                    errln!("this secret opens no new snapshot, so {}", keep_token_notice(&data_dir_of(&server)));
                }
            }
            change.finish(removed.is_some(), json!({}))?;
        }
        TokenAction::Rotate { change: ClusterChange { server, output }, role } => {
            let change = output.begin();
            let server = server.connect(Effect::Change)?;
            let is_server = TokenRole::from(role) == TokenRole::Server;
            let path = if is_server { paths::ROTATE_SERVER_TOKEN } else { paths::ROTATE_TOKEN };
            let rotated: RotatedToken = server.request_json(Method::POST, path, "rotate the join token").await?;
            if is_server {
                errln!("{KEEP_NEW_TOKEN}");
            }
            change.finish_with_line(&rotated.token, serde_json::to_value(&rotated)?)?;
        }
    }
    Ok(())
}

/// Accepts a created token in place of its ID. A token must not reach the request's path, which is logged.
fn id_of(given: &str) -> Result<&str> {
    let parts: Vec<&str> = given.trim().split('.').collect();
    match parts[..] {
        ["m8s1", _, id, _] if id.len() == CREATED_ID_LENGTH => Ok(id),
        ["m8s1", ..] => bail!(
            "nothing was revoked: this token has no ID of its own. Revoke the ID `token` to end an agent token, or \
             `server-token` to end a server token: see `minik8s token ls`"
        ),
        _ => Ok(given),
    }
}

/// Formats a table with one row per token. Secrets are not shown.
fn table(list: &TokenList) -> String {
    if list.tokens.is_empty() {
        return "no tokens found: create one with `minik8s token create`\n".to_owned();
    }
    let mut out = format!("{:<13}   {:<6}   {:<20}   NOTE\n", "ID", "ROLE", "EXPIRES");
    for token in &list.tokens {
        let expires = match (token.permanent, token.expired) {
            (true, _) => "never",
            (false, true) => "expired",
            (false, false) => token.expires.as_str(),
        };
        let line = format!("{:<13}   {:<6}   {expires:<20}   {}", token.id, token.role.name(), escape(&token.note));
        out += line.trim_end();
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_token_is_never_sent_as_an_id() {
        for (given, expected) in [
            ("a1b2c3", Some("a1b2c3")),
            ("server-token", Some("server-token")),
            ("m8s1.ab.a1b2c3.s3cret\n", Some("a1b2c3")),
            ("m8s1.ab.s3cret", None),
            ("m8s1.ab.1800000000.s3cret", None),
            ("m8s1.ab.1800000000.s3cret.passphrase", None),
        ] {
            assert_eq!(id_of(given).ok(), expected, "{given}");
        }
    }

    #[test]
    fn table_has_one_row_per_token() {
        assert!(table(&TokenList::default()).contains("no tokens found"));
        let tokens = json!({"tokens": [
            {"id": "a1b2c3", "expires": "2030-01-01T00:00:00Z", "expired": false, "note": "rack 4"},
            {"id": "d4e5f6", "expires": "2020-01-01T00:00:00Z", "expired": true, "note": ""},
            {"id": "server-token", "role": "server", "permanent": true},
        ]});
        assert_eq!(
            table(&serde_json::from_value(tokens).unwrap()),
            "ID              ROLE     EXPIRES                NOTE\n\
             a1b2c3          agent    2030-01-01T00:00:00Z   rack 4\n\
             d4e5f6          agent    expired\n\
             server-token    server   never\n"
        );
    }
}
