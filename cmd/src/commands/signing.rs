//! `minik8s signing`: status, rotation and revocation of service account token signing keys.

use anyhow::Result;
use apiserver::request::paths;
use reqwest::Method;
use serde_json::Value;

use crate::{cli::flags::SigningAction, util::admin_client::AdminClient};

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
fn describe(status: &Value) -> String {
    let keys = status["keys"].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut out = String::new();
    for key in keys {
        let text = |field: &str| key[field].as_str().unwrap_or_default();
        out += &format!("key {}: created {}, ", text("id"), text("created"));
        let secrets: Vec<&str> = key["secrets"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        // `replaced` is when the next key takes over, and may be in the future. `ends` is when this key can be removed.
        out += &match (key["signs"] == true, key["replaced"].as_str()) {
            (true, None) => "active\n".to_owned(),
            (true, Some(next)) => format!("active until {next}\n"),
            (false, None) => "pending activation\n".to_owned(),
            (false, Some(replaced)) if secrets.is_empty() => {
                format!("replaced {replaced}, verifies tokens until {}\n", text("ends"))
            }
            (false, Some(replaced)) => {
                format!("replaced {replaced}, kept while these Secrets contain its tokens: {}\n", secrets.join(", "))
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
            describe(&status),
            "key e: created A, pending activation\nkey d: created A, active until N\nkey c: created A, active\nkey b: created A, replaced B, kept while these Secrets contain its tokens: n/s, n/t\nkey a: created A, replaced B, verifies tokens until C\n"
        );
    }
}
