//! Key files, and the encryption of blobs and files.

use std::io::Read;

use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, aead::AeadInPlace};
use ring::rand::{SecureRandom, SystemRandom};
use rustic_core::repofile::{KeyFile, MasterKey};
use utils::memory;

use crate::{Error, Result};

/// With `BLOCK_SIZE`, scrypt takes 32 MiB, as under restic.
const LOG_COST: u8 = 15;
/// 8 MiB, for a machine with less than `SMALL_MACHINE_BYTES`.
const SMALL_LOG_COST: u8 = 13;
const SMALL_MACHINE_BYTES: u64 = 512 << 20;
const BLOCK_SIZE: u32 = 8;
/// The cost times the rounds, which run one after another. It is that of the library's parameters, and more than OWASP
/// asks for at either cost.
const LOG_WORK: u8 = 17;
/// A key file with more would take minutes to open.
const MAX_WORK_BYTES: u128 = 64 << 30;
const NONCE_BYTES: usize = 16;
const MAC_BYTES: usize = 16;
/// The first byte of a compressed file.
const ZSTD_MARK: u8 = 2;

/// Returns a key file for a passphrase. The library's own would need 128 MiB each time that it is opened.
pub fn key_file(master_key: &MasterKey, passphrase: &str) -> Result<Vec<u8>> {
    try_key_file(master_key, passphrase).ok_or_else(encryption_failed)
}

/// Fails for a key file whose scrypt parameters would exhaust the memory, or never finish.
pub fn check_cost(name: &str, content: &[u8], memory_bytes: u64) -> Result<()> {
    let Ok(KeyFile { n, r, p, .. }) = serde_json::from_slice(content) else { return Ok(()) };
    let block_bytes = 128 * u128::from(r);
    if block_bytes * u128::from(n) * u128::from(p) > MAX_WORK_BYTES {
        return Err(Error::invalid(name));
    }
    if block_bytes * (u128::from(n) + u128::from(p)) > u128::from(memory_bytes / 4 * 3) {
        return Err(Error::TooLarge(format!("the key derivation of {name}")));
    }
    Ok(())
}

/// Encrypts a blob or a file in place, without compression.
pub fn seal(master_key: &MasterKey, content: Vec<u8>) -> Result<Vec<u8>> {
    bytes_of(master_key).and_then(|key| encrypt(key, content)).ok_or_else(encryption_failed)
}

pub fn seal_file(master_key: &MasterKey, json: &[u8], compression: Option<i32>) -> Result<Vec<u8>> {
    let Some(level) = compression else { return seal(master_key, json.to_vec()) };
    let mut content = vec![ZSTD_MARK];
    zstd::stream::copy_encode(json, &mut content, level).map_err(Error::compression)?;
    seal(master_key, content)
}

/// Returns `None` unless this is an undamaged blob of the repository: a nonce, the encrypted data, and their MAC.
pub fn decrypt(master_key: &MasterKey, mut blob: Vec<u8>) -> Option<Vec<u8>> {
    let (nonce, rest) = blob.split_first_chunk_mut::<NONCE_BYTES>()?;
    let (content, mac) = rest.split_last_chunk_mut::<MAC_BYTES>()?;
    let cipher = Aes256CtrPoly1305Aes::new(&bytes_of(master_key)?.into());
    cipher.decrypt_in_place_detached(&(*nonce).into(), &[], content, &(*mac).into()).ok()?;
    blob.truncate(blob.len() - MAC_BYTES);
    blob.drain(..NONCE_BYTES);
    Some(blob)
}

/// Reverses [`seal_file`]. Returns `None` also if the result has more than `max_bytes`.
pub fn open_file(master_key: &MasterKey, file: Vec<u8>, max_bytes: u64) -> Option<Vec<u8>> {
    let content = decrypt(master_key, file)?;
    let Some((&ZSTD_MARK, compressed)) = content.split_first() else { return Some(content) };
    let mut json = Vec::new();
    zstd::Decoder::with_buffer(compressed).ok()?.take(max_bytes + 1).read_to_end(&mut json).ok()?;
    (json.len() as u64 <= max_bytes).then_some(json)
}

fn try_key_file(master_key: &MasterKey, passphrase: &str) -> Option<Vec<u8>> {
    let salt = random::<64>()?;
    let mut key = [0; 64];
    let log_cost = if memory::total_bytes() < SMALL_MACHINE_BYTES { SMALL_LOG_COST } else { LOG_COST };
    let rounds = 1 << (LOG_WORK - log_cost);
    let params = scrypt::Params::new(log_cost, BLOCK_SIZE, rounds).ok()?;
    scrypt::scrypt(passphrase.as_bytes(), &salt, &params, &mut key).ok()?;
    let file = KeyFile {
        hostname: None,
        username: None,
        created: None,
        kdf: "scrypt".to_owned(),
        n: 1 << log_cost,
        r: BLOCK_SIZE,
        p: rounds,
        data: encrypt(key, serde_json::to_vec(master_key).ok()?)?,
        salt: salt.into(),
    };
    serde_json::to_vec(&file).ok()
}

fn encrypt(key: [u8; 64], mut content: Vec<u8>) -> Option<Vec<u8>> {
    let nonce = random::<NONCE_BYTES>()?;
    let cipher = Aes256CtrPoly1305Aes::new(&key.into());
    let mac = cipher.encrypt_in_place_detached(&nonce.into(), &[], &mut content).ok()?;
    let length = content.len();
    content.reserve_exact(NONCE_BYTES + MAC_BYTES);
    content.resize(NONCE_BYTES + length, 0);
    content.copy_within(..length, NONCE_BYTES);
    content[..NONCE_BYTES].copy_from_slice(&nonce);
    content.extend_from_slice(&mac);
    Some(content)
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn key_file_cannot_demand_all_memory_or_endless_work() {
        for (log_n, p, is_accepted) in [(15, 4, true), (17, 1, true), (18, 1, false), (15, 1 << 20, false)] {
            let file = json!({"kdf": "scrypt", "N": 1 << log_n, "r": 8, "p": p, "data": "", "salt": ""});
            assert_eq!(check_cost("keys/a", file.to_string().as_bytes(), 218 << 20).is_ok(), is_accepted, "{file}");
        }
    }
}
