//! The format of records, on disk and between servers. Pure.
//!
//! A record is one line: the tab-separated fields of its [`Header`], then a body that depends on the log. Retention,
//! replication and authorization read only the header.

use std::{collections::BTreeMap, io::Write};

use serde::{Deserialize, Serialize};

/// Identifies a record for replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// Random at each start of a server, so that no position is reused after records were lost.
    pub origin: u64,
    pub sequence: u64,
}

/// Classes are retained separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    User,
    /// Deployment pipelines, but also operators, which may write all the time.
    ServiceAccount,
    Automatic,
    NormalEvent,
    WarningEvent,
    /// Removes earlier records. It never expires, because a server that was down may return with them at any time.
    Purge,
}

impl Class {
    const ALL: [Class; 6] =
        [Class::User, Class::ServiceAccount, Class::Automatic, Class::NormalEvent, Class::WarningEvent, Class::Purge];

    fn code(self) -> &'static str {
        match self {
            Class::User => "u",
            Class::ServiceAccount => "s",
            Class::Automatic => "a",
            Class::NormalEvent => "n",
            Class::WarningEvent => "w",
            Class::Purge => "p",
        }
    }
}

/// Invariant: the strings are validated names or generated UIDs, so they have no tab or newline.
#[derive(Clone, Copy, Debug)]
pub struct Header<'a> {
    pub position: Position,
    pub revision: u64,
    pub time: i64,
    pub class: Class,
    /// For a repeat of an Event, the revision at which the Event was created. Otherwise 0.
    pub repeat_of: u64,
    pub is_redacted: bool,
    /// The resource that was written, such as `deployments.apps` or `events`.
    pub resource: &'a str,
    /// For a Namespace, its own name.
    pub namespace: &'a str,
    pub namespace_uid: &'a str,
}

impl Header<'_> {
    /// The caller appends the body and a newline.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let Header { position: Position { origin, sequence }, revision, time, repeat_of, .. } = self;
        write!(out, "{origin:x}\t{sequence}\t{revision}\t{time}\t{repeat_of}\t").expect("a Vec accepts all writes");
        let redacted = if self.is_redacted { "r" } else { "" };
        for field in [self.class.code(), redacted, self.resource, self.namespace, self.namespace_uid] {
            out.extend_from_slice(field.as_bytes());
            out.push(b'\t');
        }
    }
}

#[derive(Clone, Copy)]
pub struct Record<'a> {
    pub header: Header<'a>,
    pub body: &'a str,
    /// The whole record, with its newline.
    pub line: &'a str,
}

impl<'a> Record<'a> {
    pub fn parse(line: &'a str) -> Option<Record<'a>> {
        let mut rest = line.strip_suffix('\n')?;
        let mut field = || {
            let (field, after) = rest.split_at(rest.bytes().position(|byte| byte == b'\t')?);
            rest = &after[1..];
            Some(field)
        };
        let header = Header {
            position: Position { origin: u64::from_str_radix(field()?, 16).ok()?, sequence: field()?.parse().ok()? },
            revision: field()?.parse().ok()?,
            time: field()?.parse().ok()?,
            repeat_of: field()?.parse().ok()?,
            class: field().and_then(|code| Class::ALL.into_iter().find(|class| class.code() == code))?,
            is_redacted: field()? == "r",
            resource: field()?,
            namespace: field()?,
            namespace_uid: field()?,
        };
        Some(Record { header, body: rest, line })
    }
}

/// Skips torn and unknown lines.
pub fn parse(lines: &str) -> impl DoubleEndedIterator<Item = Record<'_>> {
    lines.split_inclusive('\n').filter_map(Record::parse)
}

/// Like [`parse`], with each record's offset in `lines`.
pub fn parse_with_offsets(lines: &str) -> impl DoubleEndedIterator<Item = (usize, Record<'_>)> {
    parse(lines).map(|record| (record.line.as_ptr().addr() - lines.as_ptr().addr(), record))
}

/// The last sequence number of each origin: a version vector.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cursor(BTreeMap<u64, u64>);

impl Cursor {
    /// Sequence numbers start at 1, so every cursor contains the position before an origin's first record.
    pub fn contains(&self, position: Position) -> bool {
        self.0.get(&position.origin).copied().unwrap_or(0) >= position.sequence
    }

    pub fn covers(&self, other: &Cursor) -> bool {
        other.positions().all(|position| self.contains(position))
    }

    pub fn advance(&mut self, position: Position) {
        let last = self.0.entry(position.origin).or_default();
        *last = position.sequence.max(*last);
    }

    pub fn merge(&mut self, other: &Cursor) {
        other.positions().for_each(|position| self.advance(position));
    }

    /// Returns the origins in which this cursor is ahead of `other`.
    pub fn beyond(&self, other: &Cursor) -> Cursor {
        Cursor(self.positions().filter(|it| !other.contains(*it)).map(|it| (it.origin, it.sequence)).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn positions(&self) -> impl Iterator<Item = Position> {
        self.0.iter().map(|(&origin, &sequence)| Position { origin, sequence })
    }
}
