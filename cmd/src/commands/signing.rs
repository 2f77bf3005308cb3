//! `minik8s signing`: status, rotation and revocation of service account token signing keys.

use anyhow::Result;
use api::cluster_api::{SigningStatus, paths};
use reqwest::Method;
use serde_json::json;

use crate::cli::{
    change::Change,
    cluster_choice::Effect,
    flags::{ClusterChange, SigningAction},
    output::{self, out},
};

pub async fn run(action: SigningAction) -> Result<()> {
    match action {
        SigningAction::Status(flags) => {
            let request = flags.server.connect(Effect::Read)?.request(Method::GET, paths::SIGNING);
            output::report(flags.output, &request.fetch_json("list the signing keys").await?, describe)
        }
        SigningAction::Rotate(ClusterChange { server, output: format }) => {
            let change = format.begin();
            let request = server.connect(Effect::Change)?.request(Method::POST, paths::ROTATE_SIGNING);
            finish(change, &request.fetch_json::<SigningStatus>("rotate the signing key").await?)
        }
        SigningAction::Forget { server, id, if_absent, output: format } => {
            let change = format.begin();
            let request = server.connect(Effect::Change)?.request(Method::DELETE, &paths::signing_key(&id));
            match if_absent.filter(request.fetch_json::<SigningStatus>("revoke the signing key").await)? {
                Some(status) => finish(change, &status),
                None => change.finish(false, json!({})),
            }
        }
    }
}

fn finish(change: Change, status: &SigningStatus) -> Result<()> {
    out!("{}", describe(status));
    change.finish(true, serde_json::to_value(status)?)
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
