//! Image pull authentication: matches imagePullSecrets entries to an image. Pure.
//! <https://kubernetes.io/docs/concepts/containers/images/#config-json>

use std::cmp::Reverse;

use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use image::{Auth, PullSecret, Reference};
use serde_json::Value;
use shared::image::pattern::matching_entries;

/// Each costs an attempt to pull, and one Secret has room for tens of thousands.
const MAX_CREDENTIALS: usize = 100;

/// Returns the matching credentials from Docker config files, given with their Secret UIDs, most specific first. One
/// registry may have several entries for different paths.
pub fn for_image(files: &[(String, Vec<u8>)], image: &Reference) -> Vec<PullSecret> {
    let matching_secrets = |(uid, file): &(String, Vec<u8>)| {
        let uid = uid.clone();
        entries(file, image)
            .into_iter()
            .map(move |(length, auth)| (length, PullSecret { uid: Some(uid.clone()), auth }))
    };
    let mut found: Vec<(usize, PullSecret)> = files.iter().flat_map(matching_secrets).collect();
    found.sort_by_key(|(length, _)| Reverse(*length));
    let mut secrets: Vec<PullSecret> = Vec::new();
    for (_, secret) in found {
        if secrets.len() < MAX_CREDENTIALS && !secrets.iter().any(|other| other.auth == secret.auth) {
            secrets.push(secret);
        }
    }
    secrets
}

/// Returns a file's credentials for an image, each with the length of the path that it matches.
fn entries(file: &[u8], image: &Reference) -> Vec<(usize, Auth)> {
    let file: Value = serde_json::from_slice(file).unwrap_or_default();
    matching_entries(&file, image).into_iter().filter_map(|(length, entry)| Some((length, auth(entry)?))).collect()
}

fn auth(entry: &Value) -> Option<Auth> {
    // Go matches field names case-insensitively, and some tools capitalize them.
    let text = |name: &str| {
        let mut fields = entry.as_object()?.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
        fields.find_map(|(_, value)| value.as_str().filter(|text| !text.is_empty())).map(str::to_owned)
    };
    if let Some(token) = text("registrytoken") {
        return Some(Auth::Bearer(token));
    }
    // With an identity token, `auth` holds no real password.
    if let Some(token) = text("identitytoken") {
        return Some(Auth::Identity(token));
    }
    let Some(encoded) = text("auth") else {
        return Some(Auth::Basic { username: text("username")?, password: text("password")? });
    };
    // Some tools omit base64 padding.
    let decoded = String::from_utf8(STANDARD_NO_PAD.decode(encoded.trim().trim_end_matches('=')).ok()?).ok()?;
    let (username, password) = decoded.split_once(':')?;
    Some(Auth::Basic { username: username.to_owned(), password: password.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_field_wins_and_keys_ignore_case() {
        let basic = Some(Auth::Basic { username: "a".into(), password: "b".into() });
        assert_eq!(auth(&serde_json::json!({"auth": "YTpi", "username": "old", "password": "old"})), basic);
        assert_eq!(auth(&serde_json::json!({"Username": "a", "Password": "b"})), basic);
    }

    #[test]
    fn matches_most_specific_entry_first() {
        // In base64, `dXNlcjpwYXNz` is `user:pass`, `YTpi` is `a:b`, and `dGVhbTpwOnE` is `team:p:q`.
        let files = [
            br#"{"auths": {
                "https://index.docker.io/v1/": {"auth": "dXNlcjpwYXNz"},
                "registry.example.org:5000": {"username": "u", "password": "p"},
                "ghcr.io": {"username": "all", "password": "p"},
                "ghcr.io/team/web": {"username": "web", "password": "p"}
            }}"#
            .to_vec(),
            br#"{"ghcr.io": {"username": "second", "password": "p"}, "*.azurecr.io": {"auth": "YTpi"}}"#.to_vec(),
            br#"{"auths": {"own.azurecr.io": {"auth": "MDA6", "identitytoken": "refresh-token"}}}"#.to_vec(),
            br#"{"auths": {"ghcr.io/team": {"auth": "dGVhbTpwOnE"}, "https://ghcr.io/v2/": {"username": "all", "password": "p"}}}"#.to_vec(),
            b"nonsense".to_vec(),
        ]
        .map(|file| (String::new(), file));
        for (image, expected) in [
            ("nginx", &["user pass"][..]),
            ("registry.example.org:5000/x", &["u p"]),
            ("registry.example.org/x", &[]),
            ("quay.io/x", &[]),
            ("ghcr.io/other/x", &["all p", "second p"]),
            ("ghcr.io/team/web", &["web p", "team p:q", "all p", "second p"]),
            ("mine.azurecr.io/x", &["a b"]),
            ("own.azurecr.io/x", &["a b", "refresh-token"]),
            ("a.b.azurecr.io/x", &[]),
        ] {
            let found = for_image(&files, &Reference::parse(image).expect("a name"));
            let credentials = found.iter().map(|secret| match &secret.auth {
                Auth::Basic { username, password } => format!("{username} {password}"),
                Auth::Bearer(token) | Auth::Identity(token) => token.clone(),
            });
            assert_eq!(credentials.collect::<Vec<_>>(), expected, "{image}");
        }
    }

    #[test]
    fn auths_key_matches_in_any_case() {
        let file = br#"{"Auths": {"ghcr.io": {"auth": "YTpi"}}}"#;
        assert_eq!(entries(file, &Reference::parse("ghcr.io/x").expect("a name")).len(), 1);
    }

    #[test]
    fn bounds_credentials_for_one_image() {
        let file = |number: usize| serde_json::json!({"ghcr.io": {"registrytoken": number.to_string()}}).to_string();
        let files: Vec<_> = (0..=MAX_CREDENTIALS).map(|number| (String::new(), file(number).into_bytes())).collect();
        assert_eq!(for_image(&files, &Reference::parse("ghcr.io/x").expect("a name")).len(), MAX_CREDENTIALS);
    }
}
