//! Scenarios for the bugs that etcd's robustness tests found in etcd, by etcd issue number.
//!
//! The rest of that list is covered elsewhere:
//! - `crash`: a lost write on a single node (14370), and revisions that differ after a crash (13766)
//! - `watching`: events lost by a starved stream (17529), and old events on a future watch (20221)
//! - `members` and the simulation: stale reads after a pause (20418)
//! - `restart`: a corrupted database (20271)
//! - `etcd::tests`: reading a compacted revision in a transaction (18667)
//!
//! A crash during defragmentation (14685) does not apply.

use std::{collections::BTreeMap, sync::Arc};

use super::{bytes, members::TestCluster, put, put_into, with_deadline};
use crate::{
    EventKind, Op, Store, Txn,
    disk::memory::MemoryDisk,
    mvcc::Limits,
    raft::{LogSizes, MemberParts},
};

fn delete(key: &str) -> Txn {
    Txn { then: vec![Op::Delete { start: bytes(key), end: None }], ..Txn::default() }
}

fn parts(disk: &MemoryDisk) -> MemberParts {
    let limits = Limits { revisions: 1000, age_ms: u64::MAX / 8, bytes: 1 << 20 };
    let sizes = LogSizes { segment_bytes: 4 << 10, compact_after_bytes: 4 << 10, tail_bytes: 0, spare_segments: 0 };
    MemberParts { sizes, ..MemberParts::on_disk(1, limits, Arc::new(disk.clone())) }
}

/// 18089, 19179: a watch from the compaction revision receives the deletions at that revision.
#[tokio::test]
async fn watch_sees_delete_at_compaction_revision() {
    let store = Store::open_with(parts(&MemoryDisk::default())).await.unwrap();
    put_into(&store, "a", "1").await.unwrap();
    let deleted = store.txn(delete("a")).await.unwrap().revision;
    put_into(&store, "b", "1").await.unwrap();
    store.compact(deleted).await.unwrap();
    // The next write trims the history.
    put_into(&store, "c", "1").await.unwrap();
    let mut watcher = store.watch(bytes(""), bytes(""), deleted).unwrap();
    let first = with_deadline("the delete", watcher.next()).await.unwrap();
    assert_eq!((first.revision, first.events[0].kind), (deleted, EventKind::Delete));
    assert_eq!(with_deadline("the next event", watcher.next()).await.unwrap().revision, deleted + 1);
}

/// 17780: a crash during compaction does not decrease the revision.
#[tokio::test]
async fn crash_during_compaction_keeps_revision() {
    let run = async |disk: &MemoryDisk| -> u64 {
        let Ok(store) = Store::open_with(parts(disk)).await else { return 0 };
        let mut acknowledged = 0;
        for n in 0..60 {
            match put_into(&store, &format!("{}", n % 5), &"v".repeat(80)).await {
                Ok(result) => acknowledged = result.revision,
                Err(_) => break,
            }
            if n % 4 == 3 && store.compact(acknowledged - 1).await.is_err() {
                break;
            }
        }
        let _ = store.shutdown().await;
        acknowledged
    };
    let healthy = MemoryDisk::default();
    assert_eq!(with_deadline("the run without faults", run(&healthy)).await, 61);
    for fail_after in (0..healthy.operations()).step_by(3) {
        let disk = MemoryDisk::default();
        disk.fail_after(fail_after);
        let acknowledged = with_deadline("the run", run(&disk)).await;
        let store = Store::open_with(parts(&disk.after_power_cut(fail_after))).await.unwrap();
        let revision = store.snapshot().revision();
        assert!(revision >= acknowledged, "failed at op {fail_after}: {revision} after {acknowledged}");
        assert!(put_into(&store, "after", "1").await.unwrap().revision > revision);
        store.shutdown().await.unwrap();
    }
}

/// 15271: a watch on a partitioned member that receives a snapshot does not go back in time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_revision_is_monotonic_after_partition() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    let isolated = (1..=3).find(|&id| id != leader).unwrap();
    let others: Vec<u64> = (1..=3).filter(|&id| id != isolated).collect();
    cluster.put(&others, "before", "1").await;
    cluster.wait_until_consistent().await;
    let mut watcher = cluster.stores[&isolated].watch(bytes(""), bytes(""), 2).unwrap();
    let mut newest = with_deadline("the first event", watcher.next()).await.unwrap().revision;
    cluster.network.cut(isolated);
    // More than the leader retains of the log.
    for n in 0..150 {
        cluster.put(&others, &format!("{n}"), &"x".repeat(300)).await;
    }
    cluster.network.heal();
    cluster.wait_until_consistent().await;
    cluster.put(&[isolated], "after", "1").await;
    // The watcher receives all events in order, or an error, after which a client relists.
    let watch_error = loop {
        match with_deadline("an event", watcher.next()).await {
            Ok(batch) => {
                assert_eq!(batch.revision, newest + 1, "in order, and nothing left out");
                newest = batch.revision;
                if batch.events[0].kv.key == "after" {
                    break None;
                }
            }
            Err(error) => break Some(error),
        }
    };
    if let Some(error) = watch_error {
        let from = cluster.stores[&isolated].snapshot().revision() + 1;
        let mut new_watcher = cluster.stores[&isolated].watch(bytes(""), bytes(""), from).unwrap();
        cluster.put(&[isolated], "again", "1").await;
        let next = with_deadline("the next event", new_watcher.next()).await.unwrap();
        assert!(next.revision > newest, "{error}");
    }
    cluster.stop().await;
}

/// 18055: a member installs snapshots in quick succession, and restarts after each.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_snapshots_in_a_short_time() {
    let mut cluster = TestCluster::start().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    let isolated = (1..=3).find(|&id| id != leader).unwrap();
    let others: Vec<u64> = (1..=3).filter(|&id| id != isolated).collect();
    for round in 0..3 {
        cluster.network.cut(isolated);
        for n in 0..120 {
            cluster.put(&others, &format!("{n}"), &format!("{round} {}", "x".repeat(300))).await;
        }
        cluster.network.heal();
        cluster.wait_until_consistent().await;
        cluster.restart(isolated).await;
    }
    cluster.wait_until_consistent().await;
    let store = &cluster.stores[&isolated];
    let values: BTreeMap<_, _> =
        store.snapshot().range(b""..b"").map(|kv| (kv.key.clone(), kv.value.clone())).collect();
    assert_eq!(values.len(), 120);
    assert!(values.values().all(|value| value.starts_with(b"2 ")));
    cluster.stop().await;
}

/// 15220: a watcher's progress is never ahead of its events.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_is_not_ahead_of_events() {
    let store = Store::open_with(parts(&MemoryDisk::default())).await.unwrap();
    let writer = store.clone();
    let writing = tokio::spawn(async move {
        for n in 0..500 {
            writer.txn(put("k", &n.to_string())).await.unwrap();
        }
    });
    let mut watcher = store.watch(bytes(""), bytes(""), 0).unwrap();
    let mut received = store.snapshot().revision().min(1);
    while received < 501 {
        let progress = watcher.progress();
        match watcher.try_next().unwrap() {
            Some(batch) => {
                assert!(batch.revision > progress, "{} came after a progress of {progress}", batch.revision);
                received = batch.revision;
            }
            None => tokio::task::yield_now().await,
        }
    }
    with_deadline("the writer", writing).await.unwrap();
}
