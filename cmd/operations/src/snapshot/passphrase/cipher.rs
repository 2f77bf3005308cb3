//! Encrypts and decrypts a snapshot as a stream: AES-256-GCM with a key derived by PBKDF2, which needs no memory.
//!
//! | secrets | header | key |
//! |---|---|---|
//! | one | `[m8sSeal 1][iterations u32][salt 16][nonce 12]` | derived from the secret |
//! | several | `[m8sSeal 2][iterations u32][salt 16][count u8][slot 32]...[nonce 12]` | random |
//!
//! A slot is the key XOR what one secret derives to, which is a one-time pad because the salt is random.
//!
//! The header is followed by `[ciphertext][tag 16]`, and authenticated as associated data. All of it is one GCM message
//! (NIST SP 800-38D), which libraries only process in one piece, so this module combines the counter mode and GHASH
//! itself.
//!
//! If the format's number has [`CHECKSUM_FLAG`], the etcd API's checksum follows the tag. Readers skip it.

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
use reporting::{Error, Result, bail, ensure};
use ring::{
    pbkdf2,
    rand::{SecureRandom, SystemRandom},
};

use super::Passphrase;

/// Followed by the format's number.
pub const MAGIC: &[u8] = b"m8sSeal";
const ONE_SECRET: u8 = 1;
const KEY_SLOTS: u8 = 2;
const CHECKSUM_FLAG: u8 = 0x80;
const CHECKSUM_LEN: usize = ring::digest::SHA256_OUTPUT_LEN;
const SALT_LEN: usize = 16;
const NONCE_LEN: usize = 12;
const KEY_LEN: usize = 32;
/// Of AES, and so of the tag.
const BLOCK_LEN: usize = 16;
/// A multiple of [`BLOCK_LEN`].
const CHUNK_BYTES: usize = 64 << 10;
/// OWASP's recommendation for PBKDF2 with SHA-256. It takes a few tenths of a second per file.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(if cfg!(test) { 1 } else { 600_000 }).unwrap();
/// A file with a higher count would keep the reader busy for minutes.
const MAX_ITERATIONS: u32 = 20_000_000;
/// The magic of a tar header and its offset. They show at once whether a key is the right one.
const TAR_MAGIC: &[u8] = b"ustar";
const TAR_MAGIC_OFFSET: usize = 257;

/// The header without its nonce. It has no secret.
#[derive(Clone, PartialEq, Eq)]
struct Header {
    iterations: NonZeroU32,
    salt: [u8; SALT_LEN],
    /// Empty if there is one secret.
    slots: Vec<[u8; KEY_LEN]>,
    has_checksum: bool,
}

impl Header {
    fn read(input: &mut impl Read) -> Result<Header> {
        ensure!(read_array::<{ MAGIC.len() }>(input)? == MAGIC, "not an encrypted snapshot");
        let [flagged] = read_array::<1>(input)?;
        let format = flagged & !CHECKSUM_FLAG;
        ensure!(
            [ONE_SECRET, KEY_SLOTS].contains(&format),
            "the snapshot is encrypted in format {format} of a newer release: use the release that wrote it"
        );
        let iterations = u32::from_le_bytes(read_array(input)?);
        ensure!(iterations <= MAX_ITERATIONS, "the snapshot's PBKDF2 iteration count is too high ({iterations})");
        let iterations = NonZeroU32::new(iterations).ok_or_else(corrupt)?;
        let salt = read_array(input)?;
        let [count] = if format == KEY_SLOTS { read_array::<1>(input)? } else { [0] };
        ensure!(format == ONE_SECRET || count > 0, corrupt());
        let slots = (0..count).map(|_| read_array::<KEY_LEN>(input)).collect::<Result<Vec<_>>>()?;
        Ok(Header { iterations, salt, slots, has_checksum: flagged != format })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        let format = if self.slots.is_empty() { ONE_SECRET } else { KEY_SLOTS };
        bytes.push(if self.has_checksum { format | CHECKSUM_FLAG } else { format });
        bytes.extend(self.iterations.get().to_le_bytes());
        bytes.extend(self.salt);
        if !self.slots.is_empty() {
            bytes.push(self.slots.len() as u8);
            bytes.extend(self.slots.as_flattened());
        }
        bytes
    }

    /// The length of what follows the ciphertext.
    fn trailer_len(&self) -> usize {
        if self.has_checksum { BLOCK_LEN + CHECKSUM_LEN } else { BLOCK_LEN }
    }

    /// Slow by design.
    fn derive(&self, secret: &[u8]) -> [u8; KEY_LEN] {
        let mut key = [0; KEY_LEN];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, self.iterations, &self.salt, secret, &mut key);
        key
    }
}

/// What encrypts a snapshot. It opens only the files that it has encrypted, and reveals no more of its secrets than
/// those files do.
#[derive(Clone)]
pub struct Seal {
    header: Header,
    key: [u8; KEY_LEN],
}

impl Seal {
    /// Each of `secrets` opens the result. Blocks for a few tenths of a second per secret.
    pub fn new(secrets: &[Passphrase]) -> Result<Seal> {
        let mut header = Header { iterations: ITERATIONS, salt: random()?, slots: Vec::new(), has_checksum: false };
        let key = match secrets {
            [] => bail!("there is no secret to encrypt the snapshot with"),
            [secret] => header.derive(&secret.bytes),
            _ => {
                ensure!(u8::try_from(secrets.len()).is_ok(), "there are too many secrets to encrypt the snapshot with");
                let key = random()?;
                header.slots = secrets.iter().map(|secret| xor(&key, &header.derive(&secret.bytes))).collect();
                key
            }
        };
        Ok(Seal { header, key })
    }

    /// For a file to which the etcd API appends its checksum.
    pub(in crate::snapshot) fn with_checksum(mut self) -> Seal {
        self.header.has_checksum = true;
        self
    }

    /// How much more an [`Encryptor`] writes than it is given.
    pub(in crate::snapshot) fn added_bytes(&self) -> u64 {
        (self.header.encode().len() + NONCE_LEN + BLOCK_LEN) as u64
    }

    pub fn encode(&self) -> Vec<u8> {
        [self.header.encode(), self.key.to_vec()].concat()
    }

    pub fn decode(mut bytes: &[u8]) -> Result<Seal> {
        Ok(Seal { header: Header::read(&mut bytes)?, key: read_array(&mut bytes)? })
    }
}

/// An encrypted snapshot, of which the header and the first chunk have been read.
pub struct Sealed<R> {
    header: Header,
    nonce: [u8; NONCE_LEN],
    first: Vec<u8>,
    input: R,
}

impl<R: Read> Sealed<R> {
    pub fn new(mut input: R) -> Result<Sealed<R>> {
        let header = Header::read(&mut input)?;
        let nonce = read_array(&mut input)?;
        let mut first = Vec::new();
        fill(&mut first, &mut input, header.trailer_len())?;
        Ok(Sealed { header, nonce, first, input })
    }

    /// Random, so it tells one file from another.
    pub fn nonce(&self) -> &[u8] {
        &self.nonce
    }

    /// Returns `None` for a wrong secret. It takes one slow derivation, however many slots there are.
    pub fn unlock(&self, secret: &[u8]) -> Option<Seal> {
        let derived = self.header.derive(secret);
        let mut keys = Vec::from_iter(self.header.slots.iter().map(|slot| xor(slot, &derived)));
        if keys.is_empty() {
            keys.push(derived);
        }
        keys.into_iter().map(|key| Seal { header: self.header.clone(), key }).find(|seal| self.accepts(seal))
    }

    pub fn accepts(&self, seal: &Seal) -> bool {
        let mut chunk = self.first_chunk(seal);
        let is_whole = chunk.decrypt().is_ok() && chunk.is_verified;
        is_whole || chunk.buffer.get(TAR_MAGIC_OFFSET..).is_some_and(|rest| rest.starts_with(TAR_MAGIC))
    }

    pub fn open(self, seal: &Seal) -> io::Result<Decryptor<R>> {
        let mut chunk = self.first_chunk(seal);
        chunk.decrypt()?;
        Ok(Decryptor { input: self.input, chunk })
    }

    fn first_chunk(&self, seal: &Seal) -> Chunk {
        let gcm = Gcm::new(&seal.key, &[self.header.encode(), self.nonce.to_vec()].concat());
        Chunk {
            gcm,
            trailer_len: self.header.trailer_len(),
            buffer: self.first.clone(),
            position: 0,
            end: 0,
            is_verified: false,
        }
    }
}

/// Without [`Encryptor::finish`], the output has no tag, and never decrypts.
pub struct Encryptor<W> {
    out: W,
    gcm: Gcm,
    /// At most [`CHUNK_BYTES`].
    pending: Vec<u8>,
}

impl<W: Write> Encryptor<W> {
    pub fn new(seal: &Seal, mut out: W) -> Result<Encryptor<W>> {
        let header = [seal.header.encode(), random::<NONCE_LEN>()?.to_vec()].concat();
        let gcm = Gcm::new(&seal.key, &header);
        out.write_all(&header)?;
        Ok(Encryptor { out, gcm, pending: Vec::with_capacity(CHUNK_BYTES) })
    }

    pub fn get_mut(&mut self) -> &mut W {
        &mut self.out
    }

    pub fn finish(mut self) -> io::Result<W> {
        self.write_pending()?;
        self.out.write_all(&self.gcm.tag())?;
        self.out.flush()?;
        Ok(self.out)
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
    trailer_len: usize,
    /// Plaintext up to `end`, followed by input that may turn out to be the trailer.
    buffer: Vec<u8>,
    position: usize,
    end: usize,
    /// Whether this is the last chunk, and the tag was right.
    is_verified: bool,
}

impl<R: Read> Decryptor<R> {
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
            fill(&mut chunk.buffer, &mut self.input, chunk.trailer_len)?;
            chunk.decrypt()?;
        }
        let count = (&chunk.buffer[chunk.position..chunk.end]).read(buffer)?;
        chunk.position += count;
        Ok(count)
    }
}

impl Chunk {
    /// A buffer that is not full ends with the trailer.
    fn decrypt(&mut self) -> io::Result<()> {
        let end = self.buffer.len().checked_sub(self.trailer_len).ok_or_else(corrupt)?;
        let (text, trailer) = self.buffer.split_at_mut(end);
        self.gcm.decrypt(text)?;
        if end < CHUNK_BYTES {
            self.gcm.verify(&trailer[..BLOCK_LEN])?;
            self.is_verified = true;
        }
        self.end = end;
        Ok(())
    }
}

fn fill(buffer: &mut Vec<u8>, input: impl Read, trailer_len: usize) -> io::Result<()> {
    input.take((CHUNK_BYTES + trailer_len - buffer.len()) as u64).read_to_end(buffer).map(drop)
}

fn corrupt() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the snapshot is corrupt or truncated")
}

fn read_array<const N: usize>(input: &mut impl Read) -> Result<[u8; N]> {
    let mut bytes = [0; N];
    match input.read_exact(&mut bytes) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => bail!("the snapshot is truncated"),
        result => result?,
    }
    Ok(bytes)
}

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| Error::message("failed to get random bytes from the operating system"))?;
    Ok(bytes)
}

fn xor(left: &[u8; KEY_LEN], right: &[u8; KEY_LEN]) -> [u8; KEY_LEN] {
    std::array::from_fn(|index| left[index] ^ right[index])
}

/// One message. Every piece but the last must be a whole number of blocks.
struct Gcm {
    keystream: Ctr32BE<Aes256>,
    hash: GHash,
    /// The first block of the keystream, which hides the hash in the tag.
    mask: [u8; BLOCK_LEN],
    header_bytes: u64,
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
        counter[..NONCE_LEN].copy_from_slice(&header[header.len() - NONCE_LEN..]);
        counter[BLOCK_LEN - 1] = 1;
        let mut keystream = Ctr32BE::<Aes256>::new(key.into(), &counter.into());
        let mut mask = [0; BLOCK_LEN];
        keystream.apply_keystream(&mut mask);
        Gcm { keystream, hash, mask, header_bytes: header.len() as u64, text_bytes: 0 }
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
        let bit_lengths = [self.header_bytes, self.text_bytes].map(|bytes| (bytes * 8).to_be_bytes());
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
    use reporting::Context;
    use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

    use super::*;

    const HEADER_LEN: usize = MAGIC.len() + 5 + SALT_LEN + NONCE_LEN;

    pub fn seal(secrets: &[Passphrase], plain: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::new();
        let seal = Seal::decode(&Seal::new(secrets).unwrap().encode()).unwrap();
        let mut out = Encryptor::new(&seal, &mut sealed).unwrap();
        plain.chunks(1000).for_each(|piece| out.write_all(piece).unwrap());
        out.finish().unwrap();
        sealed
    }

    pub fn open(passphrase: &Passphrase, sealed: impl Read) -> Result<Vec<u8>> {
        let sealed = Sealed::new(sealed)?;
        let mut forms = std::iter::once(&passphrase.bytes).chain(&passphrase.raw_forms);
        let seal = forms.find_map(|form| sealed.unlock(form)).context("wrong passphrase")?;
        let mut input = sealed.open(&seal)?;
        let mut plain = Vec::new();
        (&mut input).take(3 * CHUNK_BYTES as u64).read_to_end(&mut plain)?;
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
        let header = [MAGIC, &[ONE_SECRET], &1_u32.to_le_bytes(), &[5; SALT_LEN + NONCE_LEN]].concat();
        let mut body = plain.to_vec();
        let (key, nonce) = ring_key(passphrase, &header);
        key.seal_in_place_append_tag(nonce, Aad::from(&header), &mut body).unwrap();
        [header, body].concat()
    }

    fn ring_key(passphrase: &Passphrase, header: &[u8]) -> (LessSafeKey, Nonce) {
        let key =
            UnboundKey::new(&AES_256_GCM, &Header::read(&mut &header[..]).unwrap().derive(&passphrase.bytes)).unwrap();
        (LessSafeKey::new(key), Nonce::try_assume_unique_for_key(&header[HEADER_LEN - NONCE_LEN..]).unwrap())
    }

    #[test]
    fn streams_agree_with_a_library_that_takes_one_piece() {
        let passphrase = Passphrase::of_bytes(b"correct horse");
        for length in [0, 11, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES, 2 * CHUNK_BYTES + 17] {
            let plain = archive(length);
            assert!(open(&passphrase, seal_with_ring(&passphrase, &plain).as_slice()).unwrap() == plain, "{length}");
        }
        for length in [CHUNK_BYTES, 2 * CHUNK_BYTES + 17] {
            let mut sealed = seal(std::slice::from_ref(&passphrase), &archive(length));
            let (header, body) = sealed.split_at_mut(HEADER_LEN);
            let (key, nonce) = ring_key(&passphrase, header);
            assert!(key.open_in_place(nonce, Aad::from(header), body).unwrap() == archive(length), "{length}");
        }
    }

    #[test]
    fn rejects_tampering_truncation_and_additions() {
        let passphrase = Passphrase::of_bytes(b"correct horse");
        let sealed = seal_with_ring(&passphrase, &archive(2 * CHUNK_BYTES + 17));
        for offset in [MAGIC.len() + 5, HEADER_LEN - 1, HEADER_LEN + 1, CHUNK_BYTES + 99, sealed.len() - 1] {
            let mut changed = sealed.clone();
            changed[offset] ^= 1;
            assert!(open(&passphrase, changed.as_slice()).is_err(), "changed at {offset}");
            assert!(open(&passphrase, &sealed[..offset]).is_err(), "truncated at {offset}");
        }
        assert!(open(&passphrase, &sealed[..HEADER_LEN + CHUNK_BYTES + BLOCK_LEN]).is_err());
        assert!(open(&passphrase, sealed.as_slice().chain(io::repeat(0))).is_err());
    }

    #[test]
    fn each_of_several_secrets_opens_a_snapshot() {
        let secrets = ["first", "second"].map(|secret| Passphrase::of_bytes(secret.as_bytes()));
        let plain = archive(CHUNK_BYTES + 17);
        let mut sealed = seal(&secrets, &plain);
        assert!(sealed.starts_with(b"m8sSeal\x02"));
        for secret in &secrets {
            assert!(open(secret, sealed.as_slice()).unwrap() == plain);
        }
        assert!(open(&Passphrase::of_bytes(b"third"), sealed.as_slice()).is_err());
        // The other secret's slot is authenticated too.
        sealed[HEADER_LEN + KEY_LEN] ^= 1;
        assert!(open(&secrets[0], sealed.as_slice()).is_err());
    }

    #[test]
    fn checksum_is_skipped_wherever_the_chunks_end() {
        let secrets = ["first", "second"].map(|secret| Passphrase::of_bytes(secret.as_bytes()));
        let seal = Seal::new(&secrets).unwrap().with_checksum();
        for length in [CHUNK_BYTES - CHECKSUM_LEN, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1] {
            let mut out = Encryptor::new(&seal, Vec::<u8>::new()).unwrap();
            out.write_all(&archive(length)).unwrap();
            let mut sealed = out.finish().unwrap();
            assert_eq!(sealed.len() as u64, length as u64 + seal.added_bytes());
            sealed.extend_from_slice(&[9; CHECKSUM_LEN]);
            assert!(open(&secrets[1], sealed.as_slice()).unwrap() == archive(length), "{length}");
        }
    }

    #[test]
    fn wrong_passphrase_is_refused_by_the_first_chunk() {
        let sealed = seal_with_ring(&Passphrase::of_bytes(b"correct horse"), &archive(3 * CHUNK_BYTES));
        let mut unread = sealed.as_slice();
        assert!(open(&Passphrase::of_bytes(b"incorrect horse"), &mut unread).is_err());
        assert_eq!(unread.len(), 2 * CHUNK_BYTES);
    }
}
