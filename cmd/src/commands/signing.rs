//! `minik8s signing`: status, rotation and revocation of service account token signing keys.

use anyhow::Result;
use api::cluster_api::{SigningStatus, paths};
use reqwest::Method;

use crate::cli::{
    cluster_choice::Effect,
    flags::{Output, SigningAction},
    output,
};

pub async fn run(action: SigningAction) -> Result<()> {
    let format = if let SigningAction::Status(flags) = &action { flags.output } else { Output::Text };
    let status = match action {
        SigningAction::Status(flags) => {
            flags.server.connect(Effect::Read)?.request(Method::GET, paths::SIGNING).fetch_json("list the signing keys")
        }
        SigningAction::Rotate(server) => server
            .connect(Effect::Change)?
            .request(Method::POST, paths::ROTATE_SIGNING)
            .fetch_json("rotate the signing key"),
        SigningAction::Forget { server, id } => server
            .connect(Effect::Change)?
            .request(Method::DELETE, &paths::signing_key(&id))
            .fetch_json("revoke the signing key"),
    };
    output::report(format, &status.await?, describe)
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
