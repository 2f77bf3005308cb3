//! A streaming tar reader that buffers only one header.
//!
//! A header's size field has eleven octal digits, or 8 GiB. Larger files carry their size in a preceding extension,
//! which the caller passes to [`TarEntries::set_size`].

use std::io::{self, BufRead, Read};

use tar::{EntryType, Header};

const BLOCK_BYTES: usize = 512;

pub(super) struct TarEntries<R> {
    source: R,
    /// Unread bytes of the current entry.
    remaining: u64,
    /// Padding up to the end of its last block.
    padding: u64,
}

impl<R: Read> TarEntries<R> {
    pub fn new(source: R) -> TarEntries<R> {
        TarEntries { source, remaining: 0, padding: 0 }
    }

    /// Skips the rest of the current entry and returns the next header, or `None` at the end.
    pub fn next(&mut self) -> io::Result<Option<Header>> {
        let rest = self.remaining.saturating_add(self.padding);
        // Missing padding is not an error, since some tools end an archive with the last byte of its last file.
        if io::copy(&mut self.source.by_ref().take(rest), &mut io::sink())? < self.remaining {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut header = Header::new_old();
        let block = header.as_mut_bytes();
        let mut filled = 0;
        while filled < BLOCK_BYTES {
            match self.source.read(&mut block[filled..])? {
                0 if filled == 0 => return Ok(None),
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => filled += count,
            }
        }
        if block.iter().all(|byte| *byte == 0) {
            (self.remaining, self.padding) = (0, 0);
            return Ok(None);
        }
        // The checksum counts its own eight bytes, 148..156, as spaces.
        let sum = |bytes: &[u8]| bytes.iter().map(|byte| u32::from(*byte)).sum::<u32>();
        if sum(&block[..148]) + sum(&block[156..]) + 8 * u32::from(b' ') != header.cksum()? {
            return Err(io::Error::other("invalid tar header checksum"));
        }
        zero_blank_numbers(header.as_old_mut());
        self.set_size(match header.entry_type() {
            // Some archives give links the size of their target.
            EntryType::Link
            | EntryType::Symlink
            | EntryType::Char
            | EntryType::Block
            | EntryType::Directory
            | EntryType::Fifo => 0,
            _ => header.entry_size()?,
        });
        Ok(Some(header))
    }

    /// Sets the size of the current entry.
    pub fn set_size(&mut self, length: u64) {
        (self.remaining, self.padding) = (length, length.wrapping_neg() % BLOCK_BYTES as u64);
    }

    /// Returns the unread bytes of the current entry.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }
}

/// Reads the current entry's content.
impl<R: Read> Read for TarEntries<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.source.by_ref().take(self.remaining).read(buf)?;
        if count == 0 && self.remaining > 0 && !buf.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.remaining -= count as u64;
        Ok(count)
    }
}

impl<R: BufRead> BufRead for TarEntries<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.remaining == 0 {
            return Ok(&[]);
        }
        let buffered = self.source.fill_buf()?;
        if buffered.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(&buffered[..self.remaining.min(buffered.len() as u64) as usize])
    }

    fn consume(&mut self, count: usize) {
        self.source.consume(count);
        self.remaining -= count as u64;
    }
}

/// Go's `archive/tar` reads a blank number as zero.
fn zero_blank_numbers(header: &mut tar::OldHeader) {
    for field in [&mut header.mode[..], &mut header.uid, &mut header.gid, &mut header.size, &mut header.mtime] {
        if field.iter().all(|byte| matches!(byte, 0 | b' ')) {
            field.fill(b'0');
        }
    }
}
