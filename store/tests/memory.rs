//! Counts the bytes that a store allocates, to show that its keys and values are in memory once.
//!
//! The count is of the whole process, so the phases are one test.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    fs,
    io::{self, Write},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use store::{
    ClosedStore, Config, Export, Lineage, MemberChange, Op, OutgoingSnapshot, PeerTransport, Quota, SnapshotSummary,
    Store, Txn,
};

const MIB: usize = 1 << 20;
const VALUE_BYTES: usize = 256 << 10;
const STATE_BYTES: usize = 48 * MIB;
/// A log segment, a batch and a short history.
const FIXED_BYTES: usize = 14 * MIB;

static LIVE: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);
/// What remains of an empty store. sled's histograms take 20 MiB that are never touched.
static BASELINE: AtomicUsize = AtomicUsize::new(0);

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

// SAFETY: all calls go unchanged to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        PEAK.fetch_max(LIVE.fetch_add(layout.size(), Relaxed) + layout.size(), Relaxed);
        // SAFETY: see the impl.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        LIVE.fetch_sub(layout.size(), Relaxed);
        // SAFETY: see the impl.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Checks the peak since the last call.
#[track_caller]
fn assert_peak(phase: &str, max_bytes: usize) {
    let peak = PEAK.swap(LIVE.load(Relaxed), Relaxed).saturating_sub(BASELINE.load(Relaxed));
    println!("{phase}: {} MiB", peak / MIB);
    assert!(peak <= max_bytes, "{phase} took {} MiB, more than {}", peak / MIB, max_bytes / MIB);
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(60), wait).await.is_ok(), "timed out: {description}");
}

/// The threads of a closed store free it, and an idle store's history expires.
async fn wait_until_freed() {
    wait_until("the state to be freed", || LIVE.load(Relaxed) < BASELINE.load(Relaxed) + FIXED_BYTES).await;
    PEAK.store(LIVE.load(Relaxed), Relaxed);
}

fn config(dir: &Path) -> Config {
    let history_age = Duration::from_secs(1);
    Config { history_revisions: 4, history_age, quota: Quota::new(Some(1 << 30)), ..Config::new(dir) }
}

async fn write_all(store: &Store, byte: u8) {
    for key in 0..STATE_BYTES / VALUE_BYTES {
        let put = Op::Put { key: format!("{key:04}").into(), value: vec![byte; VALUE_BYTES].into(), lease: None };
        store.txn(Txn { then: vec![put], ..Txn::default() }).await.unwrap();
    }
}

fn has_all(store: &Store, byte: u8) -> bool {
    store.snapshot().range(b"0"..b"1").filter(|kv| kv.value[0] == byte).count() == STATE_BYTES / VALUE_BYTES
}

/// Delivers the messages of members 1 and 2, while the recipient is connected. Keeps the last snapshot.
#[derive(Default)]
struct Network {
    members: Mutex<[Option<Store>; 2]>,
    snapshot: Mutex<Option<OutgoingSnapshot>>,
}

impl PeerTransport for Network {
    fn send(&self, to: u64, message: Bytes) {
        let recipient = self.members.lock()[to as usize - 1].clone();
        if let Some(store) = recipient {
            store.receive(3 - to, &message).unwrap();
        }
    }

    fn send_snapshot(&self, _to: u64, snapshot: OutgoingSnapshot) {
        if self.members.lock()[1].is_some() {
            *self.snapshot.lock() = Some(snapshot);
        }
    }
}

impl Network {
    async fn catch_up(&self, follower: &Store, file: &Path, byte: u8) {
        self.members.lock()[1] = Some(follower.clone());
        wait_until("a snapshot", || self.snapshot.lock().is_some()).await;
        let mut snapshot = self.snapshot.lock().take().unwrap();
        let mut output = fs::File::create(file).unwrap();
        snapshot.write(|chunk| output.write_all(&chunk)).unwrap();
        follower.receive_snapshot(1, fs::File::open(file).unwrap()).unwrap();
        wait_until("the follower to install it", || has_all(follower, byte)).await;
        snapshot.delivered();
        self.members.lock()[1] = None;
    }
}

#[tokio::test]
async fn state_is_in_memory_once() {
    let root = tempfile::tempdir().unwrap();
    let (dir, file) = (root.path().join("store"), root.path().join("file"));
    let once = STATE_BYTES + STATE_BYTES / 4 + FIXED_BYTES;

    Store::open(config(&dir)).await.unwrap().shutdown().await.unwrap();
    BASELINE.store(LIVE.load(Relaxed), Relaxed);

    let store = Store::open(config(&dir)).await.unwrap();
    for byte in 0..3 {
        write_all(&store, byte).await;
    }
    store.export().write_to(fs::File::create(&file).unwrap()).unwrap();
    store.shutdown().await.unwrap();
    drop(store);
    assert_peak("writing and exporting", once);
    assert!(!dir.join("checkpoint").exists(), "a large state has no checkpoint");

    wait_until_freed().await;
    SnapshotSummary::read(fs::File::open(&file).unwrap()).unwrap();
    assert!(Export::read(io::repeat(0)).is_err());
    assert_peak("verifying", FIXED_BYTES);

    let store = Store::open(config(&dir)).await.unwrap();
    assert!(has_all(&store, 2));
    store.shutdown().await.unwrap();
    drop(store);
    assert_peak("starting", once);

    wait_until_freed().await;
    let replaced = ClosedStore::lock(&config(&dir)).unwrap().unload();
    let export = Export::read(fs::File::open(&file).unwrap()).unwrap();
    replaced.stage(export, Lineage::Successor).unwrap().commit().unwrap();
    ClosedStore::lock(&config(&dir)).unwrap().recover().unwrap();
    assert_peak("restoring and recovering", once);

    let network = Arc::new(Network::default());
    let leader = Store::open_in_cluster(config(&dir), network.clone()).await.unwrap();
    network.members.lock()[0] = Some(leader.clone());
    leader.change_members(MemberChange::AddLearner(2)).await.unwrap();
    let follower_dir = root.path().join("follower");
    store::prepare_join(&follower_dir, 2).unwrap();
    let follower = Store::open_in_cluster(config(&follower_dir), network.clone()).await.unwrap();
    network.catch_up(&follower, &file, 2).await;
    assert_peak("a new member's catch-up", STATE_BYTES + once);

    write_all(&leader, 3).await;
    network.catch_up(&follower, &file, 3).await;
    assert_peak("the catch-up of a member whose values have all changed", STATE_BYTES + once);

    follower.shutdown().await.unwrap();
    drop(follower);
    leader.change_members(MemberChange::Remove(2)).await.unwrap();
    let delete = Op::Delete { start: "0".into(), end: Some("1".into()) };
    leader.txn(Txn { then: vec![delete], ..Txn::default() }).await.unwrap();
    wait_until_freed().await;
    leader.shutdown().await.unwrap();
}
