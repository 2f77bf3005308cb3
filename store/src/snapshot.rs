//! The snapshot format, for files and for transfers between members: `[magic][base][keys][crc u32]`.
//!
//! A snapshot encodes a [`StateImage`], the state at one log position. Its [`Base`] is everything but the keys: the
//! position, revision, members and leases.
//!
//! `files` keeps snapshots on disk, and `received` takes one from the leader.
//!
//! Invariant: an encoded snapshot is never in memory as a whole.

mod files;
mod received;

use std::{
    io::{self, BufReader, ErrorKind, Read},
    sync::Arc,
};

use bytes::{BufMut, Bytes};

pub use self::{
    files::{Draft, newest, save},
    received::{ReceivedSnapshot, SnapshotReceiver},
};
use crate::{
    KeyValue, LeaseId,
    command::{put_bytes, put_varint},
    map::{Map, key_to_store},
    mvcc::{Base, Members, Position, StateImage},
};

const MAGIC: &[u8; 8] = b"m8sSnap\x01";
const CHECKSUM_BYTES: u64 = 4;

/// The size of reads and writes. A chunk that is written ends with a whole record, so it may be larger.
const CHUNK_BYTES: usize = 64 << 10;
/// Twice the largest transaction. A longer key or value is damage, and is not allocated.
const MAX_FIELD_BYTES: u64 = 16 << 20;
/// Far more than any cluster has.
const MAX_MEMBERS: u64 = 1 << 16;

/// Encodes an image and passes it to `sink` in chunks.
///
/// Each record is released once it is encoded, so a value that is overwritten meanwhile is not kept until the end.
pub fn write_chunks<E>(image: StateImage, mut sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let mut crc = crc32fast::Hasher::new();
    let mut chunk = encode_head(&image);
    let mut records = Vec::with_capacity(image.map.len());
    records.extend(image.map.values().cloned());
    drop(image);
    for kv in records {
        chunk.reserve(kv.key.len() + kv.value.len());
        put_key_value(&mut chunk, &kv);
        if chunk.len() >= CHUNK_BYTES {
            crc.update(&chunk);
            sink(&chunk)?;
            chunk.clear();
        }
    }
    crc.update(&chunk);
    chunk.extend_from_slice(&crc.finalize().to_le_bytes());
    sink(&chunk)
}

/// Returns the number of bytes that [`write_chunks`] produces.
pub fn encoded_len(image: &StateImage) -> u64 {
    let varint_len = |number: u64| u64::from((number | 1).ilog2() / 7 + 1);
    let record_len = |kv: &Arc<KeyValue>| {
        let lengths = [kv.key.len() as u64, kv.value.len() as u64];
        lengths.into_iter().sum::<u64>() + lengths.into_iter().chain(numbers_of(kv)).map(varint_len).sum::<u64>()
    };
    encode_head(image).len() as u64 + image.map.values().map(record_len).sum::<u64>() + CHECKSUM_BYTES
}

/// Decodes a snapshot. Records that `known` has too are shared with it.
pub fn read(input: impl Read, known: &Map) -> io::Result<StateImage> {
    let mut map = Map::default();
    let base = scan(input, |kv| drop(map.insert(known.share(Arc::new(kv)))))?;
    Ok(StateImage { base, map })
}

/// Passes each record to `visit`, then verifies the checksum and that the input ends. An invalid snapshot fails with
/// [`ErrorKind::InvalidData`].
pub fn scan(input: impl Read, mut visit: impl FnMut(KeyValue)) -> io::Result<Base> {
    let mut decoder = Decoder::new(BufReader::with_capacity(CHUNK_BYTES, input));
    decoder.magic()?;
    let base = decoder.base()?;
    for _ in 0..decoder.varint()? {
        visit(decoder.key_value()?);
    }
    decoder.finish()?;
    Ok(base)
}

fn encode_head(image: &StateImage) -> Vec<u8> {
    let mut head = MAGIC.to_vec();
    put_base(&mut head, &image.base);
    put_varint(&mut head, image.map.len() as u64);
    head
}

pub fn put_base(out: &mut impl BufMut, base: &Base) {
    put_varint(out, base.position.index);
    put_varint(out, base.position.term);
    put_varint(out, base.revision);
    let Members { voters, learners, voters_outgoing, learners_next, auto_leave } = &base.members;
    for list in [voters, learners, voters_outgoing, learners_next] {
        put_varint(out, list.len() as u64);
        list.iter().for_each(|&id| put_varint(out, id));
    }
    out.put_u8(u8::from(*auto_leave));
    put_varint(out, base.leases.len() as u64);
    for (id, ttl_ms) in &base.leases {
        put_varint(out, id.0);
        put_varint(out, *ttl_ms);
    }
}

pub fn put_key_value(out: &mut impl BufMut, kv: &KeyValue) {
    put_bytes(out, &kv.key);
    put_bytes(out, &kv.value);
    for number in numbers_of(kv) {
        put_varint(out, number);
    }
}

fn numbers_of(kv: &KeyValue) -> [u64; 4] {
    [kv.create_revision, kv.mod_revision, kv.version, kv.lease.map_or(0, |lease| lease.0)]
}

/// Decodes the parts of a snapshot from a buffered reader.
pub struct Decoder<R> {
    input: R,
    /// Of all that was read.
    crc: crc32fast::Hasher,
    /// Reused for each record.
    key: Vec<u8>,
}

impl<R: Read> Decoder<R> {
    pub fn new(input: R) -> Decoder<R> {
        Decoder { input, crc: crc32fast::Hasher::new(), key: Vec::new() }
    }

    pub fn base(&mut self) -> io::Result<Base> {
        let position = Position { index: self.varint()?, term: self.varint()? };
        let revision = self.varint()?;
        let members = Members {
            voters: self.member_ids()?,
            learners: self.member_ids()?,
            voters_outgoing: self.member_ids()?,
            learners_next: self.member_ids()?,
            auto_leave: self.array::<1>()? != [0],
        };
        let mut base = Base { position, revision, members, ..Base::default() };
        for _ in 0..self.varint()? {
            base.leases.insert(LeaseId(self.varint()?), self.varint()?);
        }
        Ok(base)
    }

    pub fn key_value(&mut self) -> io::Result<KeyValue> {
        let mut key = std::mem::take(&mut self.key);
        key.resize(self.length(MAX_FIELD_BYTES)?, 0);
        self.fill(&mut key)?;
        // Key and value share one allocation.
        let key_len = key.len();
        let mut buffer = vec![0; key_len + self.length(MAX_FIELD_BYTES)?];
        buffer[..key_len].copy_from_slice(&key);
        self.key = key;
        self.fill(&mut buffer[key_len..])?;
        let mut value = Bytes::from(buffer);
        let key = value.split_to(key_len);
        Ok(KeyValue {
            key: key_to_store(&key, &value),
            value,
            create_revision: self.varint()?,
            mod_revision: self.varint()?,
            version: self.varint()?,
            lease: Some(self.varint()?).filter(|&id| id != 0).map(LeaseId),
        })
    }

    pub fn varint(&mut self) -> io::Result<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.array()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(invalid("it is damaged: a number is too long"))
    }

    fn magic(&mut self) -> io::Result<()> {
        let [name @ .., format] = *MAGIC;
        match self.array::<8>()? {
            found if found == *MAGIC => Ok(()),
            [found_name @ .., found_format] if found_name == name && found_format > format => {
                Err(invalid("it has the format of a newer release of minik8s: use that release"))
            }
            _ => Err(invalid("unknown format")),
        }
    }

    fn finish(mut self) -> io::Result<()> {
        let expected = self.crc.clone().finalize().to_le_bytes();
        if self.array::<4>()? != expected {
            return Err(invalid("checksum mismatch"));
        }
        match io::copy(&mut self.input.take(1), &mut io::sink())? {
            0 => Ok(()),
            _ => Err(invalid("trailing bytes after the snapshot")),
        }
    }

    fn member_ids(&mut self) -> io::Result<Vec<u64>> {
        (0..self.length(MAX_MEMBERS)?).map(|_| self.varint()).collect()
    }

    fn length(&mut self, max: u64) -> io::Result<usize> {
        let length = self.varint()?;
        if length <= max { Ok(length as usize) } else { Err(invalid("it is damaged: a length is too large")) }
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn fill(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.input.read_exact(buffer).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => invalid("it is truncated or damaged"),
            _ => error,
        })?;
        self.crc.update(buffer);
        Ok(())
    }
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

#[cfg(test)]
pub fn encode(image: &StateImage) -> Vec<u8> {
    let mut out = Vec::new();
    write_chunks(image.clone(), |chunk| io::Write::write_all(&mut out, chunk)).expect("a vector takes all");
    out
}

#[cfg(test)]
pub fn decode(data: &[u8]) -> io::Result<StateImage> {
    read(data, &Map::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image_of(value_lengths: &[usize]) -> StateImage {
        let mut image = StateImage::default();
        image.base.position = Position { index: 300, term: 2 };
        image.base.members.voters = vec![1];
        image.base.leases.insert(LeaseId(9), 5);
        for (index, &length) in value_lengths.iter().enumerate() {
            image.map.insert(Arc::new(KeyValue {
                key: index.to_string().into(),
                value: vec![b'v'; length].into(),
                create_revision: 1,
                mod_revision: length as u64,
                version: if index == 0 { 3 } else { u64::MAX },
                lease: Some(LeaseId(9)),
            }));
        }
        image
    }

    /// Other releases read and write these bytes.
    #[test]
    fn format_is_unchanged() {
        let body = b"m8sSnap\x01\xac\x02\x02\x00\x01\x01\x00\x00\x00\x00\x01\x09\x05\x01\x010\x02vv\x01\x02\x03\x09";
        assert_eq!(encode(&image_of(&[2])), [&body[..], &crc32fast::hash(body).to_le_bytes()].concat());
    }

    #[test]
    fn round_trips_with_the_announced_length() {
        let image = image_of(&[0, 127, 128, 600, 3 * CHUNK_BYTES, 1]);
        let encoded = encode(&image);
        assert_eq!(encoded_len(&image), encoded.len() as u64);
        let decoded = decode(&encoded).unwrap();
        assert_eq!((decoded.base, decoded.map), (image.base, image.map));
    }

    #[test]
    fn rejects_truncated_damaged_or_trailing_bytes() {
        let encoded = encode(&image_of(&[5, 0]));
        let mut inputs = vec![[&encoded[..], b"x"].concat()];
        for offset in 0..encoded.len() {
            inputs.push(encoded[..offset].to_vec());
            let mut damaged = encoded.clone();
            damaged[offset] ^= 0x81;
            inputs.push(damaged);
        }
        for input in inputs {
            assert_eq!(decode(&input).unwrap_err().kind(), ErrorKind::InvalidData, "{input:?}");
        }
    }

    #[test]
    fn endless_input_is_refused_by_its_first_bytes() {
        let head = encode_head(&image_of(&[1]));
        for (start, reason) in [
            (Vec::new(), "unknown format"),
            (b"m8sSnap\x02".to_vec(), "newer release"),
            ([&head[..], b"\xff\xff\xff\xff\x7f"].concat(), "too large"),
            (b"m8sSnap\x01\x01\x01\x01\xff\xff\xff\x7f".to_vec(), "too large"),
        ] {
            let mut rest = io::repeat(0).take(1 << 30);
            let error = scan((&start[..]).chain(&mut rest), drop).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
            assert!((1 << 30) - rest.limit() <= CHUNK_BYTES as u64);
        }
    }

    #[test]
    fn releases_records_that_are_written() {
        let image = image_of(&[CHUNK_BYTES; 4]);
        let records = Vec::from_iter(image.map.values().map(Arc::downgrade));
        let mut alive = Vec::new();
        let count_alive = |_: &[u8]| {
            alive.push(records.iter().filter(|record| record.strong_count() > 0).count());
            io::Result::Ok(())
        };
        write_chunks(image, count_alive).unwrap();
        assert_eq!(alive, [4, 3, 2, 1, 0]);
    }
}
