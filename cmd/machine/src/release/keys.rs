//! The minisign public keys that a machine trusts. They come from its binary or its files, never from the API.

use std::path::{Path, PathBuf};

use api::cluster_api::upgrade::SignedRelease;
use base64::{Engine, engine::general_purpose::STANDARD};
use minisign_verify::{PublicKey, Signature};
use reporting::{Context, Result, bail, ensure};

use super::{CHECKSUMS_FILE, Release, SIGNATURE_FILE};

/// A key or a signature starts with the algorithm's name, followed by the key's ID.
const ALGORITHM_BYTES: usize = 2;

/// The key that was given to this build, in base64.
pub fn publisher_key() -> Option<&'static str> {
    option_env!("MINIK8S_PUBLISHER_KEY").map(str::trim).filter(|key| !key.is_empty())
}

#[derive(Clone, Debug)]
pub struct Keys(Vec<Key>);

#[derive(Clone, Debug)]
struct Key {
    id: String,
    public: PublicKey,
}

impl Keys {
    /// Reads the files of `--release-key`, which replace the publisher's key.
    pub fn load(files: &[PathBuf]) -> Result<Keys> {
        if let Some(text) = publisher_key().filter(|_| files.is_empty()) {
            let key = Key::parse(text).context("this build's publisher key is invalid: set --release-key")?;
            return Ok(Keys(vec![key]));
        }
        let read = |file: &PathBuf| Key::read(file).with_context(|| format!("--release-key {}", file.display()));
        Ok(Keys(files.iter().map(read).collect::<Result<_>>()?))
    }

    pub fn ids(&self) -> Vec<String> {
        self.0.iter().map(|key| key.id.clone()).collect()
    }

    pub fn verify(&self, signed: &SignedRelease) -> Result<Release> {
        ensure!(!self.0.is_empty(), "cannot verify the signature: this build has no publisher key; set --release-key");
        let signer = signed.signature.lines().nth(1).and_then(key_id);
        let (Ok(signature), Some(signer)) = (Signature::decode(&signed.signature), signer) else {
            bail!("{SIGNATURE_FILE} is not a minisign signature");
        };
        let Some(key) = self.0.iter().find(|key| key.id == signer) else {
            bail!(
                "the signature is by the untrusted key {signer} (trusted: {}): check where the release comes from, \
                 and see --release-key",
                self.ids().join(", ")
            );
        };
        let allow_legacy = false;
        ensure!(
            key.public.verify(signed.checksums.as_bytes(), &signature, allow_legacy).is_ok(),
            "the signature of {CHECKSUMS_FILE} is invalid: the release is damaged or has been changed"
        );
        Release::parse(signed, &key.id)
    }
}

impl Key {
    fn read(file: &Path) -> Result<Key> {
        Key::parse(&input::read(file)?).context("expected one minisign public key, as in minisign.pub")
    }

    /// The comment line is optional.
    fn parse(text: &str) -> Option<Key> {
        let is_key = |line: &&str| !line.is_empty() && !line.starts_with("untrusted comment:");
        let lines: Vec<&str> = text.lines().map(str::trim).filter(is_key).collect();
        let [line] = lines[..] else { return None };
        Some(Key { id: key_id(line)?, public: PublicKey::from_base64(line).ok()? })
    }
}

/// Formats the ID in an encoded key or signature as minisign does.
fn key_id(encoded: &str) -> Option<String> {
    let bytes = STANDARD.decode(encoded).ok()?;
    Some(format!("{:016X}", u64::from_le_bytes(*bytes.get(ALGORITHM_BYTES..)?.first_chunk()?)))
}
