//! Reads a log as it was at one time, while appends go on. All functions block.

use std::{collections::BTreeSet, fs::File, io, ops::Range};

use super::{
    record::{self, Position, Record},
    segment::{self, Block, Segment},
};

/// An offset counts the bytes of all segments before it.
pub struct Snapshot(Vec<OpenSegment>);

struct OpenSegment {
    file: File,
    offset: usize,
    blocks: Vec<Block>,
}

impl Snapshot {
    pub(super) fn of(segments: &[Segment]) -> io::Result<Snapshot> {
        let mut open = Vec::new();
        let mut offset = 0;
        for segment in segments {
            open.extend(segment.open()?.map(|file| OpenSegment { file, offset, blocks: segment.blocks.clone() }));
            offset += segment.bytes();
        }
        Ok(Snapshot(open))
    }

    /// Visits the records, last appended first.
    pub fn for_each(&self, mut visit: impl FnMut(&Record<'_>)) -> io::Result<()> {
        self.for_each_with_offset(|_, record| visit(record))
    }

    pub fn for_each_with_offset(&self, mut visit: impl FnMut(usize, &Record<'_>)) -> io::Result<()> {
        for OpenSegment { file, offset, blocks } in self.0.iter().rev() {
            for block in blocks.iter().rev() {
                let lines = segment::read(file, &block.range)?;
                let start = offset + block.range.start;
                record::parse_with_offsets(&lines).rev().for_each(|(offset, record)| visit(start + offset, &record));
            }
        }
        Ok(())
    }

    /// Reads a part of one record.
    pub fn read(&self, range: Range<usize>) -> io::Result<String> {
        let Some(open) = self.0.iter().rfind(|open| open.offset <= range.start) else { return Ok(String::new()) };
        segment::read(&open.file, &(range.start - open.offset..range.end - open.offset))
    }

    /// Visits about `max_bytes` of the wanted records, and reads only their blocks. Returns those that are left.
    pub fn find(
        &self,
        mut wanted: BTreeSet<Position>,
        max_bytes: usize,
        mut visit: impl FnMut(&Record<'_>),
    ) -> io::Result<BTreeSet<Position>> {
        let mut bytes = 0;
        for (file, block) in self.0.iter().flat_map(|open| open.blocks.iter().map(move |block| (&open.file, block))) {
            // No later block has these, since the records of an origin are in order.
            let up_to = |last: Position| wanted.range(Position { sequence: 0, ..last }..=last).copied();
            let due: Vec<Position> = block.cursor.positions().flat_map(up_to).collect();
            if due.is_empty() {
                continue;
            }
            if bytes >= max_bytes {
                return Ok(wanted);
            }
            let lines = segment::read(file, &block.range)?;
            for record in record::parse(&lines).filter(|record| wanted.remove(&record.header.position)) {
                bytes += record.line.len();
                visit(&record);
            }
            for position in due {
                wanted.remove(&position);
            }
        }
        Ok(BTreeSet::new())
    }
}
