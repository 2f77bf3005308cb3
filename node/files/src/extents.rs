//! Finds and reads the data of a sparse file. Everything blocks.

use std::{
    fs::File,
    io::{self, Read},
    ops::Range,
    os::unix::fs::FileExt,
};

use rustix::{
    fs::{SeekFrom, seek},
    io::Errno,
};

/// A repository's chunk size. When a hole is filled, the data after it keeps its chunks.
const ALIGNMENT_BYTES: u64 = 16 << 10;
/// How much larger than the data the extents may get by joining them.
const MAX_GROWTH: u64 = 16;

/// Returns the start of the next data. A file system that cannot tell has no holes.
pub fn next_data(file: &File, offset: u64) -> u64 {
    match seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => u64::MAX,
        found => found.unwrap_or(offset),
    }
}

/// Returns the start of the next hole. The end of the file counts as one.
pub fn next_hole(file: &File, offset: u64) -> u64 {
    match seek(file, SeekFrom::Hole(offset)) {
        Err(Errno::NXIO) => offset,
        found => found.unwrap_or(u64::MAX),
    }
}

/// Returns at most `max_count` aligned ranges that cover the data in the first `size` bytes. To get so few, it joins
/// those with the smallest holes between them.
pub fn find(file: &File, size: u64, max_count: usize) -> io::Result<Vec<Range<u64>>> {
    let mut extents = Vec::new();
    let mut min_hole_bytes = ALIGNMENT_BYTES;
    let mut data_bytes = 0;
    let mut offset = next_data(file, 0);
    while offset < size {
        let end = next_hole(file, offset).clamp(offset + 1, size).next_multiple_of(ALIGNMENT_BYTES).min(size);
        let start = offset - offset % ALIGNMENT_BYTES;
        data_bytes += end - start;
        append(&mut extents, start..end, min_hole_bytes);
        while extents.len() > max_count {
            min_hole_bytes *= 2;
            for extent in std::mem::take(&mut extents) {
                append(&mut extents, extent, min_hole_bytes);
            }
        }
        offset = next_data(file, end);
    }
    if extents.iter().map(|extent| extent.end - extent.start).sum::<u64>() / MAX_GROWTH > data_bytes {
        return Err(io::Error::other(format!("its data is scattered between more than {max_count} large holes")));
    }
    Ok(extents)
}

fn append(extents: &mut Vec<Range<u64>>, next: Range<u64>, min_hole_bytes: u64) {
    match extents.last_mut() {
        Some(last) if next.start - last.end < min_hole_bytes => last.end = next.end,
        _ => extents.push(next),
    }
}

/// Reads extents one after the other. Beyond the end of the file, it reads zeros.
pub struct Reader {
    file: File,
    /// In descending order.
    unread: Vec<Range<u64>>,
}

impl Reader {
    pub fn new(file: File, extents: &[Range<u64>]) -> Reader {
        Reader { file, unread: extents.iter().rev().cloned().collect() }
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(extent) = self.unread.last_mut() else { return Ok(0) };
        let length = (extent.end - extent.start).min(buffer.len() as u64) as usize;
        let mut count = self.file.read_at(&mut buffer[..length], extent.start)?;
        if count == 0 {
            buffer[..length].fill(0);
            count = length;
        }
        extent.start += count as u64;
        self.unread.pop_if(|extent| extent.is_empty());
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_holes_are_given_up_first_and_large_ones_never() {
        const UNIT: u64 = 64 << 10;
        let file = tempfile::tempfile().expect("a file");
        for index in [0, 2, 10, 10_000] {
            file.write_all_at(&[1; UNIT as usize], index * UNIT).expect("written");
        }
        let find = |max_count| {
            let extents = find(&file, 4000 << 30, max_count).ok()?;
            Some(Vec::from_iter(extents.iter().map(|extent| extent.start / UNIT..extent.end / UNIT)))
        };
        assert_eq!(find(4), Some(vec![0..1, 2..3, 10..11, 10_000..10_001]));
        assert_eq!(find(3), Some(vec![0..3, 10..11, 10_000..10_001]));
        assert_eq!(find(1), None);
    }
}
