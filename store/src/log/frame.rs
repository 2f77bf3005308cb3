//! Encodes a batch as a frame: `[magic u32][crc u32][length u32][0 u32][number u64][records]`, little-endian and padded
//! to eight bytes. The checksum covers everything after it. Pure.

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, HardState};

use crate::{
    command::{DecodeError, Reader, put_bytes, put_varint},
    mvcc::Position,
};

const MAGIC: u32 = u32::from_le_bytes(*b"m8sL");
pub const HEADER_BYTES: usize = 24;
/// Frames start at multiples of this.
pub const ALIGN: usize = 8;

/// A record to encode.
#[derive(Debug)]
pub enum Record<'a> {
    HardState(&'a HardState),
    Entry(&'a Entry),
    /// Discards all earlier entries, because a snapshot at this position replaces them.
    Reset(Position),
}

impl Record<'_> {
    fn max_len(&self) -> usize {
        /// Two tags and four varints.
        const MAX_OVERHEAD: usize = 42;
        match self {
            Record::Entry(entry) => MAX_OVERHEAD + entry.context.len() + entry.data.len(),
            Record::HardState(_) | Record::Reset(_) => MAX_OVERHEAD,
        }
    }
}

/// A decoded record.
#[derive(Debug, PartialEq)]
pub enum OwnedRecord {
    HardState(HardState),
    Entry(Entry),
    Reset(Position),
}

pub fn encode(number: u64, records: &[Record<'_>], out: &mut Vec<u8>) {
    out.clear();
    // Growing by doubling would take twice a large batch's size.
    out.reserve(HEADER_BYTES + ALIGN + records.iter().map(Record::max_len).sum::<usize>());
    out.extend_from_slice(&MAGIC.to_le_bytes());
    out.resize(HEADER_BYTES, 0);
    for record in records {
        put_record(out, record);
    }
    let length = (out.len() - HEADER_BYTES) as u32;
    out[8..12].copy_from_slice(&length.to_le_bytes());
    out[16..24].copy_from_slice(&number.to_le_bytes());
    out.resize(out.len().next_multiple_of(ALIGN), 0);
    let crc = crc32fast::hash(&out[8..]);
    out[4..8].copy_from_slice(&crc.to_le_bytes());
}

fn put_record(out: &mut Vec<u8>, record: &Record<'_>) {
    match record {
        Record::HardState(hard_state) => {
            out.push(1);
            put_varint(out, hard_state.term);
            put_varint(out, hard_state.vote);
            put_varint(out, hard_state.commit);
        }
        Record::Entry(entry) => {
            out.push(2);
            put_varint(out, entry.index);
            put_varint(out, entry.term);
            out.push(entry.entry_type as u8);
            put_bytes(out, &entry.context);
            put_bytes(out, &entry.data);
        }
        Record::Reset(position) => {
            out.push(3);
            put_varint(out, position.index);
            put_varint(out, position.term);
        }
    }
}

/// A frame with a valid checksum.
#[derive(Debug)]
pub struct Frame<'a> {
    /// The frame's sequence number, consecutive across segments.
    pub number: u64,
    /// The size in the file, including padding.
    pub size: usize,
    payload: &'a [u8],
}

/// Returns the frame at the start of `data`, if it is complete and valid.
pub fn find(data: &[u8]) -> Option<Frame<'_>> {
    let read_u32 = |offset: usize| {
        data.get(offset..offset + 4).map(|bytes| u32::from_le_bytes(bytes.try_into().unwrap_or_default()))
    };
    if read_u32(0)? != MAGIC {
        return None;
    }
    let length = read_u32(8)? as usize;
    let size = HEADER_BYTES.checked_add(length)?.checked_next_multiple_of(ALIGN)?;
    let frame_bytes = data.get(..size)?;
    if crc32fast::hash(&frame_bytes[8..]) != read_u32(4)? {
        return None;
    }
    let number = u64::from_le_bytes(frame_bytes[16..24].try_into().ok()?);
    Some(Frame { number, size, payload: &frame_bytes[HEADER_BYTES..HEADER_BYTES + length] })
}

impl Frame<'_> {
    /// Decodes the records one by one. `segment` is the data in which the frame was found.
    pub fn records(&self, segment: &Bytes) -> impl Iterator<Item = Result<OwnedRecord, DecodeError>> + use<> {
        let mut input = Reader { data: segment.slice_ref(self.payload) };
        std::iter::from_fn(move || (!input.is_empty()).then(|| read_record(&mut input)))
    }
}

fn read_record(input: &mut Reader) -> Result<OwnedRecord, DecodeError> {
    match input.u8()? {
        1 => {
            let (term, vote, commit) = (input.varint()?, input.varint()?, input.varint()?);
            Ok(OwnedRecord::HardState(HardState { term, vote, commit, ..HardState::default() }))
        }
        2 => {
            let (index, term) = (input.varint()?, input.varint()?);
            let entry_type = match input.u8()? {
                0 => EntryType::EntryNormal,
                1 => EntryType::EntryConfChange,
                2 => EntryType::EntryConfChangeV2,
                _ => return Err(DecodeError("unknown entry type")),
            };
            let (context, data) = (input.bytes()?, input.bytes()?);
            // Copy, so that a long-lived entry does not keep the whole segment in memory.
            let (context, data) = (Bytes::copy_from_slice(&context), Bytes::copy_from_slice(&data));
            Ok(OwnedRecord::Entry(Entry { entry_type, term, index, data, context, ..Entry::default() }))
        }
        3 => Ok(OwnedRecord::Reset(Position { index: input.varint()?, term: input.varint()? })),
        _ => Err(DecodeError("unknown record")),
    }
}
