//! kubectl's policy for credential plugins. <https://kubernetes.io/docs/reference/kubectl/kuberc/>

use std::{
    env,
    io::ErrorKind,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use reporting::{Context, Error, Result, bail, ensure};
use serde::Deserialize;
use utils::user;

const DEFAULT_FILE: &str = ".kube/kuberc";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Preference {
    credential_plugin_policy: Option<String>,
    credential_plugin_allowlist: Option<Vec<Entry>>,
}

#[derive(Deserialize)]
struct Entry {
    command: Option<PathBuf>,
    /// The deprecated form of `command`.
    name: Option<PathBuf>,
}

/// Fails unless the kuberc of each user concerned allows `program`: this process's, that of the user behind `sudo`, and
/// that of the kubeconfig's owner.
pub fn check(program: &Path, owner: Option<u32>) -> Result<()> {
    let variable = env::var_os("KUBERC").filter(|value| !value.is_empty());
    let is_disabled = env::var("KUBECTL_KUBERC").is_ok_and(|value| value.eq_ignore_ascii_case("false"));
    if is_disabled || variable.as_ref().is_some_and(|value| value == "off") {
        return Ok(());
    }
    let others = [user::sudo_user(), owner.and_then(|uid| user::find_account(&uid.to_string()))];
    let own_home = env::home_dir().filter(|_| variable.is_none());
    let homes = others.into_iter().flatten().map(|account| account.home).chain(own_home);
    let named = variable.map(PathBuf::from);
    for file in homes.map(|home| home.join(DEFAULT_FILE)).chain(named.clone()) {
        let text = match input::read(&file) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
                    && named.as_ref() != Some(&file) =>
            {
                continue;
            }
            text => text.with_context(|| format!("read {}", file.display()))?,
        };
        check_file(&text, program).with_context(|| format!("{} does not allow it", file.display()))?;
    }
    Ok(())
}

/// kubectl skips the documents that it cannot decode. Here, every one counts.
fn check_file(text: &str, program: &Path) -> Result<()> {
    for document in input::Yaml::new(text).map_err(Error::message)?.documents() {
        let preference = document.and_then(|document| document.deserialize::<Option<Preference>>());
        if let Some(preference) = preference.map_err(Error::message)? {
            preference.check(program)?;
        }
    }
    Ok(())
}

impl Preference {
    fn check(&self, program: &Path) -> Result<()> {
        match (self.credential_plugin_policy.as_deref().unwrap_or_default(), &self.credential_plugin_allowlist) {
            ("" | "AllowAll", None) => {}
            ("" | "AllowAll", Some(_)) => bail!("credentialPluginAllowlist needs credentialPluginPolicy: Allowlist"),
            ("DenyAll", _) => bail!("credentialPluginPolicy is DenyAll"),
            ("Allowlist", entries) => {
                let mut allowed = entries.iter().flatten().filter_map(|it| it.command.as_ref().or(it.name.as_ref()));
                let resolved = resolve(program);
                ensure!(resolved.components().count() > 1, "it is not in PATH");
                ensure!(allowed.any(|entry| resolve(entry) == resolved), "it is not in credentialPluginAllowlist");
            }
            _ => bail!("credentialPluginPolicy must be AllowAll, DenyAll or Allowlist"),
        }
        Ok(())
    }
}

/// Looks a bare name up in `PATH`. As in kubectl, symlinks are not followed.
pub fn resolve(program: &Path) -> PathBuf {
    let is_executable =
        |file: &PathBuf| file.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    let path = env::var_os("PATH").filter(|_| program.components().count() == 1);
    let found = path.iter().flat_map(env::split_paths).map(|dir| dir.join(program)).find(is_executable);
    found.unwrap_or_else(|| program.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_what_kubectl_allows() {
        let allowlist =
            |entry: &str| format!("credentialPluginPolicy: Allowlist\ncredentialPluginAllowlist: [{entry}]");
        let sh = resolve(Path::new("sh")).display().to_string();
        for (policy, program, expected) in [
            (String::new(), "sh", true),
            ("credentialPluginPolicy: AllowAll".to_owned(), "sh", true),
            ("credentialPluginPolicy: DenyAll".to_owned(), "sh", false),
            ("credentialPluginPolicy: denyall".to_owned(), "sh", false),
            ("credentialPluginPolicy: [".to_owned(), "sh", false),
            ("credentialPluginAllowlist: [{command: sh}]".to_owned(), "sh", false),
            (allowlist(""), "sh", false),
            (allowlist("{command: sh}"), "sh", true),
            (allowlist("{name: sh}"), &sh, true),
            (allowlist(&format!("{{command: {sh}}}")), "sh", true),
            (allowlist("{command: sh}"), "/tmp/sh", false),
            (allowlist("{command: not-in-path}"), "not-in-path", false),
        ] {
            let text = format!("apiVersion: kubectl.config.k8s.io/v1beta1\nkind: Preference\n{policy}\n");
            assert_eq!(check_file(&text, Path::new(program)).is_ok(), expected, "{policy} for {program}");
        }
        assert!(check_file("", Path::new("sh")).is_ok());
    }
}
