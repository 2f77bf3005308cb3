//! `minik8s encryption`: status and key rotation for encryption at rest.

use anyhow::Result;
use apiserver::request::paths;
use reqwest::Method;
use serde_json::Value;

use crate::{cli::flags::EncryptionAction, util::admin_client::AdminClient};

pub async fn run(action: EncryptionAction) -> Result<()> {
    let (server, method, path, action_text) = match action {
        EncryptionAction::Status(server) => (server, Method::GET, paths::ENCRYPTION, "get the encryption status"),
        EncryptionAction::Rotate(server) => {
            (server, Method::POST, paths::ROTATE_ENCRYPTION, "rotate the encryption key")
        }
    };
    print!("{}", describe(&AdminClient::find(server)?.request_json(method, path, action_text).await?));
    Ok(())
}

/// Formats the encryption status as text.
fn describe(status: &Value) -> String {
    let list = |name: &str| status[name].as_array().map(Vec::as_slice).unwrap_or_default();
    let resources: Vec<&str> = list("resources").iter().filter_map(Value::as_str).collect();
    let resources = if resources.is_empty() { "nothing".to_owned() } else { resources.join(", ") };
    let mut out = format!("encrypted: {resources}\n");
    for key in list("keys") {
        let state = if key["id"] == status["primary"] { "in use" } else { "replaced" };
        let created = key["created"].as_str().unwrap_or_default();
        out += &format!("key {}: {state}, created {created}, {} values\n", key["id"], key["values"]);
    }
    // `left` is the deprecated name of `remaining`. Read it, because older servers send only that name.
    let remaining = &status["left"];
    out += &match status["phase"].as_str() {
        Some("Rewriting") => format!("rotation: {remaining} values remain to be re-encrypted\n"),
        Some("Retiring") => {
            "rotation: all values are re-encrypted; old keys are deleted once no watch or list needs them\n".to_owned()
        }
        _ if remaining == 0 => "rotation: not in progress\n".to_owned(),
        _ => format!(
            "rotation: not in progress; {remaining} values do not match the current settings: run `minik8s encryption rotate`\n"
        ),
    };
    // `trouble` is the deprecated name of `lastError`. Read it, because older servers send only that name.
    if let Some(error) = status["trouble"].as_str() {
        out += &format!("error: {error}\n");
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formats_status() {
        let key = |id: u64, values: u64| json!({"id": id, "created": "2030-01-01T00:00:00Z", "values": values});
        let settled = json!({"resources": ["configmaps", "secrets"], "phase": "Settled", "primary": 1, "keys": [key(1, 3)], "left": 0, "trouble": null});
        assert_eq!(
            describe(&settled),
            "encrypted: configmaps, secrets\nkey 1: in use, created 2030-01-01T00:00:00Z, 3 values\nrotation: not in progress\n"
        );
        let mut disabled = settled.clone();
        (disabled["left"], disabled["resources"]) = (5.into(), json!([]));
        let output = describe(&disabled);
        assert!(output.starts_with("encrypted: nothing\n") && output.contains("5 values do not match"), "{output}");
        let rewriting = json!({"resources": ["secrets"], "phase": "Rewriting", "primary": 2, "keys": [key(1, 7), key(2, 3)], "left": 7, "trouble": "it is stuck"});
        let output = describe(&rewriting);
        for part in ["key 1: replaced", "7 values\n", "key 2: in use", "7 values remain", "error: it is stuck\n"] {
            assert!(output.contains(part), "{part}: {output}");
        }
        let mut retiring = rewriting.clone();
        (retiring["phase"], retiring["left"]) = ("Retiring".into(), 0.into());
        assert!(describe(&retiring).contains("all values are re-encrypted"));
    }
}
