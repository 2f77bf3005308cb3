//! The log's segment files, and scanning them at startup.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{
    LogDir, disk_error,
    frame::{self, ALIGN},
    replay::Replay,
};
use crate::{
    Error,
    disk::{File, Mode},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    pub number: u64,
    /// Every entry in earlier segments that is still valid has a lower index.
    pub first_index: u64,
    pub path: PathBuf,
    pub length: u64,
}

impl Segment {
    pub fn new(dir: &Path, number: u64, first_index: u64, length: u64) -> Segment {
        Segment { number, first_index, path: dir.join(format!("{number:016x}-{first_index:016x}.log")), length }
    }

    fn parse(dir: &Path, name: &str) -> Option<Segment> {
        let (number, first_index) = name.strip_suffix(".log")?.split_once('-')?;
        let (number, first_index) = (u64::from_str_radix(number, 16).ok()?, u64::from_str_radix(first_index, 16).ok()?);
        Some(Segment::new(dir, number, first_index, 0))
    }

    /// Creates and preallocates the file durably.
    pub fn create(&self, location: &LogDir) -> Result<Box<dyn File>, Error> {
        let LogDir { disk, dir, .. } = location;
        let mut file = disk.open(&self.path, Mode::New).map_err(disk_error("create", &self.path))?;
        file.allocate(self.length).map_err(disk_error("allocate", &self.path))?;
        file.sync().map_err(disk_error("sync", &self.path))?;
        disk.sync_dir(dir).map_err(disk_error("sync", dir))?;
        Ok(file)
    }
}

/// The result of scanning the segments.
#[derive(Debug, Default)]
pub struct SegmentScan {
    pub segments: Vec<Segment>,
    /// The number expected of the next frame, or 0 until a frame has been read.
    pub next_frame: u64,
    /// The offset of the next frame in the last segment.
    pub end: u64,
    /// The number of torn bytes after `end`.
    pub torn_bytes: u64,
}

/// Reads the segments that can hold entries after `index`, one at a time. Returns `None` if there is no log.
pub fn read_all(location: &LogDir, index: u64, replay: &mut Replay<'_>) -> Result<Option<SegmentScan>, Error> {
    let LogDir { disk, dir, segment_bytes } = location;
    let names = match disk.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(disk_error("list", dir)(error)),
    };
    let mut segments: Vec<Segment> = names.iter().filter_map(|name| Segment::parse(dir, name)).collect();
    segments.sort_by_key(|segment| segment.number);
    let skipped = segments.windows(2).take_while(|pair| pair[1].first_index <= index + 1).count();
    // Check only the needed segments: after a power cut, any subset of the removed ones may reappear.
    if let Some(gap) = segments[skipped..].windows(2).find(|pair| pair[1].number != pair[0].number + 1) {
        let reason = format!("segment {} is missing", gap[0].number + 1);
        return Err(Error::Corrupt { path: dir.clone(), offset: 0, reason });
    }
    let mut scan = SegmentScan::default();
    let count = segments.len();
    for (position, mut segment) in segments.into_iter().enumerate() {
        if position < skipped {
            segment.length = *segment_bytes;
            scan.segments.push(segment);
            continue;
        }
        let data = Bytes::from(disk.read(&segment.path).map_err(disk_error("read", &segment.path))?);
        segment.length = data.len() as u64;
        let before = (scan.end, scan.torn_bytes, scan.next_frame);
        let frames = read_segment(&mut scan, &segment, &data, replay)?;
        let is_last = position + 1 == count;
        if frames == 0 && is_last {
            // A crash interrupted the creation of this segment. Remove it and continue in the previous one.
            disk.remove(&segment.path).map_err(disk_error("remove", &segment.path))?;
            disk.sync_dir(dir).map_err(disk_error("sync", dir))?;
            (scan.end, scan.torn_bytes, scan.next_frame) = before;
            // If the previous segment was skipped, read it now to find its end.
            if let Some(previous) = scan.segments.pop_if(|_| position == skipped) {
                let data = Bytes::from(disk.read(&previous.path).map_err(disk_error("read", &previous.path))?);
                read_segment(&mut scan, &previous, &data, replay)?;
                scan.segments.push(Segment { length: data.len() as u64, ..previous });
            }
            break;
        }
        if !is_last && scan.torn_bytes > 0 {
            let reason = "a batch in the middle of the log is damaged".to_owned();
            return Err(Error::Corrupt { path: segment.path, offset: scan.end, reason });
        }
        scan.segments.push(segment);
    }
    Ok((!scan.segments.is_empty()).then_some(scan))
}

/// Reads the frames of one segment and returns their count.
fn read_segment(
    scan: &mut SegmentScan,
    segment: &Segment,
    data: &Bytes,
    replay: &mut Replay<'_>,
) -> Result<usize, Error> {
    let corrupt =
        |offset: usize, reason: String| Error::Corrupt { path: segment.path.clone(), offset: offset as u64, reason };
    let (mut offset, mut frames) = (0, 0);
    while let Some(frame) = frame::find(&data[offset..]) {
        if scan.next_frame != 0 && frame.number != scan.next_frame {
            let reason = format!("batch {} where {} was expected", frame.number, scan.next_frame);
            return Err(corrupt(offset, reason));
        }
        for record in frame.records(data) {
            replay.add(record.map_err(|error| corrupt(offset, format!("cannot decode a log entry: {error}")))?)?;
        }
        scan.next_frame = frame.number + 1;
        offset += frame.size;
        frames += 1;
    }
    let rest = &data[offset..];
    let used = used_len(rest);
    // A later frame is written only after this one was synced, so a valid frame after a bad one means corruption, not a
    // torn write.
    let offsets = (ALIGN..used).step_by(ALIGN);
    let is_later_frame =
        |&position: &usize| frame::find(&rest[position..]).is_some_and(|frame| frame.number >= scan.next_frame);
    if let Some(valid_offset) = offsets.into_iter().find(is_later_frame) {
        let reason = format!("a damaged batch is followed by a valid one at byte {}", offset + valid_offset);
        return Err(corrupt(offset, reason));
    }
    scan.end = offset as u64;
    scan.torn_bytes = used as u64;
    Ok(frames)
}

/// Returns the length of `data` without trailing zeros. Compares by block, because most of a segment is zeros.
fn used_len(data: &[u8]) -> usize {
    const BLOCK_BYTES: usize = 4096;
    let zeros = [0; BLOCK_BYTES];
    let Some(last) = data.chunks(BLOCK_BYTES).rposition(|block| *block != zeros[..block.len()]) else { return 0 };
    let block = &data[last * BLOCK_BYTES..data.len().min((last + 1) * BLOCK_BYTES)];
    last * BLOCK_BYTES + block.iter().rposition(|&byte| byte != 0).map_or(0, |position| position + 1)
}
