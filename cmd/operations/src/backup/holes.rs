//! Decides where the holes of sparse files become zeros, and bounds what that costs. Pure.

use std::{
    io::{self, Read},
    ops::Range,
};

/// What a volume may have in zeros beyond its capacity.
const EXTRA_ZERO_BYTES: u64 = 256 << 20;
/// Caps the capacity that counts for [`allowance`], which a claim's author chooses.
const MAX_COUNTED_CAPACITY_BYTES: u64 = 64 << 30;

/// Returns by how much a volume's zeros may exceed its data. Within that, its sparse files are stored as plain files,
/// which restic restores as they are.
pub fn allowance(capacity_bytes: u64) -> u64 {
    capacity_bytes.min(MAX_COUNTED_CAPACITY_BYTES) + EXTRA_ZERO_BYTES
}

/// Takes a sparse file's holes from `allowance`. Returns false if they do not fit. As many as it has data are free.
pub fn fit(size: u64, data_bytes: u64, allowance: &mut u64) -> bool {
    let excess = (size - data_bytes).saturating_sub(data_bytes);
    let fits = excess <= *allowance;
    if fits {
        *allowance -= excess;
    }
    fits
}

/// Whether a sparse file takes nothing from an allowance.
pub fn are_free(size: u64, data_bytes: u64) -> bool {
    fit(size, data_bytes, &mut 0)
}

/// Reads a sparse file's content with zeros for its holes.
pub struct Filled<'a> {
    data: &'a mut dyn Read,
    /// Those that end after `offset`.
    extents: &'a [Range<u64>],
    offset: u64,
    size: u64,
}

impl<'a> Filled<'a> {
    pub fn new(data: &'a mut dyn Read, size: u64, extents: &'a [Range<u64>]) -> Filled<'a> {
        Filled { data, extents, offset: 0, size }
    }
}

impl Read for Filled<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let next = self.extents.first().cloned().unwrap_or(self.size..self.size);
        let is_hole = self.offset < next.start;
        let end = if is_hole { next.start } else { next.end };
        let mut count = (end - self.offset).min(buffer.len() as u64) as usize;
        if is_hole {
            buffer[..count].fill(0);
        } else if count > 0 {
            count = self.data.read(&mut buffer[..count])?;
        }
        self.offset += count as u64;
        if self.offset == next.end {
            self.extents = self.extents.get(1..).unwrap_or_default();
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_are_read_as_zeros() {
        for (extents, expected) in
            [(vec![], b"\0\0\0\0\0"), (vec![0..1, 3..5], b"a\0\0bc"), (vec![1..2, 2..4], b"\0abc\0")]
        {
            let mut content = Vec::new();
            Filled::new(&mut &b"abc"[..], 5, &extents).read_to_end(&mut content).expect("read");
            assert_eq!(content, expected);
        }
    }

    #[test]
    fn holes_fit_within_the_capped_capacity() {
        const GIB: u64 = 1 << 30;
        for (size, data, capacity, expected) in
            [(10 * GIB, GIB, 20 * GIB, true), (4000 * GIB, 0, 10 << 20, false), (4000 * GIB, 0, 8000 * GIB, false)]
        {
            assert_eq!(fit(size, data, &mut allowance(capacity)), expected, "{size} in {capacity}");
        }
    }

    #[test]
    fn files_share_one_allowance() {
        let mut allowance = 100;
        let fitted = [(4000, 0), (80, 10), (80, 10), (4000, 2000)].map(|(size, data)| fit(size, data, &mut allowance));
        assert_eq!(fitted, [false, true, false, true]);
    }
}
