//! Protobuf wire encoding. The functions are inline so that callers compiled for speed optimize them too.
//!
//! `number` is always the field number. The wire types are 0 for a varint, 1 for 64 bits and 2 for length-delimited.

#[inline]
pub fn varint(out: &mut Vec<u8>, number: u32, value: u64) {
    tag(out, number, 0);
    raw_varint(out, value);
}

#[inline]
pub fn double(out: &mut Vec<u8>, number: u32, value: f64) {
    tag(out, number, 1);
    out.extend_from_slice(&value.to_le_bytes());
}

/// A string, bytes or an encoded message.
#[inline(always)]
pub fn bytes(out: &mut Vec<u8>, number: u32, value: &[u8]) {
    length_prefix(out, number, value.len());
    out.extend_from_slice(value);
}

/// A message whose only field, number 1, is a string or bytes.
#[inline]
pub fn wrapped(out: &mut Vec<u8>, number: u32, value: &[u8]) {
    let length_of_length = (value.len() | 1).ilog2() as usize / 7 + 1;
    length_prefix(out, number, 1 + length_of_length + value.len());
    bytes(out, 1, value);
}

/// Writes the tag and length of a string or message.
#[inline(always)]
pub fn length_prefix(out: &mut Vec<u8>, number: u32, length: usize) {
    // Usually each takes one byte.
    if number < 0x10 && length < 0x80 {
        return out.extend_from_slice(&[(number as u8) << 3 | 2, length as u8]);
    }
    tag(out, number, 2);
    raw_varint(out, length as u64);
}

/// A message that `fill` writes.
#[inline]
pub fn nested(out: &mut Vec<u8>, number: u32, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = begin(out, number);
    fill(out);
    end(out, start);
}

/// Starts a message of unknown length. Returns the offset to pass to [`end`].
#[inline(always)]
pub fn begin(out: &mut Vec<u8>, number: u32) -> usize {
    // A placeholder for the length, which usually fits in one byte.
    length_prefix(out, number, 0);
    out.len()
}

#[inline(always)]
pub fn end(out: &mut Vec<u8>, start: usize) {
    match out.len() - start {
        length @ ..0x80 => out[start - 1] = length as u8,
        length => end_long(out, start, length),
    }
}

/// Shifts the content to make space for a length of several bytes.
fn end_long(out: &mut Vec<u8>, start: usize, length: usize) {
    let extra_bytes = (length.ilog2() / 7) as usize;
    out.resize(out.len() + extra_bytes, 0);
    out.copy_within(start..start + length, start + extra_bytes);
    for (index, byte) in out[start - 1..start + extra_bytes].iter_mut().enumerate() {
        let rest = length >> (7 * index);
        *byte = if rest >= 0x80 { rest as u8 | 0x80 } else { rest as u8 };
    }
}

#[inline]
fn tag(out: &mut Vec<u8>, number: u32, wire_type: u64) {
    raw_varint(out, u64::from(number) << 3 | wire_type);
}

#[inline]
pub(crate) fn raw_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
