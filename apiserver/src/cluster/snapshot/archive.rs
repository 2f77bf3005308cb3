//! The snapshot file: a tar archive of the keys and the encoded store, whose entries have mode 0600. Everything blocks.
//!
//! Readers stop at the archive's end marker. They report damage as [`ErrorKind::InvalidData`], and return an error of
//! their input unchanged.

use std::io::{self, ErrorKind, Read, Write};

use store::{Export, KeyValue, SnapshotSummary};
use utils::{memory, text::size};

use super::{Snapshot, SnapshotKeys};
use crate::{storage::keys::ENCRYPTION, util::data_dir::SHARED_FILES};

/// The format of data directories and snapshots. Increment it when the previous release would misread them.
pub const DATA_FORMAT: u32 = 1;
/// From format 2 on, an archive must begin with this entry, which holds the number. Format 1 omits it, because 0.3.0
/// rejects unknown entries. See `api::release_0_3_0`.
const FORMAT_ENTRY: &str = "format";
/// Written last, so that a truncated archive lacks it.
const STORE_ENTRY: &str = "store";
/// Far more than a certificate or key has.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// Twice the known entries, each with an extended header. It ends an input that repeats itself.
const MAX_ENTRIES: usize = 32;
const BLOCK_BYTES: u64 = 512;
const END_MARKER: [u8; 2 * BLOCK_BYTES as usize] = [0; _];
const DAMAGED: &str = "not a snapshot, or a truncated one";

impl Snapshot {
    /// The length of what [`Snapshot::write_to`] writes.
    pub fn encoded_len(&self) -> u64 {
        let sizes = self.keys.files.iter().map(|(_, content)| content.len() as u64).chain([self.store.encoded_len()]);
        sizes.map(|size| BLOCK_BYTES + size.next_multiple_of(BLOCK_BYTES)).sum::<u64>() + END_MARKER.len() as u64
    }

    pub fn write_to(&self, mut out: impl Write) -> io::Result<()> {
        for (name, content) in &self.keys.files {
            write_entry(&mut out, name, content.len() as u64, |out| out.write_all(content))?;
        }
        write_entry(&mut out, STORE_ENTRY, self.store.encoded_len(), |out| self.store.write_to(out))?;
        out.write_all(&END_MARKER)
    }

    /// Verifies an archive, and loads its store into memory.
    pub fn read(archive: impl Read) -> io::Result<Snapshot> {
        let (keys, store) = read(archive, memory::total_bytes(), |entry| Export::read(entry))?;
        Ok(Snapshot { store, keys })
    }

    /// Verifies an archive, and keeps only some records of its store. See [`Export::read_filtered`].
    pub fn read_filtered(archive: impl Read, mut keep: impl FnMut(&KeyValue) -> bool) -> io::Result<Snapshot> {
        let (keys, store) = read(archive, u64::MAX, |entry| Export::read_filtered(entry, &mut keep))?;
        Ok(Snapshot { store, keys })
    }

    /// Verifies an archive, and keeps only the data keys of its store.
    pub fn read_head(archive: impl Read) -> io::Result<Snapshot> {
        Snapshot::read_filtered(archive, |kv| kv.key == ENCRYPTION)
    }

    /// Verifies an archive, and keeps no value of its store.
    pub fn inspect(archive: impl Read) -> io::Result<SnapshotSummary> {
        Ok(read(archive, u64::MAX, |entry| SnapshotSummary::read(entry))?.1)
    }
}

impl SnapshotKeys {
    /// Verifies an archive, and keeps only its keys.
    pub fn read(archive: impl Read) -> io::Result<SnapshotKeys> {
        Ok(read(archive, u64::MAX, |entry| SnapshotSummary::read(entry))?.0)
    }
}

/// `tar::Builder` would have to pull the content from a reader.
fn write_entry<W: Write>(
    out: &mut W,
    name: &str,
    size: u64,
    write_content: impl FnOnce(&mut W) -> io::Result<()>,
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_path(name)?;
    header.set_size(size);
    header.set_mode(0o600);
    header.set_cksum();
    out.write_all(header.as_bytes())?;
    write_content(out)?;
    let padding = size.next_multiple_of(BLOCK_BYTES) - size;
    out.write_all(&END_MARKER[..padding as usize])
}

fn read<T>(
    archive: impl Read,
    memory_bytes: u64,
    read_store: impl FnMut(&mut dyn Read) -> Result<T, String>,
) -> io::Result<(SnapshotKeys, T)> {
    let mut input = Input { inner: archive, failure: None };
    let result = read_entries(&mut input, memory_bytes, read_store);
    result.map_err(|message| input.failure.unwrap_or_else(|| io::Error::new(ErrorKind::InvalidData, message)))
}

fn read_entries<T>(
    input: &mut dyn Read,
    memory_bytes: u64,
    mut read_store: impl FnMut(&mut dyn Read) -> Result<T, String>,
) -> Result<(SnapshotKeys, T), String> {
    let unreadable = |_: io::Error| format!("{DAMAGED}: the archive is damaged");
    let mut keys = SnapshotKeys::default();
    let mut store = None;
    let mut archive = tar::Archive::new(input);
    // Unless entries are raw, the library loads long names and extended headers of any size.
    for (index, entry) in archive.entries().map_err(unreadable)?.raw(true).enumerate() {
        let mut entry = entry.map_err(unreadable)?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let entry_bytes = entry.size();
        let foreign = || format!("{name:?} does not belong in a snapshot, unless a newer release wrote it");
        if index >= MAX_ENTRIES {
            return Err("not a snapshot: the archive has too many entries".to_owned());
        }
        if name == STORE_ENTRY && store.is_none() {
            check_fits(entry_bytes, memory_bytes)?;
            store = Some(read_store(&mut entry).map_err(|reason| format!("{DAMAGED}: {reason}"))?);
        } else if entry_bytes > MAX_FILE_BYTES {
            return Err(foreign());
        } else if name == FORMAT_ENTRY {
            check_format(&io::read_to_string(entry).map_err(unreadable)?)?;
        } else if let Some(file) = SHARED_FILES.into_iter().find(|file| *file == name && keys.file(file).is_none()) {
            let mut content = Vec::new();
            entry.read_to_end(&mut content).map_err(unreadable)?;
            keys.files.push((file, content));
        } else if !entry.header().entry_type().is_pax_local_extensions() {
            return Err(foreign());
        }
    }
    let missing = |name: &str| format!("{DAMAGED}: {name} is missing");
    if let Some(file) = keys.missing() {
        return Err(missing(file));
    }
    Ok((keys, store.ok_or_else(|| missing(STORE_ENTRY))?))
}

fn check_fits(store_bytes: u64, memory_bytes: u64) -> Result<(), String> {
    if store_bytes <= memory_bytes {
        return Ok(());
    }
    Err(format!(
        "the snapshot's store has {}, and a server keeps all of it in memory, of which there are only {}: use a \
         machine with more",
        size(store_bytes),
        size(memory_bytes)
    ))
}

fn check_format(entry: &str) -> Result<(), String> {
    match entry.trim().parse::<u32>() {
        Ok(format) if format <= DATA_FORMAT => Ok(()),
        Ok(format) => Err(format!(
            "the snapshot has format {format} of a newer release, and this one reads only up to format {DATA_FORMAT}: \
             use the release that wrote it"
        )),
        Err(_) => Err("not a snapshot: its format is not a number".to_owned()),
    }
}

/// Keeps the input's own error, so that a failed disk or connection is not reported as a damaged snapshot.
struct Input<R> {
    inner: R,
    failure: Option<io::Error>,
}

impl<R: Read> Read for Input<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.inner.read(buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    self.failure.get_or_insert(error);
                    return Err(ErrorKind::Other.into());
                }
                count => return count,
            }
        }
    }
}
