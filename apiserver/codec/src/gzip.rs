//! Writes a gzip stream (RFC 1951 and 1952) from data whose repetitions are already known.
//!
//! A compression library would spend more time searching for them than it takes to send the data uncompressed. Here
//! the repetitions become blocks with the fixed Huffman code, and the bytes between them are copied into stored blocks.

use crc32fast::Hasher;

/// The magic bytes and the deflate method, without flags, time or operating system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty block with the fixed code, marked as the last.
const FINAL_BLOCK: [u8; 2] = [3, 0];

const MAX_DISTANCE: usize = 32 << 10;
const MAX_STORED_BYTES: usize = u16::MAX as usize;
const MAX_MATCH_BYTES: usize = 258;
/// A shorter match saves too little to repay its two block headers, which the client must also decode.
const MIN_MATCH_BYTES: usize = 48;

/// The `length` bytes at `start` equal those `distance` bytes before them, in the same data.
#[derive(Clone, Copy, Debug)]
pub struct Repetition {
    pub start: usize,
    pub length: usize,
    pub distance: usize,
}

impl Repetition {
    /// Whether the encoder replaces it with a match.
    pub fn is_compressible(&self) -> bool {
        self.length >= MIN_MATCH_BYTES && self.distance <= MAX_DISTANCE
    }
}

#[derive(Default)]
pub struct GzipEncoder {
    has_header: bool,
    checksum: Hasher,
    /// Modulo 2^32, as in the trailer.
    total_bytes: u32,
}

impl GzipEncoder {
    /// Appends the next part of the stream. The repetitions must be in order, and must not overlap each other.
    pub fn encode(&mut self, out: &mut Vec<u8>, data: &[u8], repetitions: impl IntoIterator<Item = Repetition>) {
        self.checksum.update(data);
        self.total_bytes = self.total_bytes.wrapping_add(data.len() as u32);
        let mut writer = BlockWriter { out, bits: 0, bit_count: 0 };
        if !std::mem::replace(&mut self.has_header, true) {
            writer.out.extend_from_slice(&HEADER);
        }
        let mut written = 0;
        for Repetition { start, length, distance } in repetitions.into_iter().filter(Repetition::is_compressible) {
            writer.stored(&data[written..start]);
            writer.matches(length, distance);
            written = start + length;
        }
        writer.stored(&data[written..]);
    }

    /// Appends the end of the stream.
    pub fn finish(mut self, out: &mut Vec<u8>) {
        self.encode(out, &[], []);
        out.extend_from_slice(&FINAL_BLOCK);
        out.extend_from_slice(&self.checksum.finalize().to_le_bytes());
        out.extend_from_slice(&self.total_bytes.to_le_bytes());
    }
}

/// Bits in the order of the stream: the first is the lowest.
#[derive(Clone, Copy)]
struct Code {
    bits: u32,
    count: u32,
}

impl Code {
    const STORED_BLOCK: Code = Code { bits: 0b000, count: 3 };
    const FIXED_BLOCK: Code = Code { bits: 0b010, count: 3 };
    const END_OF_BLOCK: Code = Code { bits: 0, count: 7 };

    /// RFC 1951, 3.2.5 and 3.2.6: four symbols for each power of two, then the low bits.
    #[inline]
    fn length(length: usize) -> Code {
        let value = length as u32 - 3;
        let extra_bits = (value | 4).ilog2() - 2;
        let symbol = |symbol| match symbol {
            ..280 => Code::huffman(symbol - 256, 7),
            _ => Code::huffman(symbol - 280 + 0b1100_0000, 8),
        };
        match length {
            MAX_MATCH_BYTES => symbol(285),
            _ => symbol(257 + 4 * extra_bits + (value >> extra_bits)).then(Code::low_bits(value, extra_bits)),
        }
    }

    /// The same, with two symbols for each power of two.
    fn distance(distance: usize) -> Code {
        let value = distance as u32 - 1;
        let extra_bits = (value | 2).ilog2() - 1;
        Code::huffman(2 * extra_bits + (value >> extra_bits), 5).then(Code::low_bits(value, extra_bits))
    }

    /// Huffman codes start with their highest bit. Only literals, which are never coded here, have more than 8 bits.
    fn huffman(code: u32, count: u32) -> Code {
        Code { bits: u32::from((code as u8).reverse_bits()) >> (8 - count), count }
    }

    fn low_bits(value: u32, count: u32) -> Code {
        Code { bits: value & ((1 << count) - 1), count }
    }

    fn then(self, next: Code) -> Code {
        Code { bits: self.bits | next.bits << self.count, count: self.count + next.count }
    }
}

struct BlockWriter<'a> {
    out: &'a mut Vec<u8>,
    /// The incomplete last byte.
    bits: u64,
    bit_count: u32,
}

impl BlockWriter<'_> {
    /// Writes at least one block, so the output always ends with a whole byte.
    #[inline(always)]
    fn stored(&mut self, mut data: &[u8]) {
        loop {
            let (block, rest) = data.split_at(data.len().min(MAX_STORED_BYTES));
            let padding = Code { bits: 0, count: (self.bit_count + Code::STORED_BLOCK.count).wrapping_neg() % 8 };
            self.put(Code::STORED_BLOCK.then(padding));
            let length = block.len() as u32;
            self.out.extend_from_slice(&(length | !length << 16).to_le_bytes());
            self.out.extend_from_slice(block);
            if rest.is_empty() {
                return;
            }
            data = rest;
        }
    }

    #[inline(always)]
    fn matches(&mut self, mut length: usize, distance: usize) {
        let distance = Code::distance(distance);
        self.put(Code::FIXED_BLOCK);
        while length > MAX_MATCH_BYTES {
            // The last match needs at least three bytes.
            let part = MAX_MATCH_BYTES.min(length - 3);
            self.put(Code::length(part).then(distance));
            length -= part;
        }
        self.put(Code::length(length).then(distance));
        self.put(Code::END_OF_BLOCK);
    }

    #[inline(always)]
    fn put(&mut self, code: Code) {
        let (bits, count) = (self.bits | u64::from(code.bits) << self.bit_count, self.bit_count + code.count);
        let end = self.out.len() + count as usize / 8;
        self.out.extend_from_slice(&bits.to_le_bytes());
        self.out.truncate(end);
        (self.bits, self.bit_count) = (bits >> (count / 8 * 8), count % 8);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::Read;

    use flate2::bufread::GzDecoder;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn every_length_and_distance_decompresses() {
        let mut data = random_bytes(MAX_DISTANCE + 1);
        let mut repetitions = Vec::new();
        let lengths = (1..3 * MAX_MATCH_BYTES).map(|length| (length, 1000));
        for (length, distance) in lengths.chain((1..=MAX_DISTANCE + 1).map(|distance| (MIN_MATCH_BYTES, distance))) {
            data.extend(distance.to_le_bytes());
            repetitions.push(repeat(&mut data, length, distance));
        }
        let stream = round_trip(&data, repetitions);
        assert!(stream.len() < data.len() / 2);
    }

    #[test]
    fn data_without_repetitions_is_split_into_stored_blocks() {
        for length in [0, MAX_STORED_BYTES, MAX_STORED_BYTES + 1, 3 * MAX_STORED_BYTES] {
            assert!(round_trip(&random_bytes(length), []).len() < length + 64);
        }
    }

    proptest! {
        #[test]
        fn parts_form_one_stream(parts in vec(vec((1..600usize, 1..=100usize, 0..3usize), 0..6), 0..4)) {
            let (mut encoder, mut stream, mut expected) = (GzipEncoder::default(), Vec::new(), Vec::new());
            for part in parts {
                let (mut data, mut repetitions) = (random_bytes(100), Vec::new());
                for (length, distance, gap) in part {
                    repetitions.push(repeat(&mut data, length, distance));
                    data.extend(random_bytes(gap));
                }
                encoder.encode(&mut stream, &data, repetitions);
                expected.extend(data);
            }
            encoder.finish(&mut stream);
            prop_assert_eq!(decompress(&stream), expected);
        }
    }

    /// Returns the compressed data, and asserts that it decompresses.
    pub fn round_trip(data: &[u8], repetitions: impl IntoIterator<Item = Repetition>) -> Vec<u8> {
        let (mut encoder, mut stream) = (GzipEncoder::default(), Vec::new());
        encoder.encode(&mut stream, data, repetitions);
        encoder.finish(&mut stream);
        assert!(decompress(&stream) == data);
        stream
    }

    fn decompress(stream: &[u8]) -> Vec<u8> {
        let (mut decoder, mut data) = (GzDecoder::new(stream), Vec::new());
        decoder.read_to_end(&mut data).unwrap();
        assert!(decoder.into_inner().is_empty(), "nothing follows the trailer");
        data
    }

    fn repeat(data: &mut Vec<u8>, length: usize, distance: usize) -> Repetition {
        let start = data.len();
        (start..start + length).for_each(|index| data.push(data[index - distance]));
        Repetition { start, length, distance }
    }

    fn random_bytes(length: usize) -> Vec<u8> {
        (0..length).map(|index| crc32fast::hash(&index.to_le_bytes()) as u8).collect()
    }
}
