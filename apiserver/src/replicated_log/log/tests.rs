use std::{ops::RangeInclusive, os::unix::fs::PermissionsExt};

use api::cluster_api::history::Entry;
use tempfile::{TempDir, tempdir};

use super::*;
use crate::{
    history::record::{HistoryPolicy, decode, encode},
    replicated_log::record::{Header, Position},
};

type Log = super::Log<HistoryPolicy>;

const MAX_BYTES: usize = 64 << 10;

fn config(dir: &TempDir) -> Config {
    Config { dir: dir.path().join("history"), cluster: "c".into(), max_bytes: MAX_BYTES }
}

fn open(dir: &TempDir) -> Log {
    Log::open(config(dir), HistoryPolicy::default(), u64::MAX).unwrap()
}

/// Each record's sequence number and time equal its revision.
fn append(log: &mut Log, origin: u64, revisions: RangeInclusive<u64>, class: Class, namespace: &str) {
    let mut lines = Vec::new();
    for revision in revisions {
        let header = Header {
            position: Position { origin, sequence: revision },
            revision,
            time: revision as i64,
            class,
            repeat_of: 0,
            is_redacted: false,
            resource: "configmaps",
            namespace,
            namespace_uid: "u",
        };
        encode(&header, &Entry { revision, user: "tab\tnewline\né".into(), ..Entry::default() }, &mut lines);
    }
    log.append(&lines).unwrap();
}

fn revisions(log: &Log) -> Vec<u64> {
    let mut revisions = Vec::new();
    log.snapshot().unwrap().for_each(|record| revisions.extend(decode(record).map(|entry| entry.revision))).unwrap();
    revisions.sort_unstable();
    revisions
}

#[test]
fn flood_stays_within_the_bound_and_displaces_only_itself() {
    for (class, namespace) in [(Class::User, "loud"), (Class::WarningEvent, "quiet"), (Class::Automatic, "quiet")] {
        let dir = tempdir().unwrap();
        let mut log = open(&dir);
        let mut quiet = Vec::new();
        for first in (1..4000).step_by(50) {
            append(&mut log, 1, first..=first, Class::User, "quiet");
            quiet.push(first);
            append(&mut log, 1, first + 1..=first + 49, class, namespace);
            let files = list(&log.config.dir).unwrap();
            let files: Vec<_> = files.iter().map(|(_, path)| path.metadata().unwrap()).collect();
            let bytes = files.iter().map(|file| file.len() as usize).sum::<usize>();
            assert!(bytes <= MAX_BYTES && (first < 500 || bytes > MAX_BYTES / 2), "{bytes}");
            assert!(files.len() <= 2 * SEGMENTS + 1);
            assert!(files.iter().all(|file| file.permissions().mode() & 0o777 == 0o600));
        }
        let kept = revisions(&open(&dir));
        assert!(quiet.into_iter().chain(3900..=4000).all(|revision| kept.contains(&revision)), "{class:?}");
    }
}

#[test]
fn damage_loses_only_the_damaged_record() {
    for tail in [&b""[..], b"\0\0\0\0", b"\xff\n", b"\nunknown\n"] {
        let dir = tempdir().unwrap();
        append(&mut open(&dir), 1, 1..=3, Class::User, "a");
        let path = config(&dir).path(0);
        let bytes = fs::read(&path).unwrap();
        fs::write(&path, [&bytes[..bytes.len() - 4], tail].concat()).unwrap();
        append(&mut open(&dir), 2, 4..=4, Class::User, "a");
        assert_eq!(revisions(&open(&dir)), [1, 2, 4], "{tail:?}");
    }
}

#[test]
fn open_drops_what_no_longer_applies() {
    for (cluster, encrypted, revision, kept) in
        [("c", "secrets", 3, 3), ("other", "secrets", 3, 0), ("c", "configmaps", 3, 0), ("c", "secrets", 2, 2)]
    {
        let dir = tempdir().unwrap();
        append(&mut open(&dir), 1, 1..=3, Class::User, "a");
        let later_format = config(&dir).dir.join("0000000007.c.v2");
        fs::write(&later_format, "?").unwrap();
        let policy = HistoryPolicy { encrypted: [encrypted.into()].into() };
        Log::open(Config { cluster: cluster.into(), ..config(&dir) }, policy, revision).unwrap();
        assert_eq!(revisions(&open(&dir)).len(), kept, "{cluster} {encrypted} {revision}");
        assert!(later_format.exists());
    }
}

#[test]
fn expires_old_records_and_outlives_its_directory() {
    let dir = tempdir().unwrap();
    let mut log = open(&dir);
    append(&mut log, 1, 1..=100, Class::User, "a");
    log.expire_before(99).unwrap();
    assert_eq!(revisions(&open(&dir)), [99, 100]);
    remove(&log.config.dir).unwrap();
    assert!(!log.config.dir.exists());
    append(&mut log, 1, 101..=101, Class::User, "a");
    assert_eq!(revisions(&log), [101]);
}

#[test]
fn pages_copy_each_missing_record_once() {
    let dirs = [tempdir().unwrap(), tempdir().unwrap()];
    let [mut source, mut target] = dirs.each_ref().map(open);
    append(&mut source, 1, 51..=100, Class::User, "a");
    append(&mut source, 2, 1..=50, Class::User, "a");
    append(&mut target, 1, 51..=60, Class::User, "a");
    let mut has_more = true;
    while has_more {
        let (page, more) = source.read_after(&target.cursor, 1000).unwrap();
        target.append(page.as_bytes()).unwrap();
        target.append(page.as_bytes()).unwrap();
        has_more = more;
    }
    assert_eq!(revisions(&target), Vec::from_iter(1..=100));
}

#[test]
fn reads_only_the_blocks_that_it_needs() {
    let dir = tempdir().unwrap();
    let open =
        || Log::open(Config { max_bytes: 64 << 20, ..config(&dir) }, HistoryPolicy::default(), u64::MAX).unwrap();
    append(&mut open(), 1, 1..=20_000, Class::User, "a");
    let mut log = open();
    log.expire_before(11).unwrap();
    assert!(log.bytes() > 6 * segment::BLOCK_BYTES);
    let blocks = log.segments.iter().flat_map(|segment| &segment.blocks);
    assert!(blocks.map(|block| block.range.len()).all(|bytes| bytes < segment::BLOCK_BYTES + 1000));
    assert_eq!(revisions(&log), Vec::from_iter(11..=20_000));

    let bytes_read = || -> usize {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let position = |sequence| Position { origin: 1, sequence };
    let before = bytes_read();
    let mut cursor = Cursor::default();
    cursor.advance(position(19_999));
    assert_eq!(log.read_after(&cursor, 1000).unwrap().0.lines().count(), 1);
    let mut found = Vec::new();
    let wanted = [5, 15, 20_000, 30_000].map(position).into();
    let snapshot = log.snapshot().unwrap();
    let left = snapshot.find(wanted, 1, |record| found.push(record.header.revision)).unwrap();
    assert_eq!(found, [15]);
    assert!(snapshot.find(left, 1, |record| found.push(record.header.revision)).unwrap().is_empty());
    assert_eq!(found, [15, 20_000]);
    assert!(bytes_read() - before < 4 * segment::BLOCK_BYTES);
}
