//! Uses of a repository's key that the library does not offer.

use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, aead::Aead};
use ring::rand::{SecureRandom, SystemRandom};
use rustic_core::repofile::{KeyFile, MasterKey};

/// With `BLOCK_SIZE`, scrypt takes 32 MiB, as under restic.
const LOG_COST: u8 = 15;
const BLOCK_SIZE: u32 = 8;
/// They run one after another. Four are as much work as the library's parameters, and more than OWASP asks for.
const ROUNDS: u32 = 4;

/// Returns a new repository's key file, or `None` if the system gives no random bytes. The library's own would need
/// 128 MiB each time that it is opened.
#[expect(clippy::disallowed_methods, reason = "a salt and a nonce must not be predictable, also in tests")]
pub fn key_file(master_key: &MasterKey, passphrase: &str) -> Option<Vec<u8>> {
    let mut salt = [0; 64];
    let mut nonce = [0; 16];
    let random = SystemRandom::new();
    random.fill(&mut salt).ok()?;
    random.fill(&mut nonce).ok()?;
    let mut key = [0; 64];
    let params = scrypt::Params::new(LOG_COST, BLOCK_SIZE, ROUNDS).ok()?;
    scrypt::scrypt(passphrase.as_bytes(), &salt, &params, &mut key).ok()?;
    let cipher = Aes256CtrPoly1305Aes::new(&key.into());
    let encrypted = cipher.encrypt(&nonce.into(), &serde_json::to_vec(master_key).ok()?[..]).ok()?;
    let file = KeyFile {
        hostname: None,
        username: None,
        created: None,
        kdf: "scrypt".to_owned(),
        n: 1 << LOG_COST,
        r: BLOCK_SIZE,
        p: ROUNDS,
        data: [&nonce[..], &encrypted].concat(),
        salt: salt.into(),
    };
    serde_json::to_vec(&file).ok()
}

/// Whether this is an undamaged blob of the repository: a nonce, the encrypted data, and their MAC.
pub fn is_authentic(master_key: &MasterKey, blob: &[u8]) -> bool {
    let key = [&master_key.encrypt[..], &master_key.mac.k, &master_key.mac.r].concat();
    let (Ok(key), Some((nonce, encrypted))) = (<[u8; 64]>::try_from(key), blob.split_first_chunk::<16>()) else {
        return false;
    };
    Aes256CtrPoly1305Aes::new(&key.into()).decrypt(&(*nonce).into(), encrypted).is_ok()
}
