//! Watches: ordered, unique, complete, resumable.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{DEADLINE, bytes, put, put_into, with_deadline};
use crate::{
    Config, Error, EventKind, Op, Revision, Store, Txn, WatchError, Watcher,
    disk::memory::MemoryDisk,
    mvcc::Limits,
    raft::MemberParts,
    types::{in_range, prefix_end},
};

async fn store() -> Store {
    Store::in_memory(Config::new("")).await.unwrap()
}

fn key_range(prefix: &str) -> (bytes::Bytes, bytes::Bytes) {
    (bytes(prefix), prefix_end(prefix.as_bytes()))
}

async fn revisions(watcher: &mut Watcher, last: Revision) -> Vec<Revision> {
    let mut seen = Vec::new();
    while seen.last() != Some(&last) {
        seen.push(with_deadline("an event", watcher.next()).await.unwrap().revision);
    }
    seen
}

#[tokio::test]
async fn watchers_see_only_their_range() {
    let store = store().await;
    let ranges = [
        ("a/", key_range("a/")),
        ("a/b/", key_range("a/b/")),
        ("all", key_range("")),
        ("one key", (bytes("a/b/1"), bytes("a/b/1\0"))),
        ("non-prefix range", (bytes("a/b/2"), bytes("c"))),
    ];
    let mut watchers: Vec<_> =
        ranges.iter().map(|(_, (start, end))| store.watch(start.clone(), end.clone(), 0).unwrap()).collect();
    let keys = ["a/b/1", "a/b/2", "a/c", "b", "c", "a", "a/", "zz", "a/b/1"];
    for key in keys {
        put_into(&store, key, "v").await.unwrap();
    }
    put_into(&store, "a/b/1", "end").await.unwrap();
    for ((case, (start, end)), watcher) in ranges.iter().zip(&mut watchers) {
        let expected: Vec<_> = keys
            .iter()
            .chain(&["a/b/1"])
            .zip(2..)
            .filter(|(key, _)| in_range(key.as_bytes(), start, end))
            .map(|(_, revision)| revision)
            .collect();
        assert_eq!(revisions(watcher, *expected.last().unwrap()).await, expected, "{case}");
        assert_eq!(watcher.try_next(), Ok(None), "{case}");
        assert_eq!(watcher.progress(), 11, "{case}");
    }
}

#[tokio::test]
async fn delivers_transaction_as_one_batch_filtered_by_range() {
    let store = store().await;
    let (start, end) = key_range("a/");
    let mut watcher = store.watch(start, end, 0).unwrap();
    let ops = ["a/1", "b/1", "a/2"].map(|key| Op::Put { key: bytes(key), value: bytes("v"), lease: None });
    store.txn(Txn { then: ops.into(), ..Txn::default() }).await.unwrap();
    let batch = with_deadline("the batch", watcher.next()).await.unwrap();
    let keys: Vec<_> = batch.events.iter().map(|event| event.kv.key.clone()).collect();
    assert_eq!((batch.revision, keys), (2, vec![bytes("a/1"), bytes("a/2")]));
}

#[tokio::test]
async fn watches_from_past_and_future_revisions() {
    let store = store().await;
    for n in 0..10 {
        put_into(&store, "k", &n.to_string()).await.unwrap();
    }
    let (start, end) = key_range("");
    let mut past = store.watch(start.clone(), end.clone(), 5).unwrap();
    let mut future = store.watch(start.clone(), end.clone(), 14).unwrap();
    assert_eq!(future.try_next(), Ok(None));
    assert_eq!(future.progress(), 11, "progress does not exceed the current revision");
    for n in 0..5 {
        put_into(&store, "k", &n.to_string()).await.unwrap();
    }
    assert_eq!(revisions(&mut past, 16).await, (5..17).collect::<Vec<_>>());
    assert_eq!(revisions(&mut future, 16).await, [14, 15, 16]);
}

#[tokio::test]
async fn compacted_revisions_cannot_be_watched() {
    let store = store().await;
    for n in 0..10 {
        put_into(&store, "k", &n.to_string()).await.unwrap();
    }
    let (start, end) = key_range("");
    let mut behind = store.watch(start.clone(), end.clone(), 3).unwrap();
    store.compact(6).await.unwrap();
    let refused = store.watch(start.clone(), end.clone(), 5).map(|_| ());
    assert!(matches!(refused, Err(Error::Compacted { requested: 5, oldest: 6 })), "{refused:?}");
    assert_eq!(
        with_deadline("the watch ending", behind.next()).await,
        Err(WatchError::Compacted { delivered: 2, compacted_through: 5 })
    );
    let mut first = store.watch(start, end, 6).unwrap();
    assert_eq!(revisions(&mut first, 11).await, [6, 7, 8, 9, 10, 11]);
    assert!(matches!(store.snapshot_at(5), Err(Error::Compacted { requested: 5, oldest: 6 })));
    assert!(matches!(store.snapshot_at(12), Err(Error::Future { requested: 12, current: 11 })));
    assert_eq!(&store.snapshot_at(6).unwrap().get(b"k").unwrap().value[..], b"4");
}

#[tokio::test]
async fn slow_watcher_gets_error_and_can_resume() {
    let limits = Limits { revisions: 100, age_ms: u64::MAX / 8, bytes: 1 << 20 };
    let store = Store::open_with(MemberParts::on_disk(1, limits, Arc::new(MemoryDisk::default()))).await.unwrap();
    let (start, end) = key_range("");
    let mut slow = store.watch(start.clone(), end.clone(), 0).unwrap();
    let mut fast = store.watch(start.clone(), end.clone(), 0).unwrap();
    put_into(&store, "k", "first").await.unwrap();
    assert_eq!(with_deadline("the first event", slow.next()).await.unwrap().revision, 2);
    // More revisions than the watch ring buffer and the MVCC history retain.
    for n in 0..2000 {
        put_into(&store, "k", &n.to_string()).await.unwrap();
        assert!(fast.try_next().unwrap().is_some(), "a watcher that keeps up loses nothing");
    }
    assert_eq!(slow.next().await, Err(WatchError::Slow { delivered: 2 }));
    let oldest = store.status().oldest_revision;
    let mut resumed = store.watch(start, end, oldest + 1).unwrap();
    assert_eq!(revisions(&mut resumed, 2002).await.len() as u64, 2002 - oldest);
    // A watcher whose range has no events never falls behind.
    let mut idle = store.watch(bytes("x"), bytes("y"), 0).unwrap();
    for n in 0..300 {
        put_into(&store, "k", &n.to_string()).await.unwrap();
    }
    put_into(&store, "x", "at last").await.unwrap();
    assert_eq!(with_deadline("its event", idle.next()).await.unwrap().revision, 2303);
}

#[tokio::test]
async fn history_expires_without_writes() {
    let limits = Limits { revisions: 100, age_ms: 100, bytes: 1 << 20 };
    let store = Store::open_with(MemberParts::on_disk(1, limits, Arc::new(MemoryDisk::default()))).await.unwrap();
    for value in ["first", "second"] {
        put_into(&store, "k", value).await.unwrap();
    }
    let expired = async {
        while store.snapshot_at(2).is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    with_deadline("the first revision expiring", expired).await;
    assert_eq!(&store.snapshot_at(3).unwrap().get(b"k").unwrap().value[..], b"second");
}

#[tokio::test]
async fn watch_ends_when_store_closes() {
    let store = store().await;
    put_into(&store, "k", "v").await.unwrap();
    store.shutdown().await.unwrap();
    let (start, end) = key_range("k");
    let mut watcher = store.watch(start, end, 2).unwrap();
    assert_eq!(with_deadline("the committed event", watcher.next()).await.unwrap().revision, 2);
    assert_eq!(with_deadline("the watch ending", watcher.next()).await, Err(WatchError::Closed));
}

/// With many writers and resuming watchers, each watcher sees every event in its range once and in order, and ends with
/// the store's state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordered_unique_complete_and_resumable() {
    const WRITERS: u64 = 4;
    const WRITES: u64 = 300;
    const WATCHERS: usize = 20;
    let store = store().await;
    let watching: Vec<_> = (0..WATCHERS)
        .map(|n| {
            let store = store.clone();
            let (start, end) = key_range(["", "1/", "2/"][n % 3]);
            tokio::spawn(async move {
                let (mut state, mut cursor, mut count) = (BTreeMap::new(), 1, 0u64);
                'resume: loop {
                    let mut watcher = store.watch(start.clone(), end.clone(), cursor + 1).unwrap();
                    for _ in 0..(50 + n) {
                        let Ok(next) = tokio::time::timeout(DEADLINE, watcher.next()).await else { break 'resume };
                        let batch = match next {
                            Ok(batch) => batch,
                            Err(WatchError::Closed) => break 'resume,
                            Err(error) => panic!("{error}"),
                        };
                        assert!(batch.revision > cursor, "watcher {n}: {} after {cursor}", batch.revision);
                        cursor = batch.revision;
                        count += batch.events.len() as u64;
                        for event in &batch.events {
                            match event.kind {
                                EventKind::Put => drop(state.insert(event.kv.key.clone(), event.kv.clone())),
                                EventKind::Delete => drop(state.remove(&event.kv.key)),
                            }
                        }
                    }
                }
                (start, end, state, count)
            })
        })
        .collect();
    let writing: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let store = store.clone();
            tokio::spawn(async move {
                for n in 0..WRITES {
                    let key = format!("{writer}/{}", n % 7);
                    let txn = match n % 5 {
                        4 => Txn { then: vec![Op::Delete { start: bytes(&key), end: None }], ..Txn::default() },
                        _ => put(&key, &n.to_string()),
                    };
                    store.txn(txn).await.unwrap();
                }
            })
        })
        .collect();
    for writer in writing {
        with_deadline("the writers", writer).await.unwrap();
    }
    store.shutdown().await.unwrap();
    let last = store.snapshot();
    for watcher in watching {
        let (start, end, state, count) = with_deadline("the watchers", watcher).await.unwrap();
        let expected: BTreeMap<_, _> = last.range(&start..&end).map(|kv| (kv.key.clone(), kv.clone())).collect();
        assert_eq!(state, expected);
        if start.is_empty() {
            assert_eq!(count, last.revision() - 1, "every revision once");
        }
    }
}

#[tokio::test]
async fn expired_lease_deletes_its_keys() {
    let store = store().await;
    let lease = store.lease_grant(Duration::from_millis(50)).await.unwrap();
    let long_lease = store.lease_grant(Duration::from_secs(3600)).await.unwrap();
    for (key, lease) in [("gone", lease), ("stays", long_lease)] {
        let op = Op::Put { key: bytes(key), value: bytes("v"), lease: Some(lease) };
        store.txn(Txn { then: vec![op], ..Txn::default() }).await.unwrap();
    }
    let (start, end) = key_range("");
    let mut watcher = store.watch(start, end, 4).unwrap();
    let batch = with_deadline("the lease expiring", watcher.next()).await.unwrap();
    assert_eq!((batch.events[0].kind, batch.events[0].kv.key.clone()), (EventKind::Delete, bytes("gone")));
    assert!(matches!(store.lease_keep_alive(lease).await, Err(Error::LeaseNotFound { .. })));
    store.lease_keep_alive(long_lease).await.unwrap();
    store.lease_revoke(long_lease).await.unwrap();
    assert!(store.snapshot().is_empty());
}

#[tokio::test]
async fn rejects_duplicate_keys_and_oversized_transactions() {
    let store = store().await;
    let put = |key: &str| Op::Put { key: bytes(key), value: bytes("v"), lease: None };
    let delete = |start: &str, end: Option<&str>| Op::Delete { start: bytes(start), end: end.map(bytes) };
    for (then, is_valid) in [
        (vec![put("a"), put("b"), delete("c", None)], true),
        (vec![put("a"), put("a")], false),
        (vec![put("a"), delete("a", None)], false),
        (vec![delete("a", Some("c")), put("b")], false),
        (vec![delete("a", Some("c")), put("c")], true),
    ] {
        let result = store.txn(Txn { then: then.clone(), ..Txn::default() }).await;
        assert_eq!(result.is_ok(), is_valid, "{then:?}: {result:?}");
    }
    let large = store.txn(super::put("large", &"x".repeat(9 << 20))).await;
    assert!(matches!(large, Err(Error::TooLarge { .. })), "{large:?}");
}
