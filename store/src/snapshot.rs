//! The snapshot format, for files and for transfers between members: `[magic][base][keys][crc u32]`.
//!
//! A snapshot encodes a [`StateImage`], the state at one log position. Its [`Base`] is everything but the keys: the
//! position, revision, members and leases.
//!
//! The log is compacted up to a snapshot file, so the file is written atomically: to a temporary name, synced, then
//! renamed.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{BufMut, Bytes};

use crate::{
    Error, KeyValue, LeaseId,
    command::{DecodeError, Reader, put_bytes, put_varint},
    disk::Disk,
    log::disk_error,
    map::{Map, key_to_store},
    mvcc::{Base, Members, Position, StateImage},
};

const MAGIC: &[u8; 8] = b"m8sSnap\x01";

/// The chunk size of writes, so that the image is never in memory twice.
const CHUNK_BYTES: usize = 1 << 20;

/// Encodes an image and passes it to `sink` in chunks.
pub fn write_chunks<E>(image: &StateImage, mut sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let mut crc = crc32fast::Hasher::new();
    let mut chunk = Vec::with_capacity(CHUNK_BYTES / 16);
    chunk.extend_from_slice(MAGIC);
    put_base(&mut chunk, &image.base);
    put_varint(&mut chunk, image.map.len() as u64);
    for kv in image.map.values() {
        put_key_value(&mut chunk, kv);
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

pub fn encode(image: &StateImage) -> Vec<u8> {
    let mut out = Vec::new();
    let written: Result<(), std::convert::Infallible> = write_chunks(image, |chunk| {
        out.extend_from_slice(chunk);
        Ok(())
    });
    let Ok(()) = written;
    out
}

/// Whether the data has a valid checksum.
pub fn has_valid_checksum(data: &[u8]) -> bool {
    let split = data.len().checked_sub(4);
    split.is_some_and(|split| crc32fast::hash(&data[..split]).to_le_bytes() == data[split..])
}

pub fn decode(data: Bytes) -> Result<StateImage, DecodeError> {
    if !has_valid_checksum(&data) {
        return Err(DecodeError("checksum mismatch"));
    }
    let split = data.len() - 4;
    let mut input = Reader { data: data.slice(..split) };
    let [name @ .., format] = MAGIC;
    if input.data.strip_prefix(name).and_then(|rest| rest.first()).is_some_and(|found| found > format) {
        return Err(DecodeError("it has the format of a newer release of minik8s: use that release"));
    }
    if input.data.len() < MAGIC.len() || input.data.split_to(MAGIC.len()) != MAGIC[..] {
        return Err(DecodeError("unknown format"));
    }
    let base = read_base(&mut input)?;
    let mut map = Map::default();
    for _ in 0..input.varint()? {
        let kv = read_key_value(&mut input)?;
        map.insert(Arc::new(kv));
    }
    if input.is_empty() { Ok(StateImage { base, map }) } else { Err(DecodeError("trailing bytes after the snapshot")) }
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

pub fn read_base(input: &mut Reader) -> Result<Base, DecodeError> {
    let position = Position { index: input.varint()?, term: input.varint()? };
    let revision = input.varint()?;
    let list = |input: &mut Reader| (0..input.varint()?).map(|_| input.varint()).collect::<Result<Vec<u64>, _>>();
    let members = Members {
        voters: list(input)?,
        learners: list(input)?,
        voters_outgoing: list(input)?,
        learners_next: list(input)?,
        auto_leave: input.u8()? != 0,
    };
    let leases =
        (0..input.varint()?).map(|_| Ok((LeaseId(input.varint()?), input.varint()?))).collect::<Result<_, _>>()?;
    Ok(Base { position, revision, members, leases })
}

pub fn put_key_value(out: &mut impl BufMut, kv: &KeyValue) {
    put_bytes(out, &kv.key);
    put_bytes(out, &kv.value);
    for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease.map_or(0, |lease| lease.0)] {
        put_varint(out, number);
    }
}

pub fn read_key_value(input: &mut Reader) -> Result<KeyValue, DecodeError> {
    // Copy key and value into one allocation, so that one key does not keep the whole image in memory.
    let (key, value) = (input.bytes()?, input.bytes()?);
    let mut buffer = Vec::with_capacity(key.len() + value.len());
    buffer.extend_from_slice(&key);
    buffer.extend_from_slice(&value);
    let length = key.len();
    let buffer = Bytes::from(buffer);
    Ok(KeyValue {
        key: key_to_store(&buffer.slice(..length), &value),
        value: buffer.slice(length..),
        create_revision: input.varint()?,
        mod_revision: input.varint()?,
        version: input.varint()?,
        lease: Some(input.varint()?).filter(|&id| id != 0).map(LeaseId),
    })
}

fn path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:016x}.snapshot"))
}

/// Writes a snapshot file, removes older ones, and returns its size.
pub fn save(disk: &dyn Disk, dir: &Path, image: &StateImage) -> Result<u64, Error> {
    disk.create_dir_all(dir).map_err(disk_error("create", dir))?;
    let mut offset = 0;
    disk.write_atomically(&path(dir, image.base.position.index), &mut |file| {
        write_chunks(image, |chunk| {
            file.write_at(offset, chunk)?;
            offset += chunk.len() as u64;
            Ok(())
        })
    })?;
    for (index, path) in list(disk, dir, ".snapshot")? {
        if index < image.base.position.index {
            disk.remove(&path).map_err(disk_error("remove", &path))?;
        }
    }
    Ok(offset)
}

/// Loads the newest snapshot, if any, and removes temporary files left by a crash. Call it only at startup, when no
/// snapshot is being written.
pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<StateImage>, Error> {
    for (_, path) in list(disk, dir, ".draft")? {
        disk.remove(&path).map_err(disk_error("remove", &path))?;
    }
    let Some((_, path)) = list(disk, dir, ".snapshot")?.pop() else { return Ok(None) };
    let data = disk.read(&path).map_err(disk_error("read", &path))?;
    match decode(data.into()) {
        Ok(image) => Ok(Some(image)),
        Err(error) => Err(Error::Corrupt { path, offset: 0, reason: error.0.to_owned() }),
    }
}

/// Lists the files with a suffix and their log indexes, oldest first.
fn list(disk: &dyn Disk, dir: &Path, suffix: &str) -> Result<Vec<(u64, PathBuf)>, Error> {
    let names = match disk.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(disk_error("list", dir)(error)),
    };
    let parse = |name: &String| u64::from_str_radix(name.strip_suffix(suffix)?, 16).ok();
    let mut found: Vec<_> = names.iter().filter_map(|name| Some((parse(name)?, dir.join(name)))).collect();
    found.sort();
    Ok(found)
}
