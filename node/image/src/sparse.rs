//! Sparse files in tar archives: GNU's own format, and its PAX formats 0.0, 0.1 and 1.0.
//! <https://www.gnu.org/software/tar/manual/html_node/Sparse-Formats.html>

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::tar_entries::TarEntries;

/// Bounds a sparse map, which is held in memory. Go's `archive/tar`, which containerd uses, accepts maps of up to 1 MiB
/// and a fragment takes at least four bytes, so this admits every map that it does.
const MAX_FRAGMENTS: usize = 1 << 18;
/// The digits of the largest `u64`.
const MAX_DIGITS: usize = 20;
const TAR_BLOCK_BYTES: u64 = 512;
/// The least that a fragment takes on disk.
const DISK_BLOCK_BYTES: u64 = 4096;

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the map of a sparse file is malformed")
}

fn number(digits: &[u8]) -> io::Result<u64> {
    std::str::from_utf8(digits).ok().and_then(|text| text.parse().ok()).ok_or_else(malformed)
}

/// Where the data of a sparse file belongs.
#[derive(Default)]
pub(super) struct SparseMap {
    /// The file's real name. If set, the name in the tar header is a placeholder.
    pub name: Option<Vec<u8>>,
    /// The file's length, holes included.
    size: Option<u64>,
    /// Offset and length of each fragment, alternating.
    numbers: Vec<u64>,
    /// Format 1.0 has the numbers in front of the data.
    is_map_in_data: bool,
}

impl SparseMap {
    /// Adds a PAX record. `key` is what follows `GNU.sparse.`.
    pub fn add_record(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        match (key, value) {
            (b"name", _) => self.name = Some(value.to_vec()),
            (b"size" | b"realsize", _) => self.size = Some(number(value)?),
            (b"major", b"0" | b"1") => self.is_map_in_data = value == b"1",
            (b"major", _) => return Err(io::Error::other("the format of a sparse file is not supported")),
            (b"offset" | b"numbytes" | b"map", [_, ..]) => {
                value.split(|byte| *byte == b',').try_for_each(|digits| self.push(number(digits)?))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Completes a map from PAX records. Afterwards the member has only the file's data left.
    pub fn read_pax(mut self, archive: &mut TarEntries<impl Read>) -> io::Result<SparseMap> {
        if self.is_map_in_data {
            let start = archive.remaining();
            for _ in 0..read_line(archive)?.saturating_mul(2) {
                self.push(read_line(archive)?)?;
            }
            let padding = (start - archive.remaining()).wrapping_neg() % TAR_BLOCK_BYTES;
            io::copy(&mut archive.by_ref().take(padding), &mut io::sink())?;
        }
        self.checked(archive.remaining())
    }

    /// Reads the map of a member in GNU's own format. Afterwards the member has only the file's data left.
    pub fn read_gnu(header: &Header, archive: &mut TarEntries<impl Read>) -> io::Result<SparseMap> {
        let header = header.as_gnu().ok_or_else(malformed)?;
        let mut map = SparseMap { size: header.real_size().ok(), ..SparseMap::default() };
        map.push_entries(&header.sparse)?;
        let mut is_extended = header.is_extended();
        while is_extended {
            // Extension blocks are not included in the member's size, so add one block to it before reading.
            archive.set_size(archive.remaining().saturating_add(TAR_BLOCK_BYTES));
            let mut block = GnuExtSparseHeader::new();
            archive.read_exact(block.as_mut_bytes())?;
            map.push_entries(block.sparse())?;
            is_extended = block.is_extended();
        }
        map.checked(archive.remaining())
    }

    /// An upper bound on what the file takes on disk beyond its data.
    pub fn disk_overhead(&self) -> u64 {
        self.numbers.len() as u64 * DISK_BLOCK_BYTES
    }

    /// Writes the fragments to an empty file. Holes stay holes.
    pub fn write(&self, data: &mut impl Read, file: &mut File) -> io::Result<()> {
        for (offset, length) in self.fragments() {
            file.seek(SeekFrom::Start(offset))?;
            io::copy(&mut data.by_ref().take(length), file)?;
        }
        file.set_len(self.size.unwrap_or_default())
    }

    fn fragments(&self) -> impl Iterator<Item = (u64, u64)> {
        self.numbers.iter().copied().step_by(2).zip(self.numbers.iter().copied().skip(1).step_by(2))
    }

    fn push(&mut self, number: u64) -> io::Result<()> {
        if self.numbers.len() >= 2 * MAX_FRAGMENTS {
            return Err(io::Error::other(format!("a sparse file has more than {MAX_FRAGMENTS} fragments")));
        }
        self.numbers.push(number);
        Ok(())
    }

    fn push_entries(&mut self, entries: &[GnuSparseHeader]) -> io::Result<()> {
        for entry in entries.iter().take_while(|entry| !entry.is_empty()) {
            self.push(entry.offset()?)?;
            self.push(entry.length()?)?;
        }
        Ok(())
    }

    /// Fragments must be in order, lie within the file, and add up to the member's `data` bytes.
    fn checked(self, data: u64) -> io::Result<SparseMap> {
        let (size, mut end, mut total) = (self.size.ok_or_else(malformed)?, 0, 0);
        for (offset, length) in self.fragments() {
            end = offset.checked_add(length).filter(|next| offset >= end && *next <= size).ok_or_else(malformed)?;
            total += length;
        }
        if total == data && self.numbers.len().is_multiple_of(2) { Ok(self) } else { Err(malformed()) }
    }
}

/// Reads a decimal number and the line feed after it.
fn read_line(data: &mut impl Read) -> io::Result<u64> {
    let mut line = [0u8; MAX_DIGITS + 1];
    for length in 0..=MAX_DIGITS {
        data.read_exact(&mut line[length..=length]).map_err(|_| malformed())?;
        if line[length] == b'\n' {
            return number(&line[..length]);
        }
    }
    Err(malformed())
}
