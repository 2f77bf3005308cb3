//! Compares, changes and shows values. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::cluster_api::cluster_settings::{Difference, ShownValue};
use ring::digest::SHA256;

use crate::{
    Value, Values,
    table::{self, Content, Effect},
};

/// New values by name. `None` is the default.
pub type Changes = BTreeMap<String, Option<Value>>;

/// Enough to tell the few values of one setting apart.
const SHOWN_DIGEST_CHARS: usize = 8;

pub fn of_texts(texts: impl IntoIterator<Item = impl Into<String>>) -> Value {
    Value { texts: texts.into_iter().map(Into::into).collect(), files: BTreeMap::new() }
}

pub fn apply(values: &mut Values, changes: &Changes) {
    for (name, value) in changes {
        match value {
            Some(value) => values.insert(name.clone(), value.clone()),
            None => values.remove(name),
        };
    }
}

/// Returns the changes that turn `from` into `to`.
pub fn changes_between(from: &Values, to: &Values) -> Changes {
    let names = from.keys().chain(to.keys()).filter(|name| from.get(*name) != to.get(*name));
    names.map(|name| (name.clone(), to.get(name).cloned())).collect()
}

/// Whether a server that runs with `from` must start again to run with `to`.
pub fn needs_restart(from: &Values, to: &Values) -> bool {
    changes_between(from, to).keys().any(|name| {
        let has_file = |values: &Values| values.get(name).is_some_and(|value| !is_sealed(name, value));
        let is_reloaded = table::effect(name) == Some(Effect::Reload) && has_file(from) && has_file(to);
        !is_reloaded && name != table::REGISTRIES
    })
}

pub fn is_passphrase(name: &str) -> bool {
    table::content(name) == Some(Content::Passphrase)
}

/// Whether this stands for a passphrase that the server cannot open. Its text is then a fingerprint.
pub fn is_sealed(name: &str, value: &Value) -> bool {
    is_passphrase(name) && value.files.is_empty()
}

pub fn is_set(name: &str) -> bool {
    table::content(name) == Some(Content::Set)
}

/// The items of a [`Content::Set`].
pub fn items(value: Option<&Value>) -> BTreeSet<&str> {
    value.into_iter().flat_map(|value| &value.texts).map(String::as_str).collect()
}

/// The inverse of [`items`].
pub fn of_items(items: BTreeSet<&str>) -> Option<Value> {
    (!items.is_empty()).then(|| of_texts(items))
}

/// SHA-256, in hexadecimal.
pub fn digest(bytes: &[u8]) -> String {
    hex::encode(ring::digest::digest(&SHA256, bytes))
}

/// Never call it for a passphrase, which could be guessed from the result.
pub(crate) fn digest_of(value: &Value) -> String {
    let parts = value.texts.iter().chain(value.files.values());
    digest(String::from_iter(parts.map(|part| digest(part.as_bytes()))).as_bytes())
}

pub fn show(name: &str, value: &Value) -> ShownValue {
    if table::is_credential(name) {
        ShownValue::Credential
    } else if table::format(name).is_some() {
        ShownValue::File { digest: digest_of(value)[..SHOWN_DIGEST_CHARS].to_owned() }
    } else {
        ShownValue::Texts(value.texts.clone())
    }
}

pub fn differences(from: &Values, changes: &Changes) -> Vec<Difference> {
    let difference = |(name, to): (&String, &Option<Value>)| Difference {
        name: name.clone(),
        from: from.get(name).map(|value| show(name, value)),
        to: to.as_ref().map(|value| show(name, value)),
    };
    changes.iter().map(difference).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Parses `name=a,b other=c`. A file has its text as content, and `?` is a sealed passphrase.
    pub fn parse(text: &str) -> Values {
        let entry = |pair: &str| {
            let (name, text) = pair.split_once('=').expect("NAME=VALUE");
            let value = match table::format(name) {
                Some(_) if text != "?" => crate::files::of_content(name, text.as_bytes()),
                _ => of_texts(text.split(',')),
            };
            (name.to_owned(), value)
        };
        text.split_whitespace().map(entry).collect()
    }

    #[test]
    fn only_new_content_of_a_reloaded_file_needs_no_restart() {
        for (from, to, expected) in [
            ("encrypt=a", "encrypt=a", false),
            ("encrypt=a", "encrypt=b", true),
            ("audit-policy-file=a", "audit-policy-file=b", false),
            ("audit-policy-file=a", "", true),
            ("scheduler-config=a", "scheduler-config=b", true),
            ("", "registries=a", false),
            ("backup-passphrase-file=a", "backup-passphrase-file=b", false),
            ("backup-passphrase-file=?", "backup-passphrase-file=b", true),
        ] {
            assert_eq!(needs_restart(&parse(from), &parse(to)), expected, "{from} to {to}");
        }
    }

    #[test]
    fn credentials_and_unknown_settings_are_not_shown() {
        for (name, value) in parse("etcd-s3-secret-key=a registries=a snapshot-passphrase-file=a of-the-future=a") {
            assert_eq!(show(&name, &value), ShownValue::Credential, "{name}");
        }
    }
}
