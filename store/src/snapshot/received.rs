//! Receives the leader's snapshot into a temporary file, which becomes this member's snapshot if Raft accepts it.
//!
//! The file is decoded only when it is installed, so that the values that it replaces can be freed first.

use std::{
    io::{self, Read},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use raft::eraftpb::Message;

use super::{Draft, files, invalid};
use crate::{
    Error, Size,
    disk::{Disk, File, Mode},
    input::Input,
    map::Map,
    mvcc::StateImage,
    shared::Shared,
};

/// Set in the numbers of the temporary files, which keeps them apart from those that are named for a log index.
const RECEIVED_BIT: u64 = 1 << 63;

#[derive(Debug)]
pub struct SnapshotReceiver {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    shared: Arc<Shared>,
    next_file: AtomicU64,
}

/// A verified snapshot on disk.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    pub file: Draft,
    /// The records of this member's state that the snapshot has too, and their size.
    unchanged: Map,
    pub unchanged_bytes: usize,
}

impl SnapshotReceiver {
    /// `seed` differs between runs.
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, shared: Arc<Shared>, seed: u64) -> SnapshotReceiver {
        SnapshotReceiver { disk, dir, shared, next_file: AtomicU64::new(seed) }
    }

    /// Stores and verifies the data of Raft's snapshot `message`, and returns the driver's input. Blocks.
    pub fn receive(&self, message: Message, data: impl Read) -> io::Result<Input> {
        self.disk.create_dir_all(&self.dir)?;
        let number = self.next_file.fetch_add(1, Ordering::Relaxed) | RECEIVED_BIT;
        let index = message.get_snapshot().get_metadata().index;
        let file = Draft { disk: self.disk.clone(), path: self.dir.join(format!("{number:016x}.draft")), index };
        let mut input = Tee { input: data, file: self.disk.open(&file.path, Mode::New)?, offset: 0 };
        let mut snapshot = ReceivedSnapshot { file, unchanged: Map::default(), unchanged_bytes: 0 };
        let present = self.shared.state().snapshot();
        let base = super::scan(&mut input, |kv| {
            if let Some(known) = present.get(&kv.key).filter(|known| ***known == kv) {
                snapshot.unchanged.insert(known.clone());
                snapshot.unchanged_bytes += Size::of(known).bytes;
            }
        })?;
        if base.position.index != index {
            return Err(invalid("the snapshot and its message have different indexes"));
        }
        input.file.sync()?;
        Ok(Input::Snapshot { message: Box::new(message), snapshot: Box::new(snapshot) })
    }

    /// Converts a message of an in-memory transport, which carries a snapshot's data in the message.
    #[cfg(test)]
    pub fn input_for(&self, mut message: Message) -> io::Result<Input> {
        if !message.has_snapshot() {
            return Ok(Input::Message(Box::new(message)));
        }
        let data = std::mem::take(&mut message.mut_snapshot().data);
        self.receive(message, &data[..])
    }
}

impl ReceivedSnapshot {
    pub fn index(&self) -> u64 {
        self.file.index
    }

    pub fn read(&self) -> Result<StateImage, Error> {
        files::read(&*self.file.disk, &self.file.path, &self.unchanged)
    }
}

/// Writes what is read to a file.
struct Tee<R> {
    input: R,
    file: Box<dyn File>,
    offset: u64,
}

impl<R: Read> Read for Tee<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.file.write_at(self.offset, &buffer[..count])?;
        self.offset += count as u64;
        Ok(count)
    }
}
