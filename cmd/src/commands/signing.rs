//! `minik8s signing`: status, rotation and revocation of service account token signing keys.

use anyhow::Result;
use api::cluster_api::{SigningStatus, paths};
use reqwest::Method;

use crate::{admin_client::AdminClient, cli::flags::SigningAction};

pub async fn run(action: SigningAction) -> Result<()> {
    let (server, method, path, action_text) = match action {
        SigningAction::Status(server) => (server, Method::GET, paths::SIGNING.to_owned(), "list the signing keys"),
        SigningAction::Rotate(server) => {
            (server, Method::POST, paths::ROTATE_SIGNING.to_owned(), "rotate the signing key")
        }
        SigningAction::Forget { server, id } => {
            (server, Method::DELETE, paths::signing_key(&id), "revoke the signing key")
        }
    };
    print!("{}", describe(&AdminClient::find(server)?.request_json(method, &path, action_text).await?));
    Ok(())
}

/// Formats one line per key, newest first.
fn describe(status: &SigningStatus) -> String {
    let mut out = String::new();
    for key in &status.keys {
        out += &format!("key {}: created {}, ", key.id, key.created);
        out += &match (key.signs, &key.replaced) {
            (true, None) => "active\n".to_owned(),
            (true, Some(next)) => format!("active until {next}\n"),
            (false, None) => "pending activation\n".to_owned(),
            (false, Some(replaced)) if key.secrets.is_empty() => {
                format!("replaced {replaced}, verifies tokens until {}\n", key.ends.as_deref().unwrap_or_default())
            }
            (false, Some(replaced)) => {
                format!(
                    "replaced {replaced}, kept while these Secrets contain its tokens: {}\n",
                    key.secrets.join(", ")
                )
            }
        };
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formats_status() {
        // Capital letters stand for timestamps.
        let key = |id: &str, replaced: Option<&str>, secrets: &[&str]| {
            json!({"id": id, "signs": (["c", "d"].contains(&id)), "created": "A", "replaced": replaced, "ends": "C",
                "secrets": secrets})
        };
        let status = json!({"keys": [key("e", None, &[]), key("d", Some("N"), &[]), key("c", None, &["n/x"]),
            key("b", Some("B"), &["n/s", "n/t"]), key("a", Some("B"), &[])]});
        assert_eq!(
            describe(&serde_json::from_value(status).unwrap()),
            "key e: created A, pending activation\nkey d: created A, active until N\nkey c: created A, active\nkey b: created A, replaced B, kept while these Secrets contain its tokens: n/s, n/t\nkey a: created A, replaced B, verifies tokens until C\n"
        );
    }
}
