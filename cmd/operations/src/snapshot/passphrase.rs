//! Passphrase encryption for snapshots: AES-256-GCM with a key derived by PBKDF2.
//!
//! The format is `[magic][iterations u32][salt 16][nonce 12][ciphertext and tag]`. The header is authenticated as
//! associated data.

use std::{borrow::Cow, fs, num::NonZeroU32, path::Path};

use reporting::{Context, Error, Result, ensure};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    pbkdf2,
    rand::{SecureRandom, SystemRandom},
};

const MAGIC: &[u8] = b"m8sSeal\x01";
const SALT_LEN: usize = 16;
const HEADER_LEN: usize = MAGIC.len() + 4 + SALT_LEN + NONCE_LEN;
const KEY_LEN: usize = 32;
/// OWASP's recommendation for PBKDF2 with SHA-256. It takes a few tenths of a second per file.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
/// A file with a higher count would keep the reader busy for minutes.
const MAX_ITERATIONS: u32 = 20_000_000;
/// Shorter passphrases can be brute-forced.
const MIN_PASSPHRASE_BYTES: usize = 12;

#[derive(Clone)]
pub struct Passphrase {
    bytes: Vec<u8>,
    /// Earlier releases took a file's byte order mark and encoding for part of the passphrase. These are the forms that
    /// they may have encrypted with, tried after `bytes` when decrypting.
    legacy_forms: Vec<Vec<u8>>,
}

impl std::fmt::Debug for Passphrase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Passphrase")
    }
}

impl Passphrase {
    /// Reads the first line of a file, and refuses a passphrase that is too short to encrypt with.
    pub fn read(file: &Path) -> Result<Passphrase> {
        let content = Self::content(file)?;
        let passphrase = Self::parse(&content);
        // Earlier releases counted a byte order mark towards the length, so also accept a file whose raw first line is
        // long enough.
        ensure!(
            passphrase.bytes.len().max(first_line(&content).len()) >= MIN_PASSPHRASE_BYTES
                && !passphrase.bytes.is_empty(),
            "the passphrase in {} is shorter than {MIN_PASSPHRASE_BYTES} bytes: use a longer one",
            file.display()
        );
        Ok(passphrase)
    }

    /// Like [`Self::read`], but accepts any non-empty passphrase: a byte order mark may have counted towards the
    /// minimum length when the snapshot was saved.
    pub fn read_to_decrypt(file: &Path) -> Result<Passphrase> {
        let passphrase = Self::parse(&Self::content(file)?);
        ensure!(!passphrase.bytes.is_empty(), "the passphrase file {} is empty", file.display());
        Ok(passphrase)
    }

    /// A repository's passphrase must be text, so that restic can use it too.
    pub fn text(&self) -> Result<&str> {
        str::from_utf8(&self.bytes).ok().context("the passphrase is not text: create one with `openssl rand -hex 16`")
    }

    fn content(file: &Path) -> Result<Vec<u8>> {
        fs::read(file).with_context(|| format!("cannot read the passphrase in {}", file.display()))
    }

    fn parse(content: &[u8]) -> Passphrase {
        // If the file is not text, use its bytes as they are: random bytes are a valid passphrase.
        let utf8 = input::to_utf8(content).unwrap_or(Cow::Borrowed(content));
        let bytes = first_line(utf8.trim_ascii_start()).to_vec();
        // Build the legacy forms from the file as it is, and from its first line as Windows tools would save it: UTF-8
        // or UTF-16 with a byte order mark.
        let mut files = vec![content.to_vec()];
        if let Some(line) = std::str::from_utf8(&utf8).ok().and_then(|text| text.lines().next()) {
            let utf16 = |end: &str| -> Vec<u8> {
                format!("\u{feff}{line}{end}").encode_utf16().flat_map(u16::to_le_bytes).collect()
            };
            files.extend([format!("\u{feff}{line}").into_bytes(), utf16("\r\n"), utf16("")]);
        }
        let mut legacy = Vec::new();
        for form in files.iter().map(|file| first_line(file).to_vec()) {
            if form != bytes && !legacy.contains(&form) {
                legacy.push(form);
            }
        }
        Passphrase { bytes, legacy_forms: legacy }
    }
}

fn first_line(bytes: &[u8]) -> &[u8] {
    bytes.split(|&byte| byte == b'\n').next().unwrap_or_default().trim_ascii()
}

fn derive_key(passphrase: &[u8], iterations: NonZeroU32, salt: &[u8]) -> LessSafeKey {
    let mut key = [0; KEY_LEN];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, passphrase, &mut key);
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).expect("the key length matches AES-256"))
}

pub fn is_sealed(data: &[u8]) -> bool {
    data.starts_with(MAGIC)
}

pub fn seal(passphrase: &Passphrase, plain: &[u8]) -> Result<Vec<u8>> {
    let mut random = [0; SALT_LEN + NONCE_LEN];
    SystemRandom::new()
        .fill(&mut random)
        .map_err(|_| Error::message("failed to get random bytes from the operating system"))?;
    let (salt, nonce) = random.split_at(SALT_LEN);
    let mut out = [MAGIC, &ITERATIONS.get().to_le_bytes(), &random].concat();
    out.extend_from_slice(plain);
    let (head, body) = out.split_at_mut(HEADER_LEN);
    let key = derive_key(&passphrase.bytes, ITERATIONS, salt);
    let nonce = Nonce::assume_unique_for_key(nonce.try_into()?);
    let tag = key.seal_in_place_separate_tag(nonce, Aad::from(head), body);
    let tag = tag.map_err(|_| Error::message("the snapshot is too large to encrypt"))?;
    out.extend_from_slice(tag.as_ref());
    Ok(out)
}

pub fn open(passphrase: &Passphrase, sealed: &[u8]) -> Result<Vec<u8>> {
    let (head, body) = sealed.split_at_checked(HEADER_LEN).context("the snapshot is truncated")?;
    let (iterations, random) = head[MAGIC.len()..].split_at(4);
    let iterations = u32::from_le_bytes(iterations.try_into()?);
    ensure!(iterations <= MAX_ITERATIONS, "the snapshot's PBKDF2 iteration count is too high ({iterations})");
    let iterations = NonZeroU32::new(iterations).context("the snapshot is corrupt")?;
    let (salt, nonce) = random.split_at(SALT_LEN);
    let nonce: [u8; NONCE_LEN] = nonce.try_into()?;
    let decrypt = |passphrase: &Vec<u8>| {
        let (key, mut plain) = (derive_key(passphrase, iterations, salt), body.to_vec());
        let length = key.open_in_place(Nonce::assume_unique_for_key(nonce), Aad::from(head), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    };
    let mut forms = std::iter::once(&passphrase.bytes).chain(&passphrase.legacy_forms);
    forms.find_map(decrypt).context("wrong passphrase, or the snapshot is corrupt")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raw_passphrase(bytes: &[u8]) -> Passphrase {
        Passphrase { bytes: bytes.to_vec(), legacy_forms: Vec::new() }
    }

    fn utf16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn encoding_and_line_ending_are_not_part_of_the_passphrase() {
        for content in
            [b"correct horse\r\n".to_vec(), "\u{feff}correct horse".into(), utf16("\u{feff}correct horse\r\n")]
        {
            assert_eq!(Passphrase::parse(&content).bytes, b"correct horse", "{content:x?}");
        }
        assert_eq!(Passphrase::parse(b"\x80\xff random \xfe\nmore").bytes, b"\x80\xff random \xfe");
    }

    #[test]
    fn snapshot_encrypted_with_a_byte_order_mark_opens_with_either_file() {
        let with_bom = "\u{feff}correct horse\r\n";
        for (file, encrypted_with) in [
            (with_bom.as_bytes().to_vec(), "\u{feff}correct horse".as_bytes().to_vec()),
            (utf16(with_bom), utf16("\u{feff}correct horse\r")),
        ] {
            let sealed = seal(&raw_passphrase(&encrypted_with), b"the cluster").expect("sealed");
            for content in [&file[..], b"correct horse\n"] {
                assert_eq!(open(&Passphrase::parse(content), &sealed).expect("opened"), b"the cluster");
            }
        }
    }

    #[test]
    fn rejects_wrong_passphrase_and_tampering() {
        let (right, wrong) = (raw_passphrase(b"correct horse"), raw_passphrase(b"incorrect horse"));
        let sealed = seal(&right, b"the cluster").expect("sealed");
        assert!(is_sealed(&sealed) && !sealed.windows(7).any(|part| part == b"cluster"));
        assert_eq!(open(&right, &sealed).expect("opened"), b"the cluster");
        assert!(open(&wrong, &sealed).is_err());
        for offset in [MAGIC.len() + 4, HEADER_LEN - 1, HEADER_LEN + 1, sealed.len() - 1] {
            let mut changed = sealed.clone();
            changed[offset] ^= 1;
            assert!(open(&right, &changed).is_err(), "changed at {offset}");
        }
        assert!(open(&right, &sealed[..HEADER_LEN - 1]).is_err());
    }

    #[test]
    fn reads_first_line_and_rejects_short_passphrase() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("passphrase");
        fs::write(&file, " correct horse \nand more\n").expect("written");
        assert_eq!(Passphrase::read(&file).expect("read").bytes, b"correct horse");
        fs::write(&file, "short\n").expect("written");
        assert!(Passphrase::read(&file).is_err_and(|error| error.to_string().contains("shorter than 12")));
    }
}
