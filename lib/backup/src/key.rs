//! Uses of a repository's key that the library does not offer.

use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, aead::Aead};
use ring::rand::{SecureRandom, SystemRandom};
use rustic_core::repofile::{KeyFile, MasterKey};

use crate::{Error, Result};

/// With `BLOCK_SIZE`, scrypt takes 32 MiB, as under restic.
const LOG_COST: u8 = 15;
const BLOCK_SIZE: u32 = 8;
/// They run one after another. Four are as much work as the library's parameters, and more than OWASP asks for.
const ROUNDS: u32 = 4;

/// Returns a key file for a passphrase. The library's own would need 128 MiB each time that it is opened.
pub fn key_file(master_key: &MasterKey, passphrase: &str) -> Result<Vec<u8>> {
    try_key_file(master_key, passphrase).ok_or_else(encryption_failed)
}

/// Encrypts a file of the repository, without compression.
pub fn seal(master_key: &MasterKey, content: &[u8]) -> Result<Vec<u8>> {
    bytes_of(master_key).and_then(|key| encrypt(key, content)).ok_or_else(encryption_failed)
}

/// Returns `None` unless this is an undamaged blob of the repository: a nonce, the encrypted data, and their MAC.
pub fn decrypt(master_key: &MasterKey, blob: &[u8]) -> Option<Vec<u8>> {
    let (nonce, encrypted) = blob.split_first_chunk::<16>()?;
    Aes256CtrPoly1305Aes::new(&bytes_of(master_key)?.into()).decrypt(&(*nonce).into(), encrypted).ok()
}

fn try_key_file(master_key: &MasterKey, passphrase: &str) -> Option<Vec<u8>> {
    let salt = random::<64>()?;
    let mut key = [0; 64];
    let params = scrypt::Params::new(LOG_COST, BLOCK_SIZE, ROUNDS).ok()?;
    scrypt::scrypt(passphrase.as_bytes(), &salt, &params, &mut key).ok()?;
    let file = KeyFile {
        hostname: None,
        username: None,
        created: None,
        kdf: "scrypt".to_owned(),
        n: 1 << LOG_COST,
        r: BLOCK_SIZE,
        p: ROUNDS,
        data: encrypt(key, &serde_json::to_vec(master_key).ok()?)?,
        salt: salt.into(),
    };
    serde_json::to_vec(&file).ok()
}

fn encrypt(key: [u8; 64], content: &[u8]) -> Option<Vec<u8>> {
    let nonce = random::<16>()?;
    let encrypted = Aes256CtrPoly1305Aes::new(&key.into()).encrypt(&nonce.into(), content).ok()?;
    Some([&nonce[..], &encrypted].concat())
}

fn bytes_of(master_key: &MasterKey) -> Option<[u8; 64]> {
    [&master_key.encrypt[..], &master_key.mac.k, &master_key.mac.r].concat().try_into().ok()
}

#[expect(clippy::disallowed_methods, reason = "a salt and a nonce must not be predictable, also in tests")]
fn random<const N: usize>() -> Option<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).ok()?;
    Some(bytes)
}

fn encryption_failed() -> Error {
    Error::Invalid("cannot encrypt: the system gives no random bytes".to_owned())
}
