//! Reads and writes an object of any size, with one part of it in memory.

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};

use super::Storage;
use crate::{Error, Result};

/// The smallest part that S3 accepts. Its limit of 10,000 parts then allows 48 GiB.
pub(crate) const PART_BYTES: usize = 5 << 20;
/// Enough for two equal responses in a row while every third one is damaged.
const MAX_READS: usize = 30;

/// An object that is being written. All parts but the last have [`PART_BYTES`].
pub(crate) trait Upload {
    fn add_part(&mut self, content: Bytes) -> Result<()>;
    fn complete(&mut self) -> Result<()>;
}

/// S3 has no checksum for a part of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// For a caller that verifies the content.
    Once,
    /// Reads each part until two responses agree.
    Confirmed,
}

impl Storage {
    pub fn contains(&self, key: &str) -> Result<bool> {
        Ok(self.get_range(key, 0..1)?.is_some())
    }

    /// Returns `None` if the object does not exist.
    pub fn reader<'a>(&'a self, key: &'a str, mode: ReadMode) -> Result<Option<ObjectReader<'a>>> {
        let mut reader = ObjectReader { storage: self, key, mode, unread: Bytes::new(), next_offset: None };
        Ok(reader.fetch(0)?.then_some(reader))
    }

    /// The object appears with [`ObjectWriter::finish`]. Only S3 takes one that is larger than a part.
    pub fn writer<'a>(&'a self, key: &'a str) -> ObjectWriter<'a> {
        ObjectWriter { storage: self, key, part: Vec::new(), upload: None, bytes: 0 }
    }
}

pub struct ObjectReader<'a> {
    storage: &'a Storage,
    key: &'a str,
    mode: ReadMode,
    unread: Bytes,
    /// `None` at the last part.
    next_offset: Option<u64>,
}

impl ObjectReader<'_> {
    /// Returns false if the object does not exist.
    fn fetch(&mut self, offset: u64) -> Result<bool> {
        self.unread = Bytes::new();
        let end = offset + PART_BYTES as u64;
        let mut previous = None;
        for _ in 0..MAX_READS {
            let Some(part) = self.storage.get_range(self.key, offset..end)? else { return Ok(false) };
            if self.mode == ReadMode::Once || previous.as_ref() == Some(&part) {
                self.next_offset = (part.len() == PART_BYTES).then_some(end);
                self.unread = part;
                return Ok(true);
            }
            previous = Some(part);
        }
        Err(self.error("the responses to the same request keep changing: check the network and any proxy"))
    }

    fn error(&self, reason: &str) -> Error {
        let location = format!("{}/{}", self.storage, self.key);
        Error::Storage { operation: "read", location, reason: reason.to_owned() }
    }
}

impl Read for ObjectReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty()
            && let Some(offset) = self.next_offset
            && !self.fetch(offset).map_err(io::Error::other)?
        {
            return Err(io::Error::other(self.error("it was deleted meanwhile")));
        }
        let count = self.unread.len().min(buffer.len());
        self.unread.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

pub struct ObjectWriter<'a> {
    storage: &'a Storage,
    key: &'a str,
    part: Vec<u8>,
    /// `None` as long as one request can take the object.
    upload: Option<Box<dyn Upload + 'a>>,
    bytes: u64,
}

impl ObjectWriter<'_> {
    /// Returns the object's size.
    pub fn finish(self) -> Result<u64> {
        match self.upload {
            None => self.storage.put(self.key, self.part.into())?,
            Some(mut upload) => {
                upload.add_part(self.part.into())?;
                upload.complete()?;
            }
        }
        Ok(self.bytes)
    }

    fn send_part(&mut self) -> Result<()> {
        let upload = match self.upload.take() {
            Some(upload) => upload,
            None => self.storage.0.begin_upload(self.key)?,
        };
        self.upload.insert(upload).add_part(std::mem::take(&mut self.part).into())
    }
}

impl Write for ObjectWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART_BYTES && !data.is_empty() {
            self.send_part().map_err(io::Error::other)?;
        }
        let count = data.len().min(PART_BYTES - self.part.len());
        self.part.reserve_exact(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&data[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_holds_one_part() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::directory(dir.path().into());
        assert!(storage.reader("key", ReadMode::Once).unwrap().is_none());
        for (length, mode) in [(0, ReadMode::Once), (PART_BYTES, ReadMode::Confirmed), (PART_BYTES + 9, ReadMode::Once)]
        {
            let mut content = b"0123456".repeat(length / 7 + 1);
            content.truncate(length);
            storage.put("key", content.clone().into()).unwrap();
            let mut reader = storage.reader("key", mode).unwrap().unwrap();
            assert_eq!(reader.unread.len(), length.min(PART_BYTES));
            let mut read = Vec::new();
            reader.read_to_end(&mut read).unwrap();
            assert!(read == content, "{length}");
        }
    }
}
