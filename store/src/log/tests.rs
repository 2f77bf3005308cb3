//! Tests of the write-ahead log, including torn writes and power cuts.

use std::path::Path;

use raft::eraftpb::{Entry, HardState};

use super::*;
use crate::disk::memory::MemoryDisk;

const DIR: &str = "/log";
const TEST_SEGMENT_BYTES: u64 = 16 << 10;
const BOOTSTRAP: ReplayStart = ReplayStart { position: Position { index: 1, term: 1 }, origin: Origin::Bootstrap };

fn entry(index: u64, term: u64, size: usize) -> Entry {
    Entry { index, term, data: vec![index as u8; size].into(), context: vec![1, 2].into(), ..Entry::default() }
}

fn batch_of(entries: Vec<Entry>, commit: u64) -> LogBatch {
    let hard_state = Some(HardState { term: 1, vote: 1, commit, ..HardState::default() });
    LogBatch { reset: None, entries, hard_state }
}

/// Returns all entries after `start`, committed or not.
fn open(disk: &MemoryDisk, start: ReplayStart) -> Result<(Log, Recovered), Error> {
    let (mut entries, log, recovered) = open_split(disk, start)?;
    entries.extend(recovered.entries);
    Ok((log, Recovered { entries, ..recovered }))
}

/// Returns the committed entries apart.
fn open_split(disk: &MemoryDisk, start: ReplayStart) -> Result<(Vec<Entry>, Log, Recovered), Error> {
    let location = LogDir { disk: Arc::new(disk.clone()), dir: DIR.into(), segment_bytes: TEST_SEGMENT_BYTES };
    let mut committed = Vec::new();
    let (log, recovered) = Log::open(location, start, |entry| {
        committed.push(entry);
        Ok(())
    })?;
    Ok((committed, log, recovered))
}

fn indexes(recovered: &Recovered) -> Vec<u64> {
    recovered.entries.iter().map(|entry| entry.index).collect()
}

fn only_file(disk: &MemoryDisk) -> PathBuf {
    let names = disk.list(Path::new(DIR)).unwrap();
    assert_eq!(names.len(), 1, "{names:?}");
    Path::new(DIR).join(&names[0])
}

#[test]
fn recovers_appended_entries() {
    let disk = MemoryDisk::default();
    let (mut log, recovered) = open(&disk, BOOTSTRAP).unwrap();
    assert_eq!(indexes(&recovered), [] as [u64; 0]);
    let first = batch_of(vec![entry(2, 1, 10), entry(3, 1, 0)], 1);
    let second = batch_of(vec![entry(4, 2, 1000)], 3);
    log.append(&first).unwrap();
    log.append(&second).unwrap();
    let (_, recovered) = open(&disk, BOOTSTRAP).unwrap();
    assert_eq!(recovered.entries, [first.entries, second.entries].concat());
    assert_eq!(Some(recovered.hard_state), second.hard_state);
    assert_eq!(recovered.torn_bytes, 0);
}

#[test]
fn later_entries_overwrite_conflicting_ones() {
    let disk = MemoryDisk::default();
    let (mut log, _) = open(&disk, BOOTSTRAP).unwrap();
    log.append(&batch_of((2..8).map(|index| entry(index, 1, 9)).collect(), 1)).unwrap();
    log.append(&batch_of(vec![entry(4, 2, 9)], 1)).unwrap();
    let (_, recovered) = open(&disk, BOOTSTRAP).unwrap();
    let found: Vec<_> = recovered.entries.iter().map(|entry| (entry.index, entry.term)).collect();
    assert_eq!(found, [(2, 1), (3, 1), (4, 2)]);
}

#[test]
fn passes_on_only_committed_entries() {
    let disk = MemoryDisk::default();
    let (mut log, _) = open(&disk, BOOTSTRAP).unwrap();
    log.append(&batch_of((2..8).map(|index| entry(index, 1, 9)).collect(), 2)).unwrap();
    log.append(&batch_of(vec![entry(4, 2, 9), entry(5, 2, 9)], 4)).unwrap();
    let (committed, log, recovered) = open_split(&disk, BOOTSTRAP).unwrap();
    assert_eq!(committed, [entry(2, 1, 9), entry(3, 1, 9), entry(4, 2, 9)]);
    assert_eq!((recovered.entries, log.last_index), (vec![entry(5, 2, 9)], 5));
}

#[test]
fn opens_at_checkpoint_before_a_segment_without_entries() {
    let disk = MemoryDisk::default();
    let (mut log, _) = open(&disk, BOOTSTRAP).unwrap();
    log.append(&batch_of(vec![entry(2, 1, 9), entry(3, 1, 9)], 3)).unwrap();
    assert_eq!(log.end_segment().unwrap(), 3);
    let checkpoint = ReplayStart { position: Position { index: 3, term: 1 }, origin: Origin::Checkpoint };
    let (mut log, recovered) = open(&disk, checkpoint).unwrap();
    assert_eq!((indexes(&recovered), recovered.hard_state.commit), (vec![], 3));
    log.purge(3).unwrap();
    assert!(matches!(open(&disk, BOOTSTRAP), Err(Error::Corrupt { .. })), "the older state's entries are gone");
}

/// Wherever the last batch is torn, earlier batches are recovered and appends still work.
#[test]
fn recovers_from_torn_tail_at_every_byte() {
    let intact_disk = MemoryDisk::default();
    let (mut log, _) = open(&intact_disk, BOOTSTRAP).unwrap();
    log.append(&batch_of(vec![entry(2, 1, 40)], 1)).unwrap();
    let batch_start = log.offset as usize;
    log.append(&batch_of(vec![entry(3, 1, 100), entry(4, 1, 3)], 2)).unwrap();
    let batch_end = log.offset as usize;
    drop(log);
    let path = only_file(&intact_disk);
    let bytes = intact_disk.read(&path).unwrap();
    // The trailing padding is zeros, so tearing it changes nothing.
    let last = (batch_start..batch_end).rev().find(|&offset| bytes[offset] != 0).unwrap();
    for cut in batch_start..=last {
        let disk = intact_disk.after_power_cut(0);
        disk.damage(&path, |bytes| bytes[cut..batch_end].fill(0));
        let (mut log, recovered) = open(&disk, BOOTSTRAP).unwrap();
        assert_eq!(indexes(&recovered), [2], "cut at {cut}");
        assert_eq!(recovered.torn_bytes > 0, cut > batch_start, "cut at {cut}");
        log.append(&batch_of(vec![entry(3, 2, 1)], 2)).unwrap();
        let (_, recovered) = open(&disk, BOOTSTRAP).unwrap();
        assert_eq!(indexes(&recovered), [2, 3], "cut at {cut}, after another append");
        assert_eq!(recovered.torn_bytes, 0, "cut at {cut}, after another append");
    }
}

#[test]
fn rejects_corruption_before_last_batch() {
    let intact_disk = MemoryDisk::default();
    let (mut log, _) = open(&intact_disk, BOOTSTRAP).unwrap();
    let mut ends = vec![log.offset as usize];
    for index in 2..5 {
        log.append(&batch_of(vec![entry(index, 1, 30)], 1)).unwrap();
        ends.push(log.offset as usize);
    }
    let path = only_file(&intact_disk);
    for offset in 0..ends[2] {
        let disk = intact_disk.after_power_cut(0);
        disk.damage(&path, |bytes| bytes[offset] ^= 0x10);
        let opened = open(&disk, BOOTSTRAP);
        // The checksum also covers the header's four reserved bytes.
        assert!(matches!(opened, Err(Error::Corrupt { .. })), "byte {offset}: {opened:?}");
    }
}

#[test]
fn rotates_and_purges_segments() {
    let disk = MemoryDisk::default();
    let (mut log, _) = open(&disk, BOOTSTRAP).unwrap();
    let size = TEST_SEGMENT_BYTES as usize / 3;
    for index in 2..12 {
        log.append(&batch_of(vec![entry(index, 1, size)], index - 1)).unwrap();
    }
    // One batch larger than a segment.
    log.append(&batch_of(vec![entry(12, 1, TEST_SEGMENT_BYTES as usize + 5)], 11)).unwrap();
    let before = disk.list(Path::new(DIR)).unwrap().len();
    assert!(before > 4);
    let (_, recovered) = open(&disk, BOOTSTRAP).unwrap();
    assert_eq!(indexes(&recovered), (2..13).collect::<Vec<_>>());
    // Opening at a later state returns only the entries after it.
    let later = ReplayStart { position: Position { index: 7, term: 1 }, origin: Origin::Checkpoint };
    let (mut log, recovered) = open(&disk, later).unwrap();
    assert_eq!(indexes(&recovered), (8..13).collect::<Vec<_>>());
    let bytes = log.bytes();
    log.purge(7).unwrap();
    assert!(log.bytes() < bytes);
    assert!(disk.list(Path::new(DIR)).unwrap().len() < before);
    drop(log);
    let (_, recovered) = open(&disk, later).unwrap();
    assert_eq!(indexes(&recovered), (8..13).collect::<Vec<_>>());
    assert_eq!(recovered.hard_state.commit, 11);
    let opened = open(&disk, BOOTSTRAP);
    assert!(matches!(opened, Err(Error::Corrupt { .. })), "the entries after the older state are purged: {opened:?}");
}

#[test]
fn rejects_missing_segment() {
    let disk = MemoryDisk::default();
    let (mut log, _) = open(&disk, BOOTSTRAP).unwrap();
    for index in 2..12 {
        log.append(&batch_of(vec![entry(index, 1, TEST_SEGMENT_BYTES as usize / 3)], 1)).unwrap();
    }
    let middle = log.segments[1].path.clone();
    disk.remove(&middle).unwrap();
    assert!(matches!(open(&disk, BOOTSTRAP), Err(Error::Corrupt { .. })));
}

#[test]
fn only_snapshot_may_be_ahead_of_log() {
    let disk = MemoryDisk::default();
    let (mut log, _) = open(&disk, BOOTSTRAP).unwrap();
    log.append(&batch_of(vec![entry(2, 1, 9), entry(3, 1, 9)], 2)).unwrap();
    drop(log);
    let position = Position { index: 9, term: 4 };
    // A checkpoint cannot be ahead of its own log.
    let opened = open(&disk, ReplayStart { position, origin: Origin::Checkpoint });
    assert!(matches!(opened, Err(Error::Corrupt { .. })), "{opened:?}");
    // A received snapshot can. The log then continues from it, also after another restart.
    let received = ReplayStart { position, origin: Origin::Snapshot };
    let (mut log, recovered) = open(&disk, received).unwrap();
    assert_eq!((indexes(&recovered), recovered.hard_state.commit, recovered.hard_state.term), (vec![], 9, 4));
    log.append(&batch_of(vec![entry(10, 4, 1)], 9)).unwrap();
    drop(log);
    let (_, recovered) = open(&disk, received).unwrap();
    assert_eq!(indexes(&recovered), [10]);
}

#[test]
fn rejects_missing_log_except_at_bootstrap() {
    for origin in [Origin::Checkpoint, Origin::Snapshot] {
        let opened = open(&MemoryDisk::default(), ReplayStart { origin, ..BOOTSTRAP });
        assert!(matches!(opened, Err(Error::Corrupt { .. })), "{opened:?}");
    }
    assert!(open(&MemoryDisk::default(), BOOTSTRAP).is_ok());
}

/// Cuts the power at every operation, and again during recovery. All acknowledged entries must survive in order, plus
/// at most the batch in flight.
#[test]
fn power_cuts_at_every_operation() {
    let run = |disk: &MemoryDisk| -> u64 {
        let mut acknowledged = 1;
        let Ok((mut log, recovered)) = open(disk, BOOTSTRAP) else { return acknowledged };
        acknowledged += recovered.entries.len() as u64;
        for batch in 0..12u64 {
            let sizes = [10, 600, 3000, TEST_SEGMENT_BYTES as usize / 4];
            let entries: Vec<Entry> = (1..=batch % 3 + 1)
                .map(|offset| entry(acknowledged + offset, 1, sizes[(batch % 4) as usize]))
                .collect();
            let count = entries.len() as u64;
            if log.append(&batch_of(entries, acknowledged)).is_err() {
                break;
            }
            acknowledged += count;
        }
        acknowledged
    };
    let healthy = MemoryDisk::default();
    run(&healthy);
    let operations = healthy.operations();
    assert!(operations > 24, "{operations}");
    for fail_after in 0..operations {
        for seed in 0..4 {
            let disk = MemoryDisk::default();
            disk.fail_after(fail_after);
            let acknowledged = run(&disk);
            let disk = disk.after_power_cut(seed * 1000 + fail_after);
            // Cut the power again during recovery.
            disk.fail_after(fastrand::Rng::with_seed(seed + fail_after).u64(..4));
            let _ = open(&disk, BOOTSTRAP);
            let disk = disk.after_power_cut(seed);
            let (_, recovered) = open(&disk, BOOTSTRAP)
                .unwrap_or_else(|error| panic!("failed at op {fail_after}, seed {seed}: {error}"));
            let found = indexes(&recovered);
            assert_eq!(
                found,
                (2..2 + found.len() as u64).collect::<Vec<_>>(),
                "failed at op {fail_after}, seed {seed}"
            );
            let last = found.last().copied().unwrap_or(1);
            // The batch in flight has at most 3 entries.
            assert!(
                (acknowledged..=acknowledged + 3).contains(&last),
                "failed at op {fail_after}, seed {seed}: {last} of {acknowledged}"
            );
            assert!(recovered.entries.iter().all(|entry| entry.data.iter().all(|&byte| byte == entry.index as u8)));
        }
    }
}

/// A crash can lose the batch for which a segment was started. The segment's first frame must therefore repeat the
/// previous hard state, or it would claim that missing entries are committed.
#[test]
fn new_segment_repeats_durable_hard_state() {
    let disk = MemoryDisk::default();
    let (mut log, _) = open(&disk, BOOTSTRAP).unwrap();
    log.append(&batch_of(vec![entry(2, 1, 10)], 1)).unwrap();
    let before = disk.list(Path::new(DIR)).unwrap();
    log.append(&batch_of(vec![entry(3, 1, TEST_SEGMENT_BYTES as usize)], 3)).unwrap();
    let names = disk.list(Path::new(DIR)).unwrap();
    let new = names.iter().find(|name| !before.contains(name)).unwrap();
    disk.damage(&Path::new(DIR).join(new), |bytes| {
        let first = frame::find(bytes).unwrap().size;
        bytes[first..].fill(0);
    });
    let (_, recovered) = open(&disk, BOOTSTRAP).unwrap();
    assert_eq!(indexes(&recovered), [2]);
    assert_eq!(recovered.hard_state.commit, 1);
}
