//! Turns a command's arguments into a request to change the settings.

use anyhow::{Result, ensure};
use api::cluster_api::cluster_settings::{ChangeRequest, SettingsStatus};
use cluster_settings::files;

use crate::cli::parse::setting_changes::{KEEP, Texts};

/// Reads the files that the settings name.
pub fn of_texts(texts: &Texts, status: &SettingsStatus) -> Result<ChangeRequest> {
    let mut request = ChangeRequest::default();
    for (name, texts) in texts {
        let value = match texts.as_deref() {
            Some([text]) if text == KEEP => {
                // The file may be from another cluster, and this one would then lack a restriction.
                ensure!(status.settings.contains_key(name), "{name}: the cluster has no value to keep: give one");
                continue;
            }
            Some(texts) => Some(files::capture(name, texts)?),
            None => None,
        };
        request.settings.insert(name.clone(), value);
    }
    Ok(request)
}

/// Returns the settings that have a value, and are not among `texts`.
pub fn unnamed(texts: &Texts, status: &SettingsStatus) -> Vec<String> {
    status.settings.keys().chain(status.undecided.keys()).filter(|name| !texts.contains_key(*name)).cloned().collect()
}

/// Without `names`, it takes all undecided settings from `server`.
pub fn adopt(status: &SettingsStatus, server: &str, mut names: Vec<String>) -> Result<ChangeRequest> {
    let servers = Vec::from_iter(status.servers.iter().map(|server| server.name.as_str()));
    ensure!(servers.contains(&server), "{server} is not a server of this cluster, which has {}", servers.join(", "));
    if names.is_empty() {
        names.extend(status.undecided.keys().cloned());
    }
    let from_servers = names.into_iter().map(|name| (name, server.to_owned())).collect();
    Ok(ChangeRequest { from_servers, ..ChangeRequest::default() })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;
    use crate::cli::parse::setting_changes::from_file;

    fn status() -> SettingsStatus {
        let settings = json!({
            "audit-policy-file": {"file": {"digest": "ab12"}},
            "backup-keep": {"texts": ["30"]},
            "disable-dns": {"texts": ["true"]},
            "etcd-s3-secret-key": "credential",
            "oidc-username-prefix": {"texts": ["a: \"#b"]},
            "registries": "credential",
            "tls-san": {"texts": ["a.example.org", "b.example.org"]},
        });
        let undecided = json!({"acme-email": {"a": {"texts": ["a@example.org"]}, "b": null}});
        let servers = json!([{"name": "a"}, {"name": "b"}]);
        serde_json::from_value(json!({"version": 1, "settings": settings, "undecided": undecided, "servers": servers}))
            .expect("a status")
    }

    fn read_back(status: &SettingsStatus) -> Texts {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("settings.yaml");
        fs::write(&path, super::super::print::yaml(status)).unwrap();
        from_file(&path).unwrap()
    }

    #[test]
    fn printed_yaml_repeats_the_texts_and_keeps_the_rest() {
        let texts = read_back(&status());
        let request = of_texts(&texts, &status()).unwrap();
        let sent = request.settings.iter().map(|(name, value)| (name, &value.as_ref().expect("a value").texts));
        let expected = json!({
            "backup-keep": ["30"], "disable-dns": ["true"], "oidc-username-prefix": ["a: \"#b"],
            "tls-san": ["a.example.org", "b.example.org"],
        });
        assert_eq!(json!(std::collections::BTreeMap::from_iter(sent)), expected);
        assert_eq!(unnamed(&texts, &status()), ["acme-email"]);
        assert!(of_texts(&texts, &SettingsStatus::default()).is_err(), "another cluster has nothing to keep");
        assert!(read_back(&SettingsStatus::default()).is_empty());
    }

    #[test]
    fn adopts_all_undecided_settings_of_a_known_server() {
        assert_eq!(json!(adopt(&status(), "b", Vec::new()).unwrap().from_servers), json!({"acme-email": "b"}));
        assert!(adopt(&status(), "c", Vec::new()).is_err());
    }
}
