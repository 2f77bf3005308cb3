//! Explains why a setting cannot be removed while others need it. The flags themselves enforce that. Pure.

use std::collections::BTreeSet;

use crate::{Values, plan::Server, values};

/// The prefix of some settings' names, and a setting that each of them needs.
const REQUIREMENTS: [(&str, &str); 7] = [
    ("backup-", "backup-repository"),
    ("oidc-", "oidc-issuer-url"),
    ("oidc-", "oidc-client-id"),
    ("acme-", "acme-email"),
    ("acme-eab-", "acme-eab-key-id"),
    ("acme-eab-", "acme-eab-hmac-key-file"),
    ("audit-webhook-", "audit-policy-file"),
];

/// Begins the command that [`check_change`] suggests. A client adds the flags that select its cluster.
pub const UNSET_COMMAND: &str = "minik8s settings unset";

/// Fails if a server's flags or offline changes remove a setting that another one needs. `data_dir_flag` is appended to
/// the command that it suggests.
pub fn check_start(server: &Server, data_dir_flag: &str) -> Result<(), String> {
    let Some((removed, dependents)) = unmet(&server.local.settings.effective(&server.local.own), &server.running)
    else {
        return Ok(());
    };
    Err(format!(
        "this start would remove {} from the cluster, which is needed by its settings {}: give the removed flags \
         again, or run `{UNSET_COMMAND} --offline {}{data_dir_flag}`",
        removed.join(", "),
        dependents.join(", "),
        dependents.join(" ")
    ))
}

/// Fails if an administrator's change removes a setting that another one needs.
pub fn check_change(before: &Values, after: &Values) -> Result<(), String> {
    let Some((removed, dependents)) = unmet(before, after) else { return Ok(()) };
    let (removed_list, dependent_list) = (removed.join(", "), dependents.join(", "));
    let mut names = BTreeSet::from_iter(dependents);
    names.extend(before.keys().filter(|name| !after.contains_key(*name)).map(String::as_str));
    Err(format!(
        "cannot remove {removed_list}, which is needed by the cluster's settings {dependent_list}: remove them \
         together with `{UNSET_COMMAND} {}`",
        Vec::from_iter(names).join(" ")
    ))
}

/// Returns the removed settings that are still needed, and the settings that need them.
fn unmet<'a>(before: &Values, after: &'a Values) -> Option<(Vec<&'static str>, Vec<&'a str>)> {
    let mut removed = BTreeSet::new();
    let mut dependents = BTreeSet::new();
    for (prefix, required) in REQUIREMENTS {
        if !before.contains_key(required) || after.contains_key(required) {
            continue;
        }
        for (name, value) in after {
            // A sealed passphrase becomes no flag.
            if name.starts_with(prefix) && !values::is_sealed(name, value) {
                removed.insert(required);
                dependents.insert(name.as_str());
            }
        }
    }
    (!removed.is_empty()).then(|| (Vec::from_iter(removed), Vec::from_iter(dependents)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::tests::parse;

    #[test]
    fn refusal_names_all_that_must_be_removed() {
        for (removed, kept, names) in [
            ("backup-repository=r", "backup-keep=11", "backup-keep backup-repository"),
            ("oidc-client-id=c", "oidc-issuer-url=u", "oidc-client-id oidc-issuer-url"),
            ("acme-email=e", "acme-directory=d encrypt=a", "acme-directory acme-email"),
            ("audit-policy-file=p", "audit-webhook-config-file=w", "audit-policy-file audit-webhook-config-file"),
        ] {
            let before = parse(&format!("{removed} {kept}"));
            let error = check_change(&before, &parse(kept)).unwrap_err();
            assert!(error.ends_with(&format!("`minik8s settings unset {names}`")), "{error}");
            assert_eq!(check_change(&before, &parse(removed)).is_ok(), !removed.starts_with("oidc-"), "{removed}");
            assert_eq!(check_change(&before, &Values::new()), Ok(()));
        }
    }
}
