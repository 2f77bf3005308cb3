//! The format of an encrypted value. Pure: the caller supplies keys and nonces.
//!
//! It is `m8s:aesgcm:1:`, a four-byte data key ID, a nonce, the ciphertext and its tag. The store key is the associated
//! data, so a value cannot be moved to another key.

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, Nonce, UnboundKey};

pub const KEY_LEN: usize = 32;
pub const NONCE_LEN: usize = ring::aead::NONCE_LEN;

/// The prefix of this format.
const PREFIX: &[u8] = b"m8s:aesgcm:1:";
/// The prefix of all encrypted formats, including future ones. Plaintext is JSON and starts with a brace.
const COMMON_PREFIX: &[u8] = b"m8s:";
const ID_LEN: usize = size_of::<KeyId>();

/// Data key IDs start at 1 and are never reused.
pub type KeyId = u32;

/// An AES-256-GCM key.
pub struct Key(LessSafeKey);

impl Key {
    /// # Panics
    /// Never: any bytes of this length are a valid key.
    pub fn new(bytes: &[u8; KEY_LEN]) -> Self {
        Self(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, bytes).expect("the length is the algorithm's")))
    }

    /// Appends the nonce, the ciphertext and its tag. A nonce must never be used twice.
    ///
    /// # Panics
    /// For 64 GiB and more, which no value has.
    pub fn encrypt(&self, out: &mut Vec<u8>, nonce: [u8; NONCE_LEN], aad: &[u8], plain: &[u8]) {
        out.extend_from_slice(&nonce);
        let start = out.len();
        out.extend_from_slice(plain);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.0.seal_in_place_separate_tag(nonce, Aad::from(aad), &mut out[start..]);
        out.extend_from_slice(tag.expect("the value is not too long").as_ref());
    }

    /// Returns the plaintext, or `None` if the key, associated data or tag does not match.
    pub fn decrypt(&self, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut out = ciphertext.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = self.0.open_in_place(nonce, Aad::from(aad), &mut out).ok()?.len();
        out.truncate(length);
        Some(out)
    }
}

/// The encoding of a stored value.
#[derive(Debug, PartialEq, Eq)]
pub enum Form<'a> {
    Plain,
    Sealed {
        id: KeyId,
        /// For [`Key::decrypt`].
        sealed: &'a [u8],
    },
    /// Encrypted in an unknown format, or truncated.
    Unsupported,
}

/// Classifies a value. Reads only the first byte of plaintext.
#[inline]
pub fn form(value: &[u8]) -> Form<'_> {
    if value.first() != COMMON_PREFIX.first() || !value.starts_with(COMMON_PREFIX) {
        return Form::Plain;
    }
    match value.strip_prefix(PREFIX).and_then(|rest| rest.split_first_chunk::<ID_LEN>()) {
        Some((id, sealed)) => Form::Sealed { id: KeyId::from_be_bytes(*id), sealed },
        None => Form::Unsupported,
    }
}

/// Encrypts a value, bound to the store key `aad`.
pub fn seal(id: KeyId, key: &Key, nonce: [u8; NONCE_LEN], aad: &[u8], plain: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(PREFIX.len() + ID_LEN + NONCE_LEN + plain.len() + MAX_TAG_LEN);
    out.extend_from_slice(PREFIX);
    out.extend_from_slice(&id.to_be_bytes());
    key.encrypt(&mut out, nonce, aad, plain);
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const AAD: &[u8] = b"/registry/secrets/n/a";
    const PLAIN: &[u8] = br#"{"metadata":{"name":"a"},"data":{"k":"dg=="}}"#;

    fn key(byte: u8) -> Key {
        Key::new(&[byte; KEY_LEN])
    }

    fn open(key: &Key, aad: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        match form(value) {
            Form::Sealed { id: 7, sealed } => key.decrypt(aad, sealed),
            Form::Sealed { .. } | Form::Plain | Form::Unsupported => None,
        }
    }

    #[test]
    fn seal_and_open_round_trip() {
        for plain in [PLAIN, b"", b"{}", &[0; 100_000]] {
            let sealed = seal(7, &key(1), [3; NONCE_LEN], AAD, plain);
            assert_eq!(open(&key(1), AAD, &sealed).as_deref(), Some(plain));
            assert!(plain.len() < 16 || !sealed.windows(16).any(|w| w == &plain[..16]), "it is encrypted");
            assert_ne!(sealed, seal(7, &key(1), [4; NONCE_LEN], AAD, plain), "another nonce");
        }
    }

    #[test]
    fn decryption_fails_on_wrong_key_aad_or_tampering() {
        let sealed = seal(7, &key(1), [3; NONCE_LEN], AAD, PLAIN);
        assert_eq!(open(&key(2), AAD, &sealed), None, "another key");
        assert_eq!(open(&key(1), b"/registry/secrets/n/b", &sealed), None, "another store key");
        for length in 0..sealed.len() {
            assert_eq!(open(&key(1), AAD, &sealed[..length]), None, "cut to {length} bytes");
        }
        for index in 0..sealed.len() {
            let mut tampered = sealed.to_vec();
            tampered[index] ^= 1;
            assert_eq!(open(&key(1), AAD, &tampered), None, "changed at byte {index}");
        }
    }

    #[test]
    fn classifies_values() {
        let sealed = [PREFIX, &[0, 0, 1, 2], b"rest"].concat();
        for (value, want) in [
            (PLAIN, Form::Plain),
            (b"", Form::Plain),
            (b"m", Form::Plain),
            (b"mine", Form::Plain),
            (b"k8s\0protobuf", Form::Plain),
            (&sealed[..], Form::Sealed { id: 258, sealed: b"rest" }),
            (&sealed[..PREFIX.len() + 3], Form::Unsupported),
            (b"m8s:aesgcm:2:what is to come", Form::Unsupported),
        ] {
            assert_eq!(form(value), want, "{value:?}");
        }
    }
}
