//! Encrypts and decrypts a snapshot as a stream: AES-256-GCM with a key derived by PBKDF2, which needs no memory.
//!
//! The format is `[magic][iterations u32][salt 16][nonce 12][ciphertext][tag 16]`. The header is authenticated as
//! associated data. All of it is one GCM message (NIST SP 800-38D), which libraries only process in one piece, so this
//! module combines the counter mode and GHASH itself.

use std::{
    io::{self, ErrorKind, Read, Write},
    num::NonZeroU32,
};

use aes::{
    Aes256,
    cipher::{BlockEncrypt, KeyInit, KeyIvInit, StreamCipher},
};
use ctr::Ctr32BE;
use ghash::{GHash, universal_hash::UniversalHash};
use reporting::{Context, Error, Result, bail, ensure};
use ring::{
    pbkdf2,
    rand::{SecureRandom, SystemRandom},
};

use super::Passphrase;

pub const MAGIC: &[u8] = b"m8sSeal\x01";
const SALT_LEN: usize = 16;
const NONCE_LEN: usize = 12;
const HEADER_LEN: usize = MAGIC.len() + 4 + SALT_LEN + NONCE_LEN;
const KEY_LEN: usize = 32;
/// Of AES, and so of the tag.
const BLOCK_LEN: usize = 16;
/// A multiple of [`BLOCK_LEN`].
const CHUNK_BYTES: usize = 64 << 10;
/// OWASP's recommendation for PBKDF2 with SHA-256. It takes a few tenths of a second per file.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
/// A file with a higher count would keep the reader busy for minutes.
const MAX_ITERATIONS: u32 = 20_000_000;
/// The magic of a tar header and its offset. They show at once whether a key is the right one.
const TAR_MAGIC: &[u8] = b"ustar";
const TAR_MAGIC_OFFSET: usize = 257;
const WRONG_PASSPHRASE: &str = "wrong passphrase, or the snapshot is corrupt";

/// Without [`Encryptor::finish`], the output has no tag, and never decrypts.
pub struct Encryptor<W> {
    out: W,
    gcm: Gcm,
    /// At most [`CHUNK_BYTES`].
    pending: Vec<u8>,
}

impl<W: Write> Encryptor<W> {
    pub fn new(passphrase: &Passphrase, mut out: W) -> Result<Encryptor<W>> {
        let mut random = [0; SALT_LEN + NONCE_LEN];
        SystemRandom::new()
            .fill(&mut random)
            .map_err(|_| Error::message("failed to get random bytes from the operating system"))?;
        let header = [MAGIC, &ITERATIONS.get().to_le_bytes(), &random].concat();
        let gcm = Gcm::new(&derive_key(&passphrase.bytes, &header)?, &header);
        out.write_all(&header)?;
        Ok(Encryptor { out, gcm, pending: Vec::with_capacity(CHUNK_BYTES) })
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.write_pending()?;
        self.out.write_all(&self.gcm.tag())?;
        self.out.flush()
    }

    fn write_pending(&mut self) -> io::Result<()> {
        self.gcm.encrypt(&mut self.pending)?;
        self.out.write_all(&self.pending)?;
        self.pending.clear();
        Ok(())
    }
}

impl<W: Write> Write for Encryptor<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.pending.len() == CHUNK_BYTES {
            self.write_pending()?;
        }
        let count = data.len().min(CHUNK_BYTES - self.pending.len());
        self.pending.extend_from_slice(&data[..count]);
        Ok(count)
    }

    /// Only the last chunk may be short.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What it yields is authentic only once [`Decryptor::finish`] has succeeded.
pub struct Decryptor<R> {
    input: R,
    chunk: Chunk,
}

struct Chunk {
    gcm: Gcm,
    /// Plaintext up to `end`, followed by one block of input that may turn out to be the tag.
    buffer: Vec<u8>,
    position: usize,
    end: usize,
    /// Whether this is the last chunk, and the tag was right.
    is_verified: bool,
}

impl<R: Read> Decryptor<R> {
    pub fn new(passphrase: &Passphrase, mut input: R) -> Result<Decryptor<R>> {
        let mut header = Vec::new();
        (&mut input).take(HEADER_LEN as u64).read_to_end(&mut header)?;
        ensure!(header.len() == HEADER_LEN, "the snapshot is truncated");
        let mut first = Vec::new();
        fill(&mut first, &mut input)?;
        for form in std::iter::once(&passphrase.bytes).chain(&passphrase.raw_forms) {
            let gcm = Gcm::new(&derive_key(form, &header)?, &header);
            let mut chunk = Chunk { gcm, buffer: first.clone(), position: 0, end: 0, is_verified: false };
            if chunk.decrypt().is_ok() && (chunk.is_verified || chunk.buffer[TAR_MAGIC_OFFSET..].starts_with(TAR_MAGIC))
            {
                return Ok(Decryptor { input, chunk });
            }
        }
        bail!("{WRONG_PASSPHRASE}")
    }

    /// Verifies the tag, which must follow within a chunk of what has been read.
    pub fn finish(mut self) -> io::Result<()> {
        io::copy(&mut (&mut self).take(CHUNK_BYTES as u64), &mut io::sink())?;
        if self.chunk.is_verified { Ok(()) } else { Err(corrupt()) }
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let chunk = &mut self.chunk;
        if chunk.position == chunk.end && !chunk.is_verified {
            chunk.buffer.drain(..chunk.end);
            (chunk.position, chunk.end) = (0, 0);
            fill(&mut chunk.buffer, &mut self.input)?;
            chunk.decrypt()?;
        }
        let count = (&chunk.buffer[chunk.position..chunk.end]).read(buffer)?;
        chunk.position += count;
        Ok(count)
    }
}

impl Chunk {
    /// A buffer that is not full ends with the tag.
    fn decrypt(&mut self) -> io::Result<()> {
        let end = self.buffer.len().checked_sub(BLOCK_LEN).ok_or_else(corrupt)?;
        let (text, tag) = self.buffer.split_at_mut(end);
        self.gcm.decrypt(text)?;
        if end < CHUNK_BYTES {
            self.gcm.verify(tag)?;
            self.is_verified = true;
        }
        self.end = end;
        Ok(())
    }
}

fn fill(buffer: &mut Vec<u8>, input: impl Read) -> io::Result<()> {
    input.take((CHUNK_BYTES + BLOCK_LEN - buffer.len()) as u64).read_to_end(buffer).map(drop)
}

fn corrupt() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, WRONG_PASSPHRASE)
}

fn derive_key(passphrase: &[u8], header: &[u8]) -> Result<[u8; KEY_LEN]> {
    let (iterations, random) = header[MAGIC.len()..].split_at(4);
    let iterations = u32::from_le_bytes(iterations.try_into()?);
    ensure!(iterations <= MAX_ITERATIONS, "the snapshot's PBKDF2 iteration count is too high ({iterations})");
    let iterations = NonZeroU32::new(iterations).context("the snapshot is corrupt")?;
    let mut key = [0; KEY_LEN];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, &random[..SALT_LEN], passphrase, &mut key);
    Ok(key)
}

/// One message. Every piece but the last must be a whole number of blocks.
struct Gcm {
    keystream: Ctr32BE<Aes256>,
    hash: GHash,
    /// The first block of the keystream, which hides the hash in the tag.
    mask: [u8; BLOCK_LEN],
    text_bytes: u64,
}

impl Gcm {
    /// The header ends with the nonce.
    fn new(key: &[u8; KEY_LEN], header: &[u8]) -> Gcm {
        let mut hash_key = [0; BLOCK_LEN].into();
        Aes256::new(key.into()).encrypt_block(&mut hash_key);
        let mut hash = GHash::new(&hash_key);
        hash.update_padded(header);
        let mut counter = [0; BLOCK_LEN];
        counter[..NONCE_LEN].copy_from_slice(&header[HEADER_LEN - NONCE_LEN..]);
        counter[BLOCK_LEN - 1] = 1;
        let mut keystream = Ctr32BE::<Aes256>::new(key.into(), &counter.into());
        let mut mask = [0; BLOCK_LEN];
        keystream.apply_keystream(&mut mask);
        Gcm { keystream, hash, mask, text_bytes: 0 }
    }

    fn encrypt(&mut self, text: &mut [u8]) -> io::Result<()> {
        self.apply_keystream(text)?;
        self.hash.update_padded(text);
        Ok(())
    }

    fn decrypt(&mut self, text: &mut [u8]) -> io::Result<()> {
        self.hash.update_padded(text);
        self.apply_keystream(text)
    }

    /// The counter ends after 64 GiB.
    fn apply_keystream(&mut self, text: &mut [u8]) -> io::Result<()> {
        self.text_bytes += text.len() as u64;
        self.keystream.try_apply_keystream(text).map_err(|_| io::Error::other("the snapshot is too large to encrypt"))
    }

    fn tag(&self) -> [u8; BLOCK_LEN] {
        self.masked(&self.final_hash().finalize())
    }

    /// Compares in constant time.
    fn verify(&self, tag: &[u8]) -> io::Result<()> {
        self.final_hash().verify(&self.masked(tag).into()).map_err(|_| corrupt())
    }

    fn final_hash(&self) -> GHash {
        let bit_lengths = [HEADER_LEN as u64, self.text_bytes].map(|bytes| (bytes * 8).to_be_bytes());
        let mut hash = self.hash.clone();
        hash.update_padded(bit_lengths.as_flattened());
        hash
    }

    fn masked(&self, block: &[u8]) -> [u8; BLOCK_LEN] {
        std::array::from_fn(|index| block[index] ^ self.mask[index])
    }
}

#[cfg(test)]
pub(super) mod tests {
    use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

    use super::{super::tests::raw_passphrase, *};

    pub fn seal(passphrase: &Passphrase, plain: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::new();
        let mut out = Encryptor::new(passphrase, &mut sealed).unwrap();
        plain.chunks(1000).for_each(|piece| out.write_all(piece).unwrap());
        out.finish().unwrap();
        sealed
    }

    pub fn open(passphrase: &Passphrase, sealed: &[u8]) -> Result<Vec<u8>> {
        let mut plain = Vec::new();
        let mut input = Decryptor::new(passphrase, sealed)?;
        input.read_to_end(&mut plain)?;
        input.finish()?;
        Ok(plain)
    }

    fn archive(length: usize) -> Vec<u8> {
        let mut plain = Vec::from_iter((0..length.max(512)).map(|index| (index % 251) as u8));
        plain[TAR_MAGIC_OFFSET..][..TAR_MAGIC.len()].copy_from_slice(TAR_MAGIC);
        plain.truncate(length);
        plain
    }

    /// Encrypts in one piece, with a single iteration.
    fn seal_with_ring(passphrase: &Passphrase, plain: &[u8]) -> Vec<u8> {
        let header = [MAGIC, &1_u32.to_le_bytes(), &[5; SALT_LEN + NONCE_LEN]].concat();
        let mut body = plain.to_vec();
        let (key, nonce) = ring_key(passphrase, &header);
        key.seal_in_place_append_tag(nonce, Aad::from(&header), &mut body).unwrap();
        [header, body].concat()
    }

    fn ring_key(passphrase: &Passphrase, header: &[u8]) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&AES_256_GCM, &derive_key(&passphrase.bytes, header).unwrap()).unwrap();
        (LessSafeKey::new(key), Nonce::try_assume_unique_for_key(&header[HEADER_LEN - NONCE_LEN..]).unwrap())
    }

    #[test]
    fn streams_agree_with_a_library_that_takes_one_piece() {
        let passphrase = raw_passphrase(b"correct horse");
        for length in [0, 11, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES, 2 * CHUNK_BYTES + 17] {
            let plain = archive(length);
            assert!(open(&passphrase, &seal_with_ring(&passphrase, &plain)).unwrap() == plain, "{length}");
        }
        for length in [CHUNK_BYTES, 2 * CHUNK_BYTES + 17] {
            let mut sealed = seal(&passphrase, &archive(length));
            let (header, body) = sealed.split_at_mut(HEADER_LEN);
            let (key, nonce) = ring_key(&passphrase, header);
            assert!(key.open_in_place(nonce, Aad::from(header), body).unwrap() == archive(length), "{length}");
        }
    }

    #[test]
    fn rejects_tampering_truncation_and_additions() {
        let passphrase = raw_passphrase(b"correct horse");
        let sealed = seal_with_ring(&passphrase, &archive(2 * CHUNK_BYTES + 17));
        for offset in [MAGIC.len() + 4, HEADER_LEN - 1, HEADER_LEN + 1, CHUNK_BYTES + 99, sealed.len() - 1] {
            let mut changed = sealed.clone();
            changed[offset] ^= 1;
            assert!(open(&passphrase, &changed).is_err(), "changed at {offset}");
            assert!(open(&passphrase, &sealed[..offset]).is_err(), "truncated at {offset}");
        }
        assert!(open(&passphrase, &sealed[..HEADER_LEN + CHUNK_BYTES + BLOCK_LEN]).is_err());
        assert!(Decryptor::new(&passphrase, sealed.as_slice().chain(io::repeat(0))).unwrap().finish().is_err());
    }

    #[test]
    fn wrong_passphrase_is_refused_by_the_first_chunk() {
        let sealed = seal_with_ring(&raw_passphrase(b"correct horse"), &archive(3 * CHUNK_BYTES));
        let mut unread = sealed.as_slice();
        assert!(Decryptor::new(&raw_passphrase(b"incorrect horse"), &mut unread).is_err());
        assert_eq!(unread.len(), 2 * CHUNK_BYTES);
    }
}
