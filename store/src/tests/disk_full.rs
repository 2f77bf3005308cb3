//! A disk that fills up, and has space again later.

use std::{sync::Arc, time::Duration};

use super::{bytes, put, put_into, with_deadline};
use crate::{
    Error, Op, Priority, Store, Txn,
    disk::memory::MemoryDisk,
    mvcc::Limits,
    raft::{LogSizes, MemberParts},
};

const TEST_SEGMENT_BYTES: usize = 64 << 10;

async fn open(disk: &MemoryDisk) -> Store {
    let limits = Limits { revisions: 4, age_ms: u64::MAX / 8, bytes: 1 << 20 };
    let sizes = LogSizes {
        segment_bytes: TEST_SEGMENT_BYTES as u64,
        compact_after_bytes: 16 << 10,
        tail_bytes: 0,
        spare_segments: 3,
    };
    Store::open_with(MemberParts { sizes, ..MemberParts::on_disk(1, limits, Arc::new(disk.clone())) }).await.unwrap()
}

fn delete(key: &str) -> Txn {
    Txn { then: vec![Op::Delete { start: bytes(key), end: None }], ..Txn::default() }
}

/// Puts keys until the store refuses one, and returns those that it acknowledged.
async fn put_until_refused(store: &Store, prefix: &str, priority: Priority) -> Vec<String> {
    let mut acknowledged = Vec::new();
    loop {
        let key = format!("{prefix}/{}", acknowledged.len());
        match store.txn_with_priority(put(&key, &"v".repeat(1000)), priority).await {
            Ok(_) => acknowledged.push(key),
            Err(Error::DiskFull) => return acknowledged,
            Err(error) => panic!("{key}: {error}"),
        }
    }
}

#[tokio::test]
async fn full_disk_allows_deletes_and_restarts_until_space_returns() {
    let disk = MemoryDisk::default();
    let store = open(&disk).await;
    disk.set_full(true);
    let mut keys = with_deadline("puts", put_until_refused(&store, "normal", Priority::Normal)).await;
    assert!(store.status().is_disk_full);
    assert!(matches!(store.lease_grant(Duration::from_secs(60)).await, Err(Error::DiskFull)));
    let statuses = with_deadline("status updates", put_until_refused(&store, "status", Priority::Status)).await;
    assert!(!statuses.is_empty());
    keys.extend(statuses);
    let deleted = keys.pop().unwrap();
    store.txn(delete(&deleted)).await.unwrap();

    let disk = disk.after_power_cut(1);
    disk.set_full(true);
    let store = open(&disk).await;
    assert!(matches!(put_into(&store, "a", "1").await, Err(Error::DiskFull)));
    assert!(store.snapshot().get(deleted.as_bytes()).is_none());
    // Even a reserve that is used up does not end the store, or prevent a restart.
    let cleanups = with_deadline("cleanup", put_until_refused(&store, "cleanup", Priority::Cleanup)).await;
    assert!(!cleanups.is_empty());
    keys.extend(cleanups);
    store.shutdown().await.unwrap();
    let store = open(&disk).await;
    assert!(keys.iter().all(|key| store.snapshot().get(key.as_bytes()).is_some()));

    disk.set_full(false);
    let recovered = async {
        while put_into(&store, "a", "1").await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    with_deadline("recovery", recovered).await;
    assert!(!store.status().is_disk_full);
    store.shutdown().await.unwrap();
}

#[tokio::test]
async fn batch_larger_than_a_segment_uses_several_spares() {
    let disk = MemoryDisk::default();
    let store = open(&disk).await;
    disk.set_full(true);
    put_into(&store, "large", &"v".repeat(TEST_SEGMENT_BYTES + 1)).await.unwrap();
    store.txn(delete("other")).await.unwrap();
    let store = open(&disk.after_power_cut(1)).await;
    assert_eq!(store.snapshot().get(b"large").unwrap().value.len(), TEST_SEGMENT_BYTES + 1);
}

#[tokio::test]
async fn power_cut_while_a_spare_is_taken_loses_no_acknowledged_write() {
    let value = "v".repeat(TEST_SEGMENT_BYTES * 2 / 3);
    // More operations than the second put makes.
    for fail_after in 0..12 {
        let disk = MemoryDisk::default();
        let store = open(&disk).await;
        put_into(&store, "first", &value).await.unwrap();
        disk.set_full(true);
        disk.fail_after(fail_after);
        let is_acknowledged = put_into(&store, "second", &value).await.is_ok();
        for seed in 0..4 {
            let snapshot = open(&disk.after_power_cut(seed)).await.snapshot();
            assert!(snapshot.get(b"first").is_some(), "failed at op {fail_after}, seed {seed}");
            assert!(!is_acknowledged || snapshot.get(b"second").is_some(), "failed at op {fail_after}, seed {seed}");
        }
    }
}
