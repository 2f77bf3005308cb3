//! Decompresses zstd layers within a bound on memory.
//!
//! A decoder keeps its last output, up to the frame's window of at most 128 MiB, and a few kilobytes can demand that.

use std::io::{self, BufRead, Read};

use parking_lot::{Mutex, MutexGuard};
use zstd::stream::raw::{DParameter, Decoder, Operation};

/// Compression levels up to 19 declare at most 8 MiB.
const MAX_SMALL_WINDOW_BYTES: usize = 32 << 20;
/// RFC 8878, section 3.1.1, with the magic number.
const MAX_FRAME_HEADER_BYTES: usize = 18;
/// Held until the frame ends. Layers are unpacked from complete local files, so no registry can stall its holder.
static LARGE_WINDOW: Mutex<()> = Mutex::new(());

/// Decodes concatenated frames, and ignores skippable ones.
pub struct Reader<R> {
    source: R,
    decoder: Decoder<'static>,
    /// The logarithm of the largest window that several layers may fill at the same time.
    small_window_log: u32,
    /// `None` between frames.
    frame: Option<Frame>,
}

struct Frame {
    has_small_window: bool,
    decoded_bytes: usize,
    large_window: Option<MutexGuard<'static, ()>>,
}

impl<R> Reader<R> {
    pub fn new(source: R) -> io::Result<Reader<R>> {
        let small_window_log = utils::memory::fit(MAX_SMALL_WINDOW_BYTES).ilog2();
        Ok(Reader { source, decoder: Decoder::new()?, small_window_log, frame: None })
    }
}

impl<R: BufRead> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !buffer.is_empty() {
            let input = self.source.fill_buf()?;
            let is_at_end = input.is_empty();
            let frame = match &mut self.frame {
                Some(frame) => frame,
                None if is_at_end => break,
                none => none.insert(Frame::start(input, self.small_window_log)?),
            };
            if !frame.has_small_window && frame.decoded_bytes > 1 << self.small_window_log {
                frame.large_window.get_or_insert_with(|| LARGE_WINDOW.lock());
            }
            let status = self.decoder.run_on_buffers(input, buffer)?;
            self.source.consume(status.bytes_read);
            frame.decoded_bytes += status.bytes_written;
            if status.remaining == 0 {
                if !frame.has_small_window {
                    // Frees the window before another layer may fill one, and before the next frame could reuse it.
                    self.decoder = Decoder::new()?;
                }
                self.frame = None;
            } else if is_at_end && status.bytes_written == 0 {
                return Err(io::Error::other("the zstd frame is truncated"));
            }
            if status.bytes_written > 0 {
                return Ok(status.bytes_written);
            }
        }
        Ok(0)
    }
}

impl Frame {
    fn start(input: &[u8], small_window_log: u32) -> io::Result<Frame> {
        // The library also reads the formats from before RFC 8878, for which it has no limit on the window.
        if !matches!(input, [0x28 | 0x50..=0x5f, ..]) {
            return Err(io::Error::other("unknown data follows a zstd frame"));
        }
        // The decoder does not tell the window's size, but it enforces a limit.
        let mut limited = Decoder::new()?;
        limited.set_parameter(DParameter::WindowLogMax(small_window_log))?;
        let header = input.get(..MAX_FRAME_HEADER_BYTES);
        let has_small_window = header.is_some_and(|header| limited.run_on_buffers(header, &mut []).is_ok());
        Ok(Frame { has_small_window, decoded_bytes: 0, large_window: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The magic number, no flags, the window's size, and blocks that each repeat a zero 1024 times: 40 MiB in all.
    fn frame(window_descriptor: u8) -> Vec<u8> {
        let blocks = [0x02, 0x20, 0, 0].repeat(40 << 10);
        [&[0x28, 0xb5, 0x2f, 0xfd, 0, window_descriptor][..], &blocks, &[0x03, 0x20, 0, 0]].concat()
    }

    #[test]
    fn only_one_large_window_is_filled_at_a_time() {
        // The windows have 1 KiB, and 8, 32, 36 and 128 MiB.
        for (window_descriptor, is_large) in
            [(0, false), (13 << 3, false), (15 << 3, false), ((15 << 3) + 1, true), (17 << 3, true)]
        {
            let frame = frame(window_descriptor);
            let mut reader = Reader { small_window_log: 25, ..Reader::new(frame.as_slice()).unwrap() };
            io::copy(&mut reader.by_ref().take(33 << 20), &mut io::sink()).unwrap();
            assert_eq!(reader.frame.as_ref().unwrap().large_window.is_some(), is_large);
            io::copy(&mut reader, &mut io::sink()).unwrap();
            assert!(reader.frame.is_none());
        }
    }

    #[test]
    fn refuses_truncated_and_oversized_frames() {
        for input in [&frame(0)[..100], &frame(18 << 3)] {
            assert!(io::copy(&mut Reader::new(input).unwrap(), &mut io::sink()).is_err());
        }
    }
}
