//! The values that servers and joining machines derive from a shared secret. `docs/design/trust.md` describes the
//! protocol. Pure.

use std::{fmt, num::NonZeroU32};

use ring::{hmac, pbkdf2};

use crate::pki::same_secret;

/// The query parameter of `/cacerts` that asks for proofs.
pub const PROOF_PARAMETER: &str = "proof";
/// The response header with one proof per secret of the server, comma-separated.
pub const PROOF_HEADER: &str = "minik8s-proof-v1";
/// A server has at most three secrets. Each further proof would be a guess for a false server.
const MAX_PROOFS: usize = 3;
/// Takes the place of a token's ID in a token that is derived from a shared secret.
pub(crate) const TOKEN_ID: &str = "shared";
/// Fixed by the protocol version, so that a false server can neither lower nor raise it.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();

/// The secrets that a server accepts besides its tokens.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SharedSecrets {
    /// Joins servers and agents.
    pub server: Option<String>,
    /// Joins only agents.
    pub agent: Option<String>,
}

impl fmt::Debug for SharedSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedSecrets").finish_non_exhaustive()
    }
}

/// A shared secret, bound to one CA. Neither field can be computed from the other.
#[derive(Clone)]
pub struct BoundSecret {
    /// Public: shows that a holder of the secret vouches for the CA.
    pub proof: String,
    /// A join token that pins the CA.
    pub token: String,
}

impl BoundSecret {
    /// Slow by design: call it on a thread that may block.
    pub fn derive(secret: &str, ca_hash: &str) -> BoundSecret {
        let (salt, mut key) = (format!("minik8s shared secret v1 {ca_hash}"), [0; 32]);
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, salt.as_bytes(), secret.as_bytes(), &mut key);
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        let expand = |label: &str| hex::encode(hmac::sign(&key, label.as_bytes()).as_ref());
        BoundSecret { proof: expand("proof"), token: format!("m8s1.{ca_hash}.{TOKEN_ID}.{}", expand("token")) }
    }

    /// Whether the value of a [`PROOF_HEADER`] has this secret's proof.
    pub fn is_proven_by(&self, header: &str) -> bool {
        header.split(',').take(MAX_PROOFS).any(|proof| same_secret(proof.trim(), &self.proof))
    }
}
