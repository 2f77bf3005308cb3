//! Bootstrap tokens (`ID.SECRET`), backed by Secrets in `kube-system`. Pure.
//! <https://kubernetes.io/docs/reference/access-authn-authz/bootstrap-tokens/>

use api::{
    json::str_field,
    meta::{self, time},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;

use crate::{
    pki::same_secret,
    request::user::{AUTHENTICATED, Identity},
};

pub const NAMESPACE: &str = "kube-system";
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
pub const USER_PREFIX: &str = "system:bootstrap:";
/// The group of every bootstrap token, and the required prefix of extra groups.
const GROUP: &str = "system:bootstrappers";

pub struct BootstrapToken<'a> {
    id: &'a str,
    secret: &'a str,
}

impl<'a> BootstrapToken<'a> {
    /// Returns `None` for any other token format.
    pub fn read(token: &'a str) -> Option<BootstrapToken<'a>> {
        let (id, secret) = token.split_once('.')?;
        let is_lower_alphanumeric =
            |part: &str| part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        (id.len() == 6 && secret.len() == 16 && is_lower_alphanumeric(id) && is_lower_alphanumeric(secret))
            .then_some(BootstrapToken { id, secret })
    }

    pub fn secret_name(&self) -> String {
        format!("bootstrap-token-{}", self.id)
    }

    /// Validates the token against its Secret at `now` (Unix seconds).
    pub fn identity(&self, secret: &Value, now: i64) -> Option<Identity> {
        // A missing key reads as empty; only an undecodable value is `None`.
        let data = |key: &str| String::from_utf8(BASE64_STANDARD.decode(str_field(&secret["data"], key)).ok()?).ok();
        let matches = data("token-id")? == self.id && same_secret(self.secret, &data("token-secret")?);
        let is_for_authentication =
            str_field(secret, "type") == SECRET_TYPE && data("usage-bootstrap-authentication")? == "true";
        let expiration = data("expiration")?;
        let is_unexpired = expiration.is_empty() || time::parse(&expiration).is_some_and(|expiration| now < expiration);
        if !(matches && is_for_authentication && is_unexpired) || meta::deletion_timestamp(secret).is_some() {
            return None;
        }
        let mut groups = vec![GROUP.to_owned()];
        for group in data("auth-extra-groups")?.split(',').filter(|group| !group.is_empty()) {
            // A group that is not `system:bootstrappers:NAME` invalidates the token.
            group.strip_prefix(GROUP)?.strip_prefix(':').filter(|rest| !rest.is_empty())?;
            groups.push(group.to_owned());
        }
        groups.push(AUTHENTICATED.to_owned());
        Some(Identity { user: format!("{USER_PREFIX}{}", self.id), groups, ..Identity::default() })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn token_is_validated_against_secret() {
        let token = BootstrapToken::read("abcdef.0123456789abcdef").unwrap();
        let default_groups = "system:bootstrappers system:authenticated";
        for (key, value, expected) in [
            ("description", "", Some(default_groups)),
            ("token-id", "other1", None),
            ("token-secret", "0123456789abcdee", None),
            ("usage-bootstrap-authentication", "false", None),
            // The token is checked at Unix time 100, which is 00:01:40.
            ("expiration", "1970-01-01T00:01:41Z", Some(default_groups)),
            ("expiration", "1970-01-01T00:01:40Z", None),
            ("expiration", "tomorrow", None),
            ("auth-extra-groups", "system:masters", None),
            (
                "auth-extra-groups",
                "system:bootstrappers:rack",
                Some("system:bootstrappers system:bootstrappers:rack system:authenticated"),
            ),
        ] {
            let mut secret = json!({"type": SECRET_TYPE, "data": {}});
            let fields =
                [("token-id", token.id), ("token-secret", token.secret), ("usage-bootstrap-authentication", "true")];
            for (key, value) in fields.into_iter().chain([(key, value)]) {
                secret["data"][key] = BASE64_STANDARD.encode(value).into();
            }
            let groups = token.identity(&secret, 100).map(|identity| identity.groups.join(" "));
            assert_eq!(groups.as_deref(), expected, "{key}: {value}");
            secret["type"] = "Opaque".into();
            assert_eq!(token.identity(&secret, 100), None);
        }
        assert!(
            ["abcdef.0123", "ABCDEF.0123456789abcdef", "a/../b.0123456789abcdef"]
                .map(BootstrapToken::read)
                .iter()
                .all(Option::is_none)
        );
    }
}
