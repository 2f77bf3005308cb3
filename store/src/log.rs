//! The write-ahead log (WAL) that persists Raft's entries and hard state.
//!
//! Preallocated segment files hold frames. A frame is one batch with one checksum, and is synced before the next is
//! written. A crash can therefore tear only the last frame, and a bad frame followed by a good one is corruption.
//! Corruption is reported, never repaired.
//!
//! Invariant: frame numbers are consecutive across segments.
//!
//! Invariant: a batch is durable once `append` returns. After `append` fails, the log is not used again.

mod frame;
mod replay;
mod reserve;
mod segment;

use std::{path::PathBuf, sync::Arc};

use raft::eraftpb::{Entry, HardState};

use self::{frame::Record, replay::Replay, reserve::Reserve};
use crate::{
    Error,
    disk::{Disk, File, Mode},
    mvcc::Position,
};

/// Large enough that rotation is rare, and small enough that compaction frees space in small steps.
pub const SEGMENT_BYTES: u64 = 8 << 20;

/// The location and segment size of a log.
#[derive(Debug, Clone)]
pub struct LogDir {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub segment_bytes: u64,
}

/// A batch to append atomically.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct LogBatch {
    /// Discards all earlier entries, because a snapshot at this position replaces them.
    pub reset: Option<Position>,
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
}

/// The contents of the log at startup.
#[derive(Debug, Default, PartialEq)]
pub struct Recovered {
    pub hard_state: HardState,
    /// The last entries, which are not known to be committed.
    pub entries: Vec<Entry>,
    /// The size of a final batch that a crash tore. It was never acknowledged.
    pub torn_bytes: u64,
}

#[derive(Debug)]
pub struct Log {
    location: LogDir,
    /// Oldest first; the last one is written to.
    segments: Vec<segment::Segment>,
    file: Box<dyn File>,
    /// The offset of the next frame, and the size of the active segment.
    offset: u64,
    capacity: u64,
    next_frame: u64,
    hard_state: HardState,
    last_index: u64,
    buffer: Vec<u8>,
    reserve: Reserve,
}

impl Log {
    /// Opens the log, and passes the committed entries after `from` to `on_committed` in order. A snapshot may be ahead
    /// of the log, but a checkpoint may not. Only a bootstrap state may create a missing log.
    pub fn open(
        location: LogDir,
        from: ReplayStart,
        mut on_committed: impl FnMut(Entry) -> Result<(), Error>,
    ) -> Result<(Log, Recovered), Error> {
        let mut committed_index = from.position.index;
        let mut pass_on = |entry: Entry| {
            committed_index = entry.index;
            on_committed(entry)
        };
        let mut replay = Replay::new(&location.dir, from, &mut pass_on);
        let Some(scan) = segment::read_all(&location, from.position.index, &mut replay)? else {
            drop(replay);
            if from.origin != Origin::Bootstrap {
                let reason = "the log is missing".to_owned();
                return Err(Error::Corrupt { path: location.dir, offset: 0, reason });
            }
            return Log::create(location, from.position);
        };
        let (recovered, is_superseded) = replay.finish(&scan)?;
        let last = scan.segments.last().expect("a log that was read has a segment");
        let mut file = location.disk.open(&last.path, Mode::Existing).map_err(disk_error("open", &last.path))?;
        if recovered.torn_bytes > 0 {
            // Zero the torn bytes, so that a shorter frame is not followed by their remains.
            let zeros = vec![0; recovered.torn_bytes as usize];
            file.write_at(scan.end, &zeros).map_err(disk_error("cut", &last.path))?;
            file.sync().map_err(disk_error("sync", &last.path))?;
        }
        let mut log = Log {
            location,
            offset: scan.end,
            capacity: last.length,
            next_frame: scan.next_frame,
            hard_state: recovered.hard_state.clone(),
            last_index: committed_index + recovered.entries.len() as u64,
            segments: scan.segments,
            file,
            buffer: Vec::new(),
            reserve: Reserve::default(),
        };
        if is_superseded {
            let hard_state = Some(log.hard_state.clone());
            log.append(&LogBatch { reset: Some(from.position), entries: Vec::new(), hard_state })?;
        }
        Ok((log, recovered))
    }

    fn create(location: LogDir, from: Position) -> Result<(Log, Recovered), Error> {
        location.disk.create_dir_all(&location.dir).map_err(disk_error("create", &location.dir))?;
        let hard_state = HardState { term: from.term, commit: from.index, ..HardState::default() };
        let segment = segment::Segment::new(&location.dir, 1, from.index + 1, location.segment_bytes);
        let file = segment.create(&location)?;
        let mut log = Log {
            location,
            capacity: segment.length,
            segments: vec![segment],
            file,
            offset: 0,
            next_frame: 1,
            hard_state: hard_state.clone(),
            last_index: from.index,
            buffer: Vec::new(),
            reserve: Reserve::default(),
        };
        log.append(&LogBatch { reset: Some(from), entries: Vec::new(), hard_state: Some(hard_state.clone()) })?;
        Ok((log, Recovered { hard_state, entries: Vec::new(), torn_bytes: 0 }))
    }

    /// Keeps `spares` preallocated segments from now on, for when the disk is full.
    pub fn open_reserve(&mut self, spares: usize) -> Result<(), Error> {
        self.reserve = Reserve::open(&self.location, spares)?;
        self.refill_reserve()
    }

    /// Replaces the spares that were used, as far as the disk has space.
    pub fn refill_reserve(&mut self) -> Result<(), Error> {
        self.reserve.refill(&self.location)
    }

    /// Returns how many bytes can still be appended on a full disk, or `None` if no spare is missing, which counts as
    /// the disk having space.
    pub fn reserve_remaining(&self) -> Option<u64> {
        let remaining = self.capacity.saturating_sub(self.offset) + self.reserve.spares() * self.location.segment_bytes;
        (!self.reserve.is_complete()).then_some(remaining)
    }

    pub fn dir(&self) -> &std::path::Path {
        &self.location.dir
    }

    /// Writes and syncs one batch. An error is fatal, because the disk's contents are then unknown.
    pub fn append(&mut self, batch: &LogBatch) -> Result<(), Error> {
        let mut records = Vec::with_capacity(batch.entries.len() + 2);
        records.extend(batch.reset.map(Record::Reset));
        records.extend(batch.entries.iter().map(Record::Entry));
        records.extend(batch.hard_state.as_ref().map(Record::HardState));
        let mut buffer = std::mem::take(&mut self.buffer);
        frame::encode(self.next_frame, &records, &mut buffer);
        if self.offset + buffer.len() as u64 > self.capacity {
            self.rotate(buffer.len() as u64)?;
            // Encode the batch again with the next frame number: the new segment's first frame used the previous one.
            frame::encode(self.next_frame, &records, &mut buffer);
        }
        self.write_frame(&buffer)?;
        // Update only after the write: a new segment must repeat the durable hard state, not a commit index whose
        // entries could still be lost.
        if let Some(hard_state) = &batch.hard_state {
            self.hard_state = hard_state.clone();
        }
        if let Some(reset) = batch.reset {
            self.last_index = reset.index;
        }
        if let Some(last) = batch.entries.last() {
            self.last_index = last.index;
        }
        // Do not retain the memory of one large batch.
        const MAX_BUFFER_BYTES: usize = 256 << 10;
        buffer.clear();
        buffer.shrink_to(MAX_BUFFER_BYTES);
        self.buffer = buffer;
        Ok(())
    }

    fn write_frame(&mut self, frame: &[u8]) -> Result<(), Error> {
        let path = &self.segments.last().expect("there is a segment").path;
        self.file.write_at(self.offset, frame).map_err(disk_error("write", path))?;
        self.file.sync().map_err(disk_error("sync", path))?;
        self.offset += frame.len() as u64;
        self.next_frame += 1;
        Ok(())
    }

    /// Starts a segment that can hold a frame of `frame_bytes`. Its first frame repeats the hard state, so that earlier
    /// segments can be removed.
    fn rotate(&mut self, frame_bytes: u64) -> Result<(), Error> {
        const FIRST_FRAME_BYTES: u64 = 256;
        let number = self.segments.last().expect("there is a segment").number + 1;
        let length = self.location.segment_bytes.max(frame_bytes + FIRST_FRAME_BYTES);
        let segment = segment::Segment::new(&self.location.dir, number, self.last_index + 1, length);
        self.file = match segment.create(&self.location) {
            Err(error) if error.is_out_of_space() => self.reserve.take(&self.location, &segment)?.ok_or(error)?,
            created => created?,
        };
        self.segments.push(segment);
        self.offset = 0;
        self.capacity = length;
        let mut first = Vec::new();
        frame::encode(self.next_frame, &[Record::HardState(&self.hard_state)], &mut first);
        self.write_frame(&first)
    }

    /// Ends the active segment, so that [`Log::purge`] can remove it. Returns the last index in the log.
    pub fn end_segment(&mut self) -> Result<u64, Error> {
        self.rotate(0)?;
        Ok(self.last_index)
    }

    /// Removes segments that hold nothing after `index`.
    pub fn purge(&mut self, index: u64) -> Result<(), Error> {
        let obsolete = self.segments.windows(2).take_while(|pair| pair[1].first_index <= index + 1).count();
        for segment in self.segments.drain(..obsolete) {
            self.location.disk.remove(&segment.path).map_err(disk_error("remove", &segment.path))?;
        }
        if obsolete > 0 {
            self.location.disk.sync_dir(&self.location.dir).map_err(disk_error("sync", &self.location.dir))?;
        }
        Ok(())
    }

    /// Returns the log's size, without the spares and the unwritten part of the active segment.
    pub fn bytes(&self) -> u64 {
        let closed_segments = self.segments.iter().rev().skip(1);
        closed_segments.map(|segment| segment.length).sum::<u64>() + self.offset
    }
}

/// The state on which the log is replayed.
#[derive(Debug, Clone, Copy)]
pub struct ReplayStart {
    pub position: Position,
    pub origin: Origin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The initial state, with only the voters. The log may not exist yet.
    Bootstrap,
    /// Derived from this log, so the log cannot be behind it.
    Checkpoint,
    /// Possibly received from the leader and saved before the log was reset.
    Snapshot,
}

/// Adds the operation and path to an I/O error.
pub(crate) fn disk_error(operation: &'static str, path: &std::path::Path) -> impl FnOnce(std::io::Error) -> Error {
    let path = path.to_owned();
    move |error| Error::Disk { operation, path, reason: error.to_string(), kind: error.kind() }
}

#[cfg(test)]
mod tests;
