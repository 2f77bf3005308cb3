//! Turns reads of small chunks into few large reads of packs.
//!
//! Each backup appends its new chunks in the order of their files, so a restore reads many packs in turns, each
//! of them forwards. Every such run gets a window, which doubles for as long as the run continues.

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use rustic_core::Id;

use crate::limits;

const MIN_WINDOW_BYTES: u64 = 64 << 10;
/// A larger blob is read alone, and is not kept.
pub const MAX_WINDOW_BYTES: u64 = 4 << 20;
/// Bounds the linear search.
const MAX_WINDOWS: usize = 512;

#[derive(Default)]
pub struct ReadAhead {
    /// The most recently used is first.
    windows: VecDeque<Window>,
}

struct Window {
    pack: Id,
    start: u64,
    content: Bytes,
}

impl Window {
    fn end(&self) -> u64 {
        self.start + self.content.len() as u64
    }
}

impl ReadAhead {
    pub fn get(&mut self, pack: &Id, range: &Range<u64>) -> Option<Bytes> {
        let window = self.take(pack, |window| window.start <= range.start && range.end <= window.end())?;
        let content = window.content.slice((range.start - window.start) as usize..(range.end - window.start) as usize);
        self.windows.push_front(window);
        Some(content)
    }

    /// Returns what to fetch for a range that is not cached, and drops the window that it continues.
    pub fn widen(&mut self, pack: &Id, range: &Range<u64>) -> Range<u64> {
        let previous = self.take(pack, |window| (window.start..window.end() + MIN_WINDOW_BYTES).contains(&range.start));
        let length = previous.map_or(0, |window| 2 * window.content.len() as u64);
        let max_length = MAX_WINDOW_BYTES.min(limits::read_ahead_bytes() as u64 / 4);
        range.start..range.end.max(range.start + length.clamp(MIN_WINDOW_BYTES, max_length))
    }

    pub fn insert(&mut self, pack: Id, start: u64, content: Bytes) {
        let mut total = content.len();
        self.windows.truncate(MAX_WINDOWS - 1);
        self.windows.retain(|window| {
            total += window.content.len();
            total <= limits::read_ahead_bytes()
        });
        self.windows.push_front(Window { pack, start, content });
    }

    fn take(&mut self, pack: &Id, is_wanted: impl Fn(&Window) -> bool) -> Option<Window> {
        let position = self.windows.iter().position(|window| window.pack == *pack && is_wanted(window))?;
        self.windows.remove(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_packs_need_few_fetches() {
        let (mut cache, mut fetches) = (ReadAhead::default(), 0);
        for range in (0..500).map(|chunk| chunk * 16_000..(chunk + 1) * 16_000) {
            for pack in [Id::new([1; 32]), Id::new([2; 32])] {
                if cache.get(&pack, &range).is_none() {
                    let wide = cache.widen(&pack, &range);
                    cache.insert(pack, wide.start, vec![0; (wide.end - wide.start) as usize].into());
                    fetches += 1;
                }
            }
        }
        assert_eq!((fetches, cache.windows.len()), (14, 2));
    }
}
