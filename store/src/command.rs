//! The encoding of Raft log entries: compact, versioned, and usually decoded without copying keys or values. Pure.
//!
//! `[format][time, unix ms][tag][fields]`. Numbers are LEB128 varints, and byte strings are length-prefixed.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::{Change, Compare, LeaseId, Op, Operand, Relation, Revision, Txn};

/// Incremented when the layout changes; entries of another format are rejected. New commands use new tags instead, so
/// that old entries stay readable.
const FORMAT: u8 = 1;
/// A stored value keeps its whole entry in memory. It is copied if the rest of the entry exceeds this and an eighth of
/// the value. The comparison and the read of a Kubernetes write are smaller.
const MAX_PINNED_BYTES: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Txn(Txn),
    /// Without an `id` one is derived from the entry's index.
    LeaseGrant {
        id: Option<LeaseId>,
        ttl: Duration,
    },
    LeaseKeepAlive {
        id: LeaseId,
    },
    LeaseRevoke {
        id: LeaseId,
    },
    Compact {
        revision: Revision,
    },
}

/// A command and the Unix time in milliseconds at which it was proposed. The time is used only to bound the history and
/// to report a lease's remaining TTL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    pub proposed_at: u64,
    pub command: Command,
}

/// Why decoding failed. The caller names the log entry or frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(pub(crate) &'static str);

pub fn encode(proposal: &Proposal) -> Bytes {
    let mut out = BytesMut::with_capacity(16 + size_hint(&proposal.command));
    out.put_u8(FORMAT);
    put_varint(&mut out, proposal.proposed_at);
    match &proposal.command {
        Command::Txn(txn) => {
            out.put_u8(1);
            put_txn(&mut out, txn);
        }
        Command::LeaseGrant { id: None, ttl } => {
            out.put_u8(2);
            put_varint(&mut out, ttl.as_millis() as u64);
        }
        Command::LeaseGrant { id: Some(id), ttl } => {
            out.put_u8(6);
            put_varint(&mut out, id.0);
            put_varint(&mut out, ttl.as_millis() as u64);
        }
        Command::LeaseKeepAlive { id } => {
            out.put_u8(3);
            put_varint(&mut out, id.0);
        }
        Command::LeaseRevoke { id } => {
            out.put_u8(4);
            put_varint(&mut out, id.0);
        }
        Command::Compact { revision } => {
            out.put_u8(5);
            put_varint(&mut out, *revision);
        }
    }
    out.freeze()
}

pub fn decode(data: Bytes) -> Result<Proposal, DecodeError> {
    let entry_bytes = data.len();
    let mut input = Reader { data };
    if input.u8()? != FORMAT {
        return Err(DecodeError("unknown format"));
    }
    let proposed_at = input.varint()?;
    let command = match input.u8()? {
        1 => {
            let mut txn = read_txn(&mut input, 0)?;
            detach_records(&mut txn, entry_bytes);
            Command::Txn(txn)
        }
        2 => Command::LeaseGrant { id: None, ttl: Duration::from_millis(input.varint()?) },
        3 => Command::LeaseKeepAlive { id: LeaseId(input.varint()?) },
        4 => Command::LeaseRevoke { id: LeaseId(input.varint()?) },
        5 => Command::Compact { revision: input.varint()? },
        6 => {
            let id = Some(LeaseId(input.varint()?));
            Command::LeaseGrant { id, ttl: Duration::from_millis(input.varint()?) }
        }
        _ => return Err(DecodeError("unknown command")),
    };
    if input.is_empty() {
        Ok(Proposal { proposed_at, command })
    } else {
        Err(DecodeError("trailing bytes after the command"))
    }
}

/// Copies the keys and values that the transaction stores, where they are only a part of its entry.
fn detach_records(txn: &mut Txn, entry_bytes: usize) {
    for op in txn.then.iter_mut().chain(&mut txn.otherwise) {
        let (key, value) = match op {
            Op::Put { key, value, .. } | Op::Update { key, value: Change::Set(value), .. } => (key, value),
            Op::Txn(nested) => {
                detach_records(nested, entry_bytes);
                continue;
            }
            Op::Update { value: Change::Keep, .. } | Op::Delete { .. } | Op::Range { .. } => continue,
        };
        if entry_bytes - key.len() - value.len() > MAX_PINNED_BYTES.max(value.len() / 8) {
            *key = Bytes::copy_from_slice(key);
            *value = Bytes::copy_from_slice(value);
        }
    }
}

/// Estimates the encoded size: keys and values plus a fixed overhead per element.
pub fn size_hint(command: &Command) -> usize {
    match command {
        Command::Txn(txn) => size_of_txn(txn),
        Command::LeaseGrant { .. }
        | Command::LeaseKeepAlive { .. }
        | Command::LeaseRevoke { .. }
        | Command::Compact { .. } => ELEMENT_OVERHEAD,
    }
}

/// The estimated bytes for the tag, lengths and numbers of one command, operation or comparison.
const ELEMENT_OVERHEAD: usize = 24;

fn size_of_txn(txn: &Txn) -> usize {
    let range =
        |start: &Bytes, end: &Option<Bytes>| start.len() + end.as_ref().map_or(0, Bytes::len) + ELEMENT_OVERHEAD;
    let op = |op: &Op| match op {
        Op::Put { key, value, .. } => key.len() + value.len() + ELEMENT_OVERHEAD,
        Op::Delete { start, end } | Op::Range { start, end } => range(start, end),
        Op::Update { key, value: Change::Set(value), .. } => key.len() + value.len() + ELEMENT_OVERHEAD,
        Op::Update { key, value: Change::Keep, .. } => key.len() + ELEMENT_OVERHEAD,
        Op::Txn(txn) => size_of_txn(txn) + ELEMENT_OVERHEAD,
    };
    let compare = |compare: &Compare| match compare {
        Compare::ModRevision { key, .. } | Compare::CreateRevision { key, .. } | Compare::Version { key, .. } => {
            key.len() + ELEMENT_OVERHEAD
        }
        Compare::Value { key, equals } => key.len() + equals.len() + ELEMENT_OVERHEAD,
        Compare::Keys { start, end, operand: Operand::Value(value), .. } => range(start, end) + value.len(),
        Compare::Keys { start, end, .. } => range(start, end),
    };
    txn.compare.iter().map(compare).sum::<usize>()
        + txn.then.iter().map(op).sum::<usize>()
        + txn.otherwise.iter().map(op).sum::<usize>()
}

fn put_txn(out: &mut BytesMut, txn: &Txn) {
    put_varint(out, txn.compare.len() as u64);
    for compare in &txn.compare {
        let (tag, key, number) = match compare {
            Compare::ModRevision { key, equals } => (1, key, *equals),
            Compare::CreateRevision { key, equals } => (2, key, *equals),
            Compare::Version { key, equals } => (3, key, *equals),
            Compare::Value { key, equals } => {
                out.put_u8(4);
                put_bytes(out, key);
                put_bytes(out, equals);
                continue;
            }
            Compare::Keys { start, end, relation, operand } => {
                put_range(out, 5, start, end.as_ref());
                put_relation(out, *relation, operand);
                continue;
            }
        };
        out.put_u8(tag);
        put_bytes(out, key);
        put_varint(out, number);
    }
    put_ops(out, &txn.then);
    put_ops(out, &txn.otherwise);
}

fn put_ops(out: &mut BytesMut, ops: &[Op]) {
    put_varint(out, ops.len() as u64);
    for op in ops {
        match op {
            Op::Put { key, value, lease } => {
                out.put_u8(1);
                put_bytes(out, key);
                put_bytes(out, value);
                // No lease is granted by the entry at index 0, so 0 can mean none.
                put_varint(out, lease.map_or(0, |lease| lease.0));
            }
            Op::Delete { start, end } => put_range(out, 2, start, end.as_ref()),
            Op::Range { start, end } => put_range(out, 4, start, end.as_ref()),
            Op::Update { key, value, lease } => {
                out.put_u8(6);
                put_bytes(out, key);
                let keep_flags = u8::from(*value == Change::Keep) | u8::from(*lease == Change::Keep) << 1;
                out.put_u8(keep_flags);
                if let Change::Set(value) = value {
                    put_bytes(out, value);
                }
                if let Change::Set(lease) = lease {
                    put_varint(out, lease.map_or(0, |lease| lease.0));
                }
            }
            Op::Txn(txn) => {
                out.put_u8(7);
                put_txn(out, txn);
            }
        }
    }
}

fn put_relation(out: &mut BytesMut, relation: Relation, operand: &Operand) {
    out.put_u8(match relation {
        Relation::Equal => 1,
        Relation::NotEqual => 2,
        Relation::Greater => 3,
        Relation::Less => 4,
    });
    let (tag, number) = match operand {
        Operand::ModRevision(number) => (1, number),
        Operand::CreateRevision(number) => (2, number),
        Operand::Version(number) => (3, number),
        Operand::Lease(number) => (4, number),
        Operand::Value(value) => {
            out.put_u8(5);
            put_bytes(out, value);
            return;
        }
    };
    out.put_u8(tag);
    put_varint(out, *number as u64);
}

fn read_relation(input: &mut Reader) -> Result<(Relation, Operand), DecodeError> {
    let relation = match input.u8()? {
        1 => Relation::Equal,
        2 => Relation::NotEqual,
        3 => Relation::Greater,
        4 => Relation::Less,
        _ => return Err(DecodeError("unknown relation")),
    };
    let operand = match input.u8()? {
        1 => Operand::ModRevision(input.varint()? as i64),
        2 => Operand::CreateRevision(input.varint()? as i64),
        3 => Operand::Version(input.varint()? as i64),
        4 => Operand::Lease(input.varint()? as i64),
        5 => Operand::Value(input.bytes()?),
        _ => return Err(DecodeError("unknown operand")),
    };
    Ok((relation, operand))
}

/// The tag is incremented by one if the range has an end.
fn put_range(out: &mut BytesMut, tag: u8, start: &Bytes, end: Option<&Bytes>) {
    out.put_u8(tag + u8::from(end.is_some()));
    put_bytes(out, start);
    if let Some(end) = end {
        put_bytes(out, end);
    }
}

/// Limits the nesting of transactions, which are decoded recursively. Validation enforces the same limit.
pub const MAX_DEPTH: usize = 130;

fn read_txn(input: &mut Reader, depth: usize) -> Result<Txn, DecodeError> {
    if depth > MAX_DEPTH {
        return Err(DecodeError("transactions are nested too deeply"));
    }
    let count = input.varint()?;
    let mut compare = Vec::with_capacity(initial_capacity(count));
    for _ in 0..count {
        let tag = input.u8()?;
        let key = input.bytes()?;
        compare.push(match tag {
            1 => Compare::ModRevision { key, equals: input.varint()? },
            2 => Compare::CreateRevision { key, equals: input.varint()? },
            3 => Compare::Version { key, equals: input.varint()? },
            4 => Compare::Value { key, equals: input.bytes()? },
            5 | 6 => {
                let end = if tag == 6 { Some(input.bytes()?) } else { None };
                let (relation, operand) = read_relation(input)?;
                Compare::Keys { start: key, end, relation, operand }
            }
            _ => return Err(DecodeError("unknown comparison")),
        });
    }
    Ok(Txn { compare, then: read_ops(input, depth)?, otherwise: read_ops(input, depth)? })
}

/// Caps the preallocation for an untrusted element count.
fn initial_capacity(count: u64) -> usize {
    count.min(64) as usize
}

fn read_ops(input: &mut Reader, depth: usize) -> Result<Vec<Op>, DecodeError> {
    let count = input.varint()?;
    let mut ops = Vec::with_capacity(initial_capacity(count));
    for _ in 0..count {
        ops.push(match input.u8()? {
            1 => Op::Put { key: input.bytes()?, value: input.bytes()?, lease: read_lease(input)? },
            2 => Op::Delete { start: input.bytes()?, end: None },
            3 => Op::Delete { start: input.bytes()?, end: Some(input.bytes()?) },
            4 => Op::Range { start: input.bytes()?, end: None },
            5 => Op::Range { start: input.bytes()?, end: Some(input.bytes()?) },
            6 => {
                let (key, keep_flags) = (input.bytes()?, input.u8()?);
                let value = if keep_flags & 1 == 0 { Change::Set(input.bytes()?) } else { Change::Keep };
                let lease = if keep_flags & 2 == 0 { Change::Set(read_lease(input)?) } else { Change::Keep };
                Op::Update { key, value, lease }
            }
            7 => Op::Txn(read_txn(input, depth + 1)?),
            _ => return Err(DecodeError("unknown operation")),
        });
    }
    Ok(ops)
}

fn read_lease(input: &mut Reader) -> Result<Option<LeaseId>, DecodeError> {
    Ok(Some(input.varint()?).filter(|&id| id != 0).map(LeaseId))
}

pub(crate) fn put_varint(out: &mut impl BufMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

pub(crate) fn put_bytes(out: &mut impl BufMut, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// A cursor over encoded data. Byte strings share the input's memory.
pub(crate) struct Reader {
    pub(crate) data: Bytes,
}

impl Reader {
    pub(crate) fn is_empty(&self) -> bool {
        self.data.is_empty()
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        let byte = *self.data.first().ok_or(DecodeError("unexpected end of data"))?;
        let _ = self.data.split_to(1);
        Ok(byte)
    }

    pub(crate) fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0u64;
        for (index, &byte) in self.data.iter().enumerate().take(10) {
            number |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                let _ = self.data.split_to(index + 1);
                return Ok(number);
            }
        }
        Err(DecodeError("invalid varint"))
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let length = self.varint()?;
        if length > self.data.len() as u64 {
            return Err(DecodeError("unexpected end of data"));
        }
        Ok(self.data.split_to(length as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Vec<Command> {
        let key = Bytes::from_static(b"/registry/x");
        vec![
            Command::Txn(Txn::default()),
            Command::Txn(Txn {
                compare: vec![
                    Compare::ModRevision { key: key.clone(), equals: 0 },
                    Compare::CreateRevision { key: key.clone(), equals: 300 },
                    Compare::Version { key: key.clone(), equals: u64::MAX },
                    Compare::Value { key: key.clone(), equals: Bytes::from_static(b"v") },
                ],
                then: vec![
                    Op::Put { key: key.clone(), value: Bytes::from(vec![7; 1000]), lease: Some(LeaseId(9)) },
                    Op::Put { key: Bytes::new(), value: Bytes::new(), lease: None },
                    Op::Delete { start: key.clone(), end: None },
                    Op::Delete { start: key.clone(), end: Some(Bytes::new()) },
                ],
                otherwise: vec![
                    Op::Range { start: key.clone(), end: None },
                    Op::Range { start: key.clone(), end: Some(key.clone()) },
                ],
            }),
            Command::Txn(Txn {
                compare: [Relation::Equal, Relation::NotEqual, Relation::Greater, Relation::Less]
                    .into_iter()
                    .zip([
                        Operand::ModRevision(-1),
                        Operand::CreateRevision(i64::MAX),
                        Operand::Value(Bytes::from_static(b"v")),
                        Operand::Lease(7),
                    ])
                    .map(|(relation, operand)| Compare::Keys { start: key.clone(), end: None, relation, operand })
                    .collect(),
                then: vec![
                    Op::Update { key: key.clone(), value: Change::Keep, lease: Change::Set(Some(LeaseId(3))) },
                    Op::Update { key: key.clone(), value: Change::Set(Bytes::new()), lease: Change::Keep },
                    Op::Txn(Txn {
                        compare: vec![Compare::Keys {
                            start: key.clone(),
                            end: Some(Bytes::new()),
                            relation: Relation::Less,
                            operand: Operand::Version(1),
                        }],
                        then: vec![Op::Txn(Txn::default())],
                        otherwise: vec![Op::Delete { start: key.clone(), end: None }],
                    }),
                ],
                otherwise: vec![],
            }),
            Command::LeaseGrant { id: None, ttl: Duration::from_secs(40) },
            Command::LeaseGrant { id: Some(LeaseId(i64::MAX as u64)), ttl: Duration::from_secs(40) },
            Command::LeaseKeepAlive { id: LeaseId(7) },
            Command::LeaseRevoke { id: LeaseId(1 << 40) },
            Command::Compact { revision: 12 },
        ]
    }

    #[test]
    fn commands_round_trip() {
        for command in samples() {
            let proposal = Proposal { proposed_at: 1_700_000_000_123, command };
            assert_eq!(decode(encode(&proposal)), Ok(proposal));
        }
    }

    #[test]
    fn value_shares_only_an_entry_of_about_its_size() {
        let put = |length: usize| Op::Put { key: "k".into(), value: vec![1; length].into(), lease: None };
        for (lengths, expected) in [
            (vec![10, 10], vec![true, true]),
            (vec![100_000, 10], vec![true, false]),
            (vec![100_000, 100_000], vec![false, false]),
        ] {
            let txn = Txn { then: lengths.iter().copied().map(put).collect(), ..Txn::default() };
            let entry = encode(&Proposal { proposed_at: 5, command: Command::Txn(txn) });
            let Command::Txn(txn) = decode(entry.clone()).unwrap().command else { panic!("not a transaction") };
            let is_shared =
                |op: &Op| matches!(op, Op::Put { value, .. } if entry.as_ptr_range().contains(&value.as_ptr()));
            assert_eq!(Vec::from_iter(txn.then.iter().map(is_shared)), expected, "{lengths:?}");
        }
    }

    /// Pins the bytes of entries that existing logs may hold.
    #[test]
    fn old_entries_stay_readable() {
        let txn = Txn {
            compare: vec![Compare::ModRevision { key: Bytes::from_static(b"k"), equals: 300 }],
            then: vec![Op::Put {
                key: Bytes::from_static(b"k"),
                value: Bytes::from_static(b"v"),
                lease: Some(LeaseId(9)),
            }],
            otherwise: vec![Op::Range { start: Bytes::from_static(b"a"), end: Some(Bytes::new()) }],
        };
        for (bytes, command) in [
            (&b"\x01\x05\x01\x01\x01\x01k\xac\x02\x01\x01\x01k\x01v\x09\x01\x05\x01a\x00"[..], Command::Txn(txn)),
            (b"\x01\x05\x02\x90\x4e", Command::LeaseGrant { id: None, ttl: Duration::from_secs(10) }),
        ] {
            let proposal = Proposal { proposed_at: 5, command };
            assert_eq!(decode(Bytes::from_static(bytes)), Ok(proposal.clone()));
            assert_eq!(encode(&proposal), bytes, "the encoding is unchanged");
        }
    }

    #[test]
    fn rejects_truncated_or_trailing_bytes() {
        for command in samples() {
            let encoded = encode(&Proposal { proposed_at: 5, command });
            for length in 0..encoded.len() {
                assert!(decode(encoded.slice(..length)).is_err(), "cut to {length} bytes");
            }
            let longer: Bytes = [&encoded[..], b"x"].concat().into();
            assert!(decode(longer).is_err());
        }
    }
}
