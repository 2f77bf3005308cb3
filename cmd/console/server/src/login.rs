//! One-time codes, and the session tokens that they are traded for.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use ring::{digest, rand};

const CODE_LIFETIME: Duration = Duration::from_secs(60);
/// Of codes and of tokens, far more than one user has tabs. The oldest is dropped first.
const MAX_SECRETS: usize = 256;

/// Secrets are compared by hash, so that the time of a comparison reveals nothing about them.
type Hash = Vec<u8>;

#[derive(Default)]
pub struct Logins {
    /// Each with its expiry.
    codes: VecDeque<(Hash, Instant)>,
    tokens: VecDeque<Hash>,
}

impl Logins {
    pub fn add_code(&mut self, code: &str, now: Instant) {
        self.codes.push_front((hash(code), now + CODE_LIFETIME));
        self.codes.truncate(MAX_SECRETS);
    }

    /// Uses up `code`, and accepts `token` from now on. Returns false if the code is not valid.
    pub fn redeem(&mut self, code: &str, token: &str, now: Instant) -> bool {
        let code = hash(code);
        let Some(index) = self.codes.iter().position(|(known, expiry)| *known == code && now < *expiry) else {
            return false;
        };
        self.codes.remove(index);
        self.tokens.push_front(hash(token));
        self.tokens.truncate(MAX_SECRETS);
        true
    }

    pub fn accepts(&self, token: &str) -> bool {
        self.tokens.contains(&hash(token))
    }
}

/// Returns 128 random bits in hexadecimal, which is valid in a URL and in a WebSocket subprotocol.
pub fn random_secret() -> String {
    let bytes = rand::generate(&rand::SystemRandom::new()).expect("the kernel provides random bytes").expose();
    format!("{:032x}", u128::from_ne_bytes(bytes))
}

fn hash(secret: &str) -> Hash {
    digest::digest(&digest::SHA256, secret.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_works_once_and_expires() {
        let (mut logins, now) = (Logins::default(), Instant::now());
        logins.add_code("a", now);
        logins.add_code("b", now);
        assert!(!logins.redeem("c", "guessed", now));
        assert!(logins.redeem("a", "first", now + CODE_LIFETIME / 2));
        assert!(!logins.redeem("a", "second", now));
        assert!(!logins.redeem("b", "late", now + CODE_LIFETIME));
        for token in ["first", "guessed", "second", "late", "b", ""] {
            assert_eq!(logins.accepts(token), token == "first", "{token}");
        }
    }
}
