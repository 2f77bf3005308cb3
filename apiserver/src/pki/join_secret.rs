//! The secrets with which agents and servers join, and the tokens that are derived from them. Pure.
//!
//! | what | form |
//! |---|---|
//! | a permanent token | `m8s1.<sha256 of the CA>.<secret>` |
//! | a seed | `m8s1.<sha256 of the CA>.seed.<secret>` |
//! | a derived agent token | `m8s1.<sha256 of the CA>.<expiry in Unix seconds>.<MAC>` |
//! | a derived server token | the same, and `.<snapshot passphrase>` |
//!
//! Invariant: a seed never joins. A release that knows only permanent tokens rejects a file with any other form.

use api::cluster_api::TokenRole;
use ring::hmac;

use super::same_secret;

/// The expiry of a permanent token: the start of the year 9999, which every release can format.
pub const NEVER: i64 = 253_370_764_800;
const DAY_SECONDS: i64 = 24 * 3600;
/// The token in a file is valid for at least six days after it was read.
const FILE_TOKEN_DAYS: i64 = 7;

#[derive(Clone, PartialEq, Eq)]
pub struct JoinSecret {
    pub ca_hash: String,
    pub secret: String,
    /// Otherwise it is a permanent token.
    pub is_seed: bool,
}

impl JoinSecret {
    pub fn parse(text: &str) -> Option<JoinSecret> {
        let (ca_hash, secret, is_seed) = match text.trim().split('.').collect::<Vec<_>>()[..] {
            ["m8s1", ca_hash, secret] => (ca_hash, secret, false),
            ["m8s1", ca_hash, "seed", secret] => (ca_hash, secret, true),
            _ => return None,
        };
        (!secret.is_empty()).then(|| JoinSecret { ca_hash: ca_hash.to_owned(), secret: secret.to_owned(), is_seed })
    }

    pub fn encode(&self) -> String {
        let marker = if self.is_seed { "seed." } else { "" };
        format!("m8s1.{}.{marker}{}", self.ca_hash, self.secret)
    }

    /// The content of the role's token file.
    pub fn file_token(&self, role: TokenRole, now: i64) -> String {
        if self.is_seed { self.derive(role, self.file_expiry(now)) } else { self.encode() }
    }

    /// On a day boundary, so that the files of all servers are equal.
    pub fn file_expiry(&self, now: i64) -> i64 {
        if self.is_seed { (now.div_euclid(DAY_SECONDS) + FILE_TOKEN_DAYS) * DAY_SECONDS } else { NEVER }
    }

    /// An agent token for display. It is short-lived, because it ends up in shell histories and chats.
    pub fn one_day_token(&self, now: i64) -> String {
        self.derive(TokenRole::Agent, now + DAY_SECONDS)
    }

    /// Returns `None` unless `presented` is a token of this secret, which is that of `role`.
    pub fn expiry_of(&self, role: TokenRole, presented: &str) -> Option<i64> {
        if !self.is_seed && same_secret(presented, &self.encode()) {
            return Some(NEVER);
        }
        let expiry = presented.split('.').nth(2)?.parse().ok()?;
        same_secret(presented, &self.derive(role, expiry)).then_some(expiry)
    }

    /// A derived token is recomputed instead of stored, so it ends with its secret.
    fn derive(&self, role: TokenRole, expiry: i64) -> String {
        let token = format!("m8s1.{}.{expiry}.{}", self.ca_hash, mac(&self.encode(), &expiry.to_be_bytes()));
        match role {
            TokenRole::Agent => token,
            TokenRole::Server => format!("{token}.{}", self.stable_part()),
        }
    }

    fn stable_part(&self) -> String {
        mac(&self.secret, b"the passphrase of snapshots")
    }
}

/// Returns the passphrase with which a server token seals snapshots. It is the same for a seed and all its tokens. Any
/// other text is its own passphrase.
pub fn snapshot_passphrase(token: &str) -> String {
    if let Some(seed) = JoinSecret::parse(token).filter(|secret| secret.is_seed) {
        return seed.stable_part();
    }
    derived_passphrase(token).unwrap_or(token.trim()).to_owned()
}

/// Returns `None` unless `token` has the form of a derived server token.
pub fn derived_passphrase(token: &str) -> Option<&str> {
    match token.trim().split('.').collect::<Vec<_>>()[..] {
        ["m8s1", _, _, _, passphrase] if !passphrase.is_empty() => Some(passphrase),
        _ => None,
    }
}

fn mac(key: &str, message: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
    hex::encode(&hmac::sign(&key, message).as_ref()[..16])
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn secret(text: &str) -> JoinSecret {
        JoinSecret::parse(text).expect(text)
    }

    #[test]
    fn seed_is_no_token() {
        let (seed, permanent) = (secret("m8s1.ab.seed.s3cret\n"), secret("m8s1.ab.s3cret"));
        for role in [TokenRole::Agent, TokenRole::Server] {
            let (token, expiry) = (seed.file_token(role, NOW), seed.file_expiry(NOW));
            assert!(!token.contains("s3cret") && JoinSecret::parse(&token).is_none(), "{token}");
            assert!((NOW + 6 * DAY_SECONDS..=NOW + 7 * DAY_SECONDS).contains(&expiry) && expiry % DAY_SECONDS == 0);
            assert_eq!(seed.expiry_of(role, &token), Some(expiry));
            let extended = token.replace(&expiry.to_string(), &(expiry + 1).to_string());
            for refused in [seed.encode(), permanent.encode(), permanent.one_day_token(NOW), extended] {
                assert_eq!(seed.expiry_of(role, &refused), None, "{refused}");
            }
            assert_eq!(permanent.file_token(role, NOW), "m8s1.ab.s3cret");
            assert_eq!(permanent.expiry_of(role, "m8s1.ab.s3cret"), Some(NEVER));
        }
    }

    #[test]
    fn all_tokens_of_a_seed_have_one_passphrase() {
        let seed = secret("m8s1.ab.seed.s3cret");
        let passphrase = snapshot_passphrase(&seed.encode());
        assert_ne!(passphrase, snapshot_passphrase("m8s1.ab.seed.other"));
        for (token, expected) in [
            (seed.file_token(TokenRole::Server, NOW) + "\n", passphrase.as_str()),
            (seed.file_token(TokenRole::Server, 0), passphrase.as_str()),
            (passphrase.clone(), passphrase.as_str()),
            (" m8s1.ab.s3cret\n".to_owned(), "m8s1.ab.s3cret"),
            ("a.shared.secret.with.dots".to_owned(), "a.shared.secret.with.dots"),
        ] {
            assert_eq!(snapshot_passphrase(&token), expected, "{token}");
        }
    }
}
