//! The staged copy on the target: one file for each of the source's inodes, so that a rename costs nothing.
//!
//! Invariant: every hash in the index was computed from what was read back from the file. After an error that may not
//! hold, and the replica must be dropped.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::{self, BufWriter, Write},
    ops::Range,
    os::unix::fs::FileExt,
};

use files::pass::Pass;
use host::util::fs_tree;
use ring::rand::{SecureRandom, SystemRandom};
use rustix::{
    fs::{FallocateFlags, fallocate, syncfs},
    io::Errno,
};
use volume_protocol::moves::{FileId, Message, Parameters};

use super::{
    Error,
    assemble::Layout,
    blocks::{Hasher, checksum},
    index::{Index, IndexedFile},
};
use crate::{
    eviction,
    volumes::backup::{staging, unpack::nonzero_runs},
};

pub struct Replica {
    layout: Layout,
    /// Opened before any write, so that `syncfs` reports every error since.
    dir: File,
    eviction: eviction::Config,
    hasher: Hasher,
    pub index: Index,
    /// Meanwhile it is not in the index.
    current: Option<OpenFile>,
    /// The files of this pass.
    received: HashSet<FileId>,
    entries: Option<BufWriter<File>>,
}

struct OpenFile {
    id: FileId,
    file: File,
    indexed: IndexedFile,
}

impl Replica {
    /// Hashes the files of earlier passes, so nothing that a crash has left is trusted.
    pub fn open(layout: Layout, block_bytes: u64, eviction: &eviction::Config) -> Result<Replica, Error> {
        let dir = File::open(&layout.dir)?;
        fs::create_dir_all(layout.files())?;
        layout.disassemble()?;
        let mut parameters = Parameters { key: [0; 32], block_bytes, serial: 0 };
        SystemRandom::new().fill(&mut parameters.key).map_err(|_| io::Error::other("cannot generate a key"))?;
        let hasher = Hasher::new(&parameters)?;
        let mut index = Index::new(parameters);
        for id in layout.file_ids()? {
            let file = File::open(layout.file(id))?;
            let mut indexed = IndexedFile { size: file.metadata()?.len(), ..IndexedFile::default() };
            hasher.scan(&file, indexed.size, |batch| {
                indexed.hashes.extend(batch.iter().map(|block| (block.number, block.hash)));
                Ok(())
            })?;
            index.insert(id, indexed)?;
        }
        let eviction = eviction.clone();
        Ok(Replica { layout, dir, eviction, hasher, index, current: None, received: HashSet::new(), entries: None })
    }

    /// Keeps what an interrupted pass has written.
    pub fn start_pass(&mut self) -> Result<(), Error> {
        self.index.parameters.serial += 1;
        self.received.clear();
        self.entries = None;
        self.current.take().map_or(Ok(()), |open| self.index.insert(open.id, open.indexed))
    }

    pub fn apply(&mut self, message: Message, payload: &[u8]) -> Result<(), Error> {
        match message {
            Message::Heartbeat | Message::Progress(_) => Ok(()),
            Message::File { id, size } => self.open_file(id, size),
            Message::Data { block, .. } => {
                self.check_space(payload.len())?;
                let open = self.current.as_mut().ok_or(Error::Protocol)?;
                open.write(&self.hasher, block, payload)?;
                self.index.check_room(&open.indexed)
            }
            Message::Hole { block } => self.current.as_mut().ok_or(Error::Protocol)?.punch(&self.hasher, block),
            Message::FileEnd { version, checksum: expected } => {
                let OpenFile { id, indexed, .. } = self.current.take().ok_or(Error::Protocol)?;
                if checksum(&indexed.hashes) != expected {
                    return Err(Error::Mismatch(format!("inode {}", id.1)));
                }
                self.index.insert(id, IndexedFile { version, ..indexed })
            }
            Message::Entry { ref entry, .. } => {
                entry.validate()?;
                let frame = message.encode();
                self.check_space(frame.len())?;
                let list = match self.entries.take() {
                    Some(list) => list,
                    None => BufWriter::new(File::create(self.layout.entries())?),
                };
                Ok(self.entries.insert(list).write_all(&frame)?)
            }
            _ => Err(Error::Protocol),
        }
    }

    /// Deletes the files that the source no longer has, and syncs the rest. A final pass uses the replica up.
    pub fn finish_pass(&mut self, pass: Pass) -> Result<(), Error> {
        if self.current.is_some() {
            return Err(Error::Protocol);
        }
        self.index.parameters.serial += 1;
        for id in self.index.ids() {
            if !self.received.contains(&id) {
                self.index.take(id);
                fs::remove_file(self.layout.file(id))?;
            }
        }
        if pass == Pass::Final {
            self.entries.take().ok_or(Error::Protocol)?.flush()?;
            self.layout.assemble(&|| self.check_space(0))?;
            self.layout.verify()?;
        }
        if let Err(error) = syncfs(&self.dir) {
            // The page cache may have data that the disk lacks, and would pass for a good copy.
            fs_tree::remove(&self.layout.tree())?;
            fs_tree::remove(&self.layout.files())?;
            return Err(Error::file(&self.layout.dir)(error.into()));
        }
        Ok(())
    }

    fn open_file(&mut self, id: FileId, size: u64) -> Result<(), Error> {
        if self.current.is_some() || i64::try_from(size).is_err() || !self.received.insert(id) {
            return Err(Error::Protocol);
        }
        self.check_space(0)?;
        let file = File::options().read(true).write(true).create(true).truncate(false).open(self.layout.file(id))?;
        let old = self.index.take(id);
        let mut open = OpenFile { id, file, indexed: IndexedFile { size, version: None, hashes: old.hashes } };
        if size != old.size {
            open.file.set_len(size)?;
        }
        if size < old.size {
            let last_block = size / self.hasher.block_bytes;
            open.indexed.hashes.retain(|block, _| *block < last_block);
            open.read_back(&self.hasher, last_block * self.hasher.block_bytes..size)?;
        }
        self.current = Some(open);
        Ok(())
    }

    fn check_space(&self, bytes: usize) -> Result<(), Error> {
        let available = staging::available(&self.dir, &self.eviction)?;
        if available.bytes > bytes as u64 && available.inodes > 0 {
            return Ok(());
        }
        Err(Error::DiskFull(self.layout.dir.parent().unwrap_or(&self.layout.dir).to_owned()))
    }
}

impl OpenFile {
    fn write(&mut self, hasher: &Hasher, block: u64, data: &[u8]) -> Result<(), Error> {
        let count = (data.len() as u64).div_ceil(hasher.block_bytes);
        let bytes = self.bytes_of(hasher, block, count)?;
        if bytes.end - bytes.start != data.len() as u64 {
            return Err(Error::Protocol);
        }
        if self.indexed.hashes.range(block..block + count).next().is_some() {
            self.file.write_all_at(data, bytes.start)?;
        } else {
            // Keeps holes that are smaller than a block.
            for run in nonzero_runs(data) {
                self.file.write_all_at(&data[run.clone()], bytes.start + run.start as u64)?;
            }
        }
        self.read_back(hasher, bytes)
    }

    fn punch(&mut self, hasher: &Hasher, block: u64) -> Result<(), Error> {
        let bytes = self.bytes_of(hasher, block, 1)?;
        if !self.indexed.hashes.contains_key(&block) {
            return Ok(());
        }
        let length = bytes.end - bytes.start;
        match fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, bytes.start, length) {
            Err(Errno::NOTSUP) => self.file.write_all_at(&vec![0; length as usize], bytes.start)?,
            result => result.map_err(io::Error::from)?,
        }
        self.read_back(hasher, bytes)
    }

    /// Returns the part of the file that `count` blocks cover.
    fn bytes_of(&self, hasher: &Hasher, block: u64, count: u64) -> Result<Range<u64>, Error> {
        let size = self.indexed.size;
        let start = block.checked_mul(hasher.block_bytes).filter(|start| *start < size).ok_or(Error::Protocol)?;
        Ok(start..size.min(start + count * hasher.block_bytes))
    }

    fn read_back(&mut self, hasher: &Hasher, bytes: Range<u64>) -> Result<(), Error> {
        for block in bytes.start / hasher.block_bytes..bytes.end.div_ceil(hasher.block_bytes) {
            self.indexed.hashes.remove(&block);
        }
        let blocks = hasher.hash_range(&self.file, bytes)?;
        self.indexed.hashes.extend(blocks.iter().map(|block| (block.number, block.hash)));
        Ok(())
    }
}
