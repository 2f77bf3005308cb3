//! Keeps the passphrases of backups and snapshots out of the record, which every snapshot can decrypt.
//!
//! The record has only a passphrase's fingerprint, and each current passphrase encrypted under each other one. Both
//! take a key that is as slow to derive as that of a snapshot.

use std::num::NonZeroU32;

use base64::{Engine, prelude::BASE64_STANDARD};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    pbkdf2,
    rand::{SecureRandom, SystemRandom},
};
use serde::{Deserialize, Serialize};

use crate::{Error, Result, Value, Values, values};

const ITERATIONS: NonZeroU32 = NonZeroU32::new(if cfg!(test) { 1 } else { 600_000 }).unwrap();
const KEY_LEN: usize = 32;
const SALT_LEN: usize = 16;
/// More than a record has fingerprints of current and former passphrases.
const MAX_ENTRIES: usize = 64;

/// The passphrases that one server knows, with their keys. It is in no snapshot.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Keyring(Vec<Entry>);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    salt: String,
    /// The file's content, in base64.
    content: String,
    key: [u8; KEY_LEN],
}

/// The part of the stored record that only this module reads.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Vault {
    /// Empty until the record is first written.
    salt: String,
    wrapped: Vec<Wrapped>,
}

/// One passphrase, encrypted under another.
#[derive(Clone, Serialize, Deserialize)]
struct Wrapped {
    /// The fingerprints of both.
    of: String,
    under: String,
    /// The nonce, the ciphertext and its tag, in base64.
    sealed: String,
}

/// Returns the passphrases among `values` that are not sealed, for [`crate::codec::decode`].
pub fn passphrases(values: &Values) -> Vec<String> {
    let passphrases = values.iter().filter(|(name, _)| values::is_passphrase(name));
    passphrases.filter_map(|(name, value)| value.files.get(name).cloned()).collect()
}

impl Keyring {
    /// Learns `candidates`, and the passphrases that the known ones decrypt.
    pub(crate) fn learn_all(&mut self, vault: &Vault, candidates: &[String]) {
        for content in candidates {
            self.learn(&vault.salt, content);
        }
        for Wrapped { of, under, sealed } in &vault.wrapped {
            if self.find(of).is_none()
                && let Some(content) = self.find(under).and_then(|entry| entry.decrypt(sealed))
            {
                self.learn(&vault.salt, &content);
            }
        }
    }

    /// The content of each passphrase's file, the latest first.
    pub(crate) fn contents(&self) -> impl Iterator<Item = Vec<u8>> {
        self.0.iter().rev().filter_map(|entry| BASE64_STANDARD.decode(&entry.content).ok())
    }

    /// Replaces a fingerprint with its passphrase, if that is known.
    pub(crate) fn open(&self, name: &str, value: &mut Value) {
        if values::is_sealed(name, value)
            && let Some(entry) = value.texts.first().and_then(|fingerprint| self.find(fingerprint))
        {
            *value = Value { texts: vec![name.to_owned()], files: [(name.to_owned(), entry.content.clone())].into() };
        }
    }

    /// Replaces a passphrase with its fingerprint.
    pub(crate) fn seal(&mut self, vault: &Vault, name: &str, value: &mut Value) {
        if values::is_passphrase(name)
            && let Some(content) = value.files.get(name)
        {
            let fingerprint = self.learn(&vault.salt, content);
            *value = values::of_texts([fingerprint]);
        }
    }

    /// Makes each of the passphrases among `sealed_values` open the others, as far as they are known.
    pub(crate) fn wrap_current(&self, vault: &mut Vault, sealed_values: &Values) -> Result<()> {
        let passphrases = sealed_values.iter().filter(|(name, _)| values::is_passphrase(name));
        let current = Vec::from_iter(passphrases.filter_map(|(_, value)| value.texts.first()));
        vault.wrapped.retain(|wrapped| current.contains(&&wrapped.of) && current.contains(&&wrapped.under));
        for &of in &current {
            for &under in current.iter().filter(|under| **under != of) {
                if !vault.wrapped.iter().any(|wrapped| wrapped.of == *of && wrapped.under == *under)
                    && let (Some(inner), Some(outer)) = (self.find(of), self.find(under))
                {
                    let sealed = outer.encrypt(&inner.content)?;
                    vault.wrapped.push(Wrapped { of: of.clone(), under: under.clone(), sealed });
                }
            }
        }
        Ok(())
    }

    /// Returns the fingerprint. For a new passphrase, that takes a few tenths of a second.
    fn learn(&mut self, salt: &str, content: &str) -> String {
        if let Some(entry) = self.0.iter().find(|entry| entry.salt == salt && entry.content == content) {
            return entry.fingerprint();
        }
        let mut key = [0; KEY_LEN];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, salt.as_bytes(), content.as_bytes(), &mut key);
        let entry = Entry { salt: salt.to_owned(), content: content.to_owned(), key };
        let fingerprint = entry.fingerprint();
        self.0.push(entry);
        if self.0.len() > MAX_ENTRIES {
            self.0.remove(0);
        }
        fingerprint
    }

    fn find(&self, fingerprint: &str) -> Option<&Entry> {
        self.0.iter().find(|entry| entry.fingerprint() == fingerprint)
    }
}

impl Vault {
    /// Returns a copy that has a salt.
    pub(crate) fn salted(&self) -> Result<Vault> {
        let salt = if self.salt.is_empty() { hex::encode(random::<SALT_LEN>()?) } else { self.salt.clone() };
        Ok(Vault { salt, wrapped: self.wrapped.clone() })
    }
}

impl Entry {
    fn fingerprint(&self) -> String {
        values::digest(&self.key)
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.key).expect("the length is the algorithm's"))
    }

    fn encrypt(&self, content: &str) -> Result<String> {
        let nonce = random::<NONCE_LEN>()?;
        let mut sealed = content.as_bytes().to_vec();
        self.cipher()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
            .expect("a passphrase is not too long");
        Ok(BASE64_STANDARD.encode([&nonce[..], &sealed[..]].concat()))
    }

    fn decrypt(&self, sealed: &str) -> Option<String> {
        let sealed = BASE64_STANDARD.decode(sealed).ok()?;
        let (nonce, ciphertext) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut buffer = ciphertext.to_vec();
        let content =
            self.cipher().open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut buffer).ok()?;
        String::from_utf8(content.to_vec()).ok()
    }
}

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| Error::Random)?;
    Ok(bytes)
}
