//! Power cuts at many points, on a disk that loses and tears unsynced writes.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{bytes, put_into, with_deadline};
use crate::{
    Error, Store,
    disk::memory::MemoryDisk,
    mvcc::Limits,
    raft::{LogSizes, MemberParts},
};

/// Small enough that a short run covers trims, snapshots, log compaction and segment rotation.
fn parts(disk: &MemoryDisk) -> MemberParts {
    let limits = Limits { revisions: 10, age_ms: u64::MAX / 8, bytes: 1 << 20 };
    let sizes = LogSizes { segment_bytes: 4 << 10, compact_after_bytes: 4 << 10, tail_bytes: 0, spare_segments: 1 };
    MemberParts { sizes, ..MemberParts::on_disk(1, limits, Arc::new(disk.clone())) }
}

const CLIENTS: usize = 4;
const PUTS_PER_CLIENT: usize = 25;

/// Runs clients that put distinct keys until the disk fails, and returns the acknowledged keys. Half of them drive the
/// store inline.
async fn run(disk: &MemoryDisk) -> Vec<String> {
    let Ok(store) = Store::open_with(parts(disk)).await else { return Vec::new() };
    let (inline_store, work) = store.on_this_thread();
    let work = tokio::spawn(work);
    let acknowledged = Arc::new(Mutex::new(Vec::new()));
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| {
            let store = if client % 2 == 0 { store.clone() } else { inline_store.clone() };
            let acknowledged = acknowledged.clone();
            tokio::spawn(async move {
                for n in 0..PUTS_PER_CLIENT {
                    let key = format!("{client}/{n}");
                    match put_into(&store, &key, &"v".repeat(100)).await {
                        Ok(_) => acknowledged.lock().push(key),
                        Err(error) => {
                            assert!(matches!(error, Error::Fatal { .. }), "{error}");
                            return;
                        }
                    }
                }
            })
        })
        .collect();
    for client in clients {
        client.await.unwrap();
    }
    // An error here is the disk failure that the clients already saw.
    let _ = store.shutdown().await;
    work.abort();
    let acknowledged = acknowledged.lock();
    acknowledged.clone()
}

#[tokio::test]
async fn every_acknowledged_write_survives_a_power_cut() {
    let healthy = MemoryDisk::default();
    assert_eq!(with_deadline("the run without faults", run(&healthy)).await.len(), CLIENTS * PUTS_PER_CLIENT);
    let operations = healthy.operations();
    for fail_after in (0..operations).step_by(3) {
        let disk = MemoryDisk::default();
        disk.fail_after(fail_after);
        let acknowledged = with_deadline("the run", run(&disk)).await;
        for seed in 0..2 {
            let disk = disk.after_power_cut(seed * 7919 + fail_after);
            let store = Store::open_with(parts(&disk))
                .await
                .unwrap_or_else(|error| panic!("failed at op {fail_after}: {error}"));
            let snapshot = store.snapshot();
            for key in &acknowledged {
                let kv =
                    snapshot.get(key.as_bytes()).unwrap_or_else(|| panic!("failed at op {fail_after}: {key} is lost"));
                assert_eq!(kv.version, 1, "failed at op {fail_after}: {key} was written twice");
            }
            // Each revision created one key, so there are no extra or partial writes.
            assert_eq!(snapshot.revision(), 1 + snapshot.len() as u64, "failed at op {fail_after}");
            assert!(
                snapshot.len() <= acknowledged.len() + CLIENTS,
                "failed at op {fail_after}: more than was in flight"
            );
            put_into(&store, "after", "1").await.unwrap_or_else(|error| panic!("failed at op {fail_after}: {error}"));
            store.shutdown().await.unwrap();
        }
    }
}

#[tokio::test]
async fn disk_failure_stops_store_with_reason() {
    let disk = MemoryDisk::default();
    let store = Store::open_with(parts(&disk)).await.unwrap();
    assert_store_stops_on_disk_failure(&disk, store).await;
}

#[tokio::test]
async fn disk_failure_stops_store_when_driven_inline() {
    let disk = MemoryDisk::default();
    let (store, work) = Store::open_with(parts(&disk)).await.unwrap().on_this_thread();
    let work = tokio::spawn(work);
    assert_store_stops_on_disk_failure(&disk, store).await;
    work.abort();
}

async fn assert_store_stops_on_disk_failure(disk: &MemoryDisk, store: Store) {
    let mut watcher = store.watch(bytes(""), bytes(""), 0).unwrap();
    put_into(&store, "a", "1").await.unwrap();
    disk.fail_after(0);
    let failed = with_deadline("the write", put_into(&store, "b", "1")).await;
    assert!(matches!(&failed, Err(Error::Fatal { reason }) if reason.contains("simulated disk failure")), "{failed:?}");
    assert!(matches!(with_deadline("the store stopping", store.stopped()).await, Error::Fatal { .. }));
    assert!(matches!(put_into(&store, "c", "1").await, Err(Error::Fatal { .. })), "writes are not retried");
    assert!(matches!(store.read_barrier().await, Err(Error::Fatal { .. })));
    assert!(matches!(store.shutdown().await, Err(Error::Fatal { .. })));
    // Watchers receive the committed events, and then `Closed`.
    assert_eq!(watcher.next().await.unwrap().events[0].kv.key, "a");
    assert_eq!(with_deadline("the watcher's end", watcher.next()).await, Err(crate::WatchError::Closed));
    assert!(store.snapshot().get(b"b").is_none(), "an unacknowledged write is not visible");
}

/// No proposal is lost when several threads compete to drive the store.
#[test]
fn concurrent_inline_drivers_lose_no_proposal() {
    const THREADS: u64 = 3;
    const PUTS: u64 = 2000;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let store = runtime.block_on(Store::open_with(parts(&MemoryDisk::default()))).unwrap();
    let put_all = |store: Store, thread: u64| async move {
        for n in 0..PUTS {
            with_deadline("a put", put_into(&store, &format!("{thread}/{}", n % 7), "v")).await.unwrap();
        }
    };
    std::thread::scope(|scope| {
        for thread in 1..THREADS {
            let store = &store;
            scope.spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                let (store, work) = store.on_this_thread();
                let work = runtime.spawn(work);
                runtime.block_on(put_all(store, thread));
                work.abort();
            });
        }
        runtime.block_on(put_all(store.clone(), 0));
    });
    assert_eq!(store.snapshot().revision(), 1 + THREADS * PUTS);
    runtime.block_on(store.shutdown()).unwrap();
}
