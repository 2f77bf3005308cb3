//! The join token, which pins the cluster's CA. Pure.

use jiff::Timestamp;
use sha2::{Digest, Sha256};

use super::identity::{Identity, first_der};
use crate::Error;

/// `m8s1.<sha256 of the CA certificate>.<secret>`
pub struct Token {
    /// The whole token, which is sent as a bearer token. Empty if it only pins the CA.
    pub(super) text: String,
    pub(super) ca_hash: String,
}

impl Token {
    pub fn parse(text: &str) -> Result<Token, Error> {
        let text = text.trim();
        let mut parts = text.splitn(3, '.');
        match (parts.next(), parts.next(), parts.next()) {
            (Some("m8s1"), Some(hash), Some(secret))
                if hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_hexdigit()) && !secret.is_empty() =>
            {
                Ok(Token { ca_hash: hash.to_lowercase(), text: text.to_owned() })
            }
            _ => Err(Error::Refused(
                "the join token is not of the form m8s1.<hash>.<secret>: copy it whole, as the server prints it"
                    .to_owned(),
            )),
        }
    }

    /// Builds a secretless token from an unexpired identity. It only pins the cluster's CA.
    pub(super) fn for_identity(stored: &Identity, now: Timestamp) -> Option<Token> {
        let token = Token { text: String::new(), ca_hash: ca_hash(&stored.ca)? };
        stored.is_unexpired(now).then_some(token)
    }

    /// Whether the token pins one of the CAs with these hashes.
    pub fn pins_any(&self, ca_hashes: &[String]) -> bool {
        ca_hashes.contains(&self.ca_hash)
    }

    /// Whether the token pins this PEM CA.
    pub fn matches_ca(&self, ca_pem: &str) -> bool {
        ca_hash(ca_pem).is_some_and(|hash| hash == self.ca_hash)
    }
}

/// Returns the hash by which a token pins this PEM CA.
pub fn ca_hash(ca_pem: &str) -> Option<String> {
    first_der(ca_pem).map(|der| hex::encode(Sha256::digest(&der)))
}
