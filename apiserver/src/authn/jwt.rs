//! Parses a JSON Web Token without verifying it.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::Value;

/// Longer tokens are rejected unparsed.
const MAX_TOKEN_BYTES: usize = 32 << 10;

pub struct Jwt<'t> {
    pub header: Value,
    pub claims: Value,
    /// The signed bytes. The verifier, never the token alone, chooses the algorithm.
    pub message: &'t [u8],
    pub signature: Vec<u8>,
}

impl Jwt<'_> {
    pub fn read(token: &str) -> Option<Jwt<'_>> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let decode = |text: &str| BASE64_URL_SAFE_NO_PAD.decode(text).ok();
        let json = |text: &str| serde_json::from_slice(&decode(text)?).ok();
        Some(Jwt {
            header: json(header)?,
            claims: json(claims)?,
            message: message.as_bytes(),
            signature: decode(signature)?,
        })
    }
}
