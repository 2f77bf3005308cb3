//! The hashes of the files that the target has. It sends them before each pass, so the source keeps no state.

use std::{
    collections::HashMap,
    io::{self, Read},
};

use volume_protocol::moves::{FileId, MAX_INDEX_BYTES, Message, Parameters, Sink};

use super::{
    Error,
    blocks::{Hashes, checksum},
};

/// Estimates of the memory.
const BYTES_PER_FILE: usize = 450;
const BYTES_PER_BLOCK: usize = 50;
pub const MAX_FILES: usize = MAX_INDEX_BYTES / (BYTES_PER_FILE + BYTES_PER_BLOCK);
const MAX_VERSION_BYTES: usize = 100;
const HASHES_PAYLOAD_BYTES: usize = 64 << 10;

pub struct Index {
    pub parameters: Parameters,
    files: HashMap<FileId, IndexedFile>,
    /// The sum over `files`.
    memory_bytes: usize,
}

#[derive(Default)]
pub struct IndexedFile {
    pub size: u64,
    pub version: Option<String>,
    pub hashes: Hashes,
}

impl IndexedFile {
    fn memory_bytes(&self) -> usize {
        BYTES_PER_FILE + self.hashes.len() * BYTES_PER_BLOCK
    }
}

impl Index {
    pub fn new(parameters: Parameters) -> Index {
        Index { parameters, files: HashMap::new(), memory_bytes: 0 }
    }

    pub fn ids(&self) -> Vec<FileId> {
        self.files.keys().copied().collect()
    }

    /// Removes a file. An unknown one is empty.
    pub fn take(&mut self, id: FileId) -> IndexedFile {
        let Some(file) = self.files.remove(&id) else { return IndexedFile::default() };
        self.memory_bytes -= file.memory_bytes();
        file
    }

    pub fn insert(&mut self, id: FileId, file: IndexedFile) -> Result<(), Error> {
        if self.files.contains_key(&id) || file.version.as_ref().is_some_and(|it| it.len() > MAX_VERSION_BYTES) {
            return Err(Error::Protocol);
        }
        self.check_room(&file)?;
        self.memory_bytes += file.memory_bytes();
        self.files.insert(id, file);
        Ok(())
    }

    pub fn check_room(&self, file: &IndexedFile) -> Result<(), Error> {
        if self.memory_bytes + file.memory_bytes() > MAX_INDEX_BYTES { Err(Error::TooLarge) } else { Ok(()) }
    }

    pub fn write(&self, sink: &mut Sink<'_>) -> io::Result<()> {
        sink(Message::Start(self.parameters), &[])?;
        let mut payload = Vec::new();
        for (id, file) in &self.files {
            sink(Message::File { id: *id, size: file.size }, &[])?;
            for (position, (number, hash)) in file.hashes.iter().enumerate() {
                payload.extend_from_slice(&number.to_be_bytes());
                payload.extend_from_slice(&hash.to_be_bytes());
                if payload.len() >= HASHES_PAYLOAD_BYTES || position + 1 == file.hashes.len() {
                    sink(Message::Hashes { bytes: payload.len() }, &payload)?;
                    payload.clear();
                }
            }
            sink(Message::FileEnd { version: file.version.clone(), checksum: checksum(&file.hashes) }, &[])?;
        }
        Ok(())
    }

    pub fn read(input: &mut dyn Read) -> Result<Index, Error> {
        let mut index = Index::new(read_start(input)?);
        let mut payload = Vec::new();
        let mut current_id = None;
        let mut file = IndexedFile::default();
        loop {
            match Message::read(input, &mut payload)? {
                Message::Heartbeat => {}
                Message::File { id, size } => {
                    current_id = Some(id);
                    file.size = size;
                }
                Message::Hashes { .. } => {
                    let mut rest = &payload[..];
                    while let Some((number, after_number)) = rest.split_first_chunk::<8>()
                        && let Some((hash, after_hash)) = after_number.split_first_chunk::<16>()
                    {
                        file.hashes.insert(u64::from_be_bytes(*number), u128::from_be_bytes(*hash));
                        rest = after_hash;
                    }
                    index.check_room(&file)?;
                }
                Message::FileEnd { version, checksum: expected } if expected == checksum(&file.hashes) => {
                    file.version = version;
                    index.insert(current_id.take().ok_or(Error::Protocol)?, std::mem::take(&mut file))?;
                }
                Message::End(_) => return Ok(index),
                _ => return Err(Error::Protocol),
            }
        }
    }
}

/// Reads the first message of an index or of a pass.
pub fn read_start(input: &mut dyn Read) -> Result<Parameters, Error> {
    loop {
        match Message::read(input, &mut Vec::new())? {
            Message::Heartbeat => {}
            Message::Start(parameters) => return Ok(parameters),
            _ => return Err(Error::Protocol),
        }
    }
}
