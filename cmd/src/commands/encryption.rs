//! `minik8s encryption`: status and key rotation for encryption at rest.

use anyhow::Result;
use api::cluster_api::{EncryptionPhase, EncryptionStatus, paths};
use reqwest::Method;

use crate::cli::{
    cluster_choice::Effect,
    flags::{ClusterChange, EncryptionAction},
    output::{self, out},
};

pub async fn run(action: EncryptionAction) -> Result<()> {
    match action {
        EncryptionAction::Status(flags) => {
            let request = flags.server.connect(Effect::Read)?.request(Method::GET, paths::ENCRYPTION);
            output::report(flags.output, &request.fetch_json("get the encryption status").await?, describe)
        }
        EncryptionAction::Rotate(ClusterChange { server, output: format }) => {
            let change = format.begin();
            let request = server.connect(Effect::Change)?.request(Method::POST, paths::ROTATE_ENCRYPTION);
            let status: EncryptionStatus = request.fetch_json("rotate the encryption key").await?;
            out!("{}", describe(&status));
            change.finish(true, serde_json::to_value(status)?)
        }
    }
}

/// Formats the encryption status as text.
fn describe(status: &EncryptionStatus) -> String {
    let resources = if status.resources.is_empty() { "nothing".to_owned() } else { status.resources.join(", ") };
    let mut out = format!("encrypted: {resources}\n");
    for key in &status.keys {
        let state = if key.id == status.primary { "in use" } else { "replaced" };
        out += &format!("key {}: {state}, created {}, {} values\n", key.id, key.created, key.values);
    }
    let remaining = status.remaining;
    out += &match status.phase {
        EncryptionPhase::Rewriting => format!("rotation: {remaining} values remain to be re-encrypted\n"),
        EncryptionPhase::Retiring => {
            "rotation: all values are re-encrypted; old keys are deleted once no watch or list needs them\n".to_owned()
        }
        _ if remaining == 0 => "rotation: not in progress\n".to_owned(),
        _ => format!(
            "rotation: not in progress; {remaining} values do not match the current settings: run `minik8s encryption rotate`\n"
        ),
    };
    if let Some(error) = &status.last_error {
        out += &format!("error: {error}\n");
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn formats_status() {
        let describe = |status: &Value| describe(&serde_json::from_value(status.clone()).unwrap());
        let key = |id: u64, values: u64| json!({"id": id, "created": "2030-01-01T00:00:00Z", "values": values});
        let settled = json!({"resources": ["configmaps", "secrets"], "phase": "Settled", "primary": 1, "keys": [key(1, 3)], "remaining": 0, "lastError": null});
        assert_eq!(
            describe(&settled),
            "encrypted: configmaps, secrets\nkey 1: in use, created 2030-01-01T00:00:00Z, 3 values\nrotation: not in progress\n"
        );
        let mut disabled = settled.clone();
        (disabled["remaining"], disabled["resources"]) = (5.into(), json!([]));
        let output = describe(&disabled);
        assert!(output.starts_with("encrypted: nothing\n") && output.contains("5 values do not match"), "{output}");
        let rewriting = json!({"resources": ["secrets"], "phase": "Rewriting", "primary": 2, "keys": [key(1, 7), key(2, 3)], "remaining": 7, "lastError": "it is stuck"});
        let output = describe(&rewriting);
        for part in ["key 1: replaced", "7 values\n", "key 2: in use", "7 values remain", "error: it is stuck\n"] {
            assert!(output.contains(part), "{part}: {output}");
        }
        let mut retiring = rewriting.clone();
        (retiring["phase"], retiring["remaining"]) = ("Retiring".into(), 0.into());
        assert!(describe(&retiring).contains("all values are re-encrypted"));
    }
}
