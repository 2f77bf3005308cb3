//! Three voters on an in-memory network.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ::raft::eraftpb::{Message, MessageType};
use futures_util::future::select_all;
use parking_lot::Mutex;

use super::{bytes, contents, put_into, with_deadline};
use crate::{
    Error, Store,
    disk::memory::MemoryDisk,
    input::Input,
    mvcc::Limits,
    peer_message::{OutgoingSnapshot, Transport},
    queue::Queue,
    raft::{LogSizes, MemberParts},
    snapshot::SnapshotReceiver,
};

/// How long to wait for a leader change before retrying. After a failed transfer there is none.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<Links>>);

#[derive(Default)]
struct Links {
    inboxes: BTreeMap<u64, (Arc<Queue<Input>>, Arc<SnapshotReceiver>)>,
    /// The members that are partitioned from all others.
    cut: BTreeSet<u64>,
}

struct TestTransport {
    network: Network,
    from: u64,
}

impl Transport for TestTransport {
    fn send(&mut self, message: Message) {
        let links = self.network.0.lock();
        if links.cut.contains(&self.from) || links.cut.contains(&message.to) {
            return;
        }
        if let Some((inbox, receiver)) = links.inboxes.get(&message.to) {
            inbox.push(receiver.input_for(message).unwrap());
        }
    }

    fn send_snapshot(&mut self, snapshot: OutgoingSnapshot) {
        self.send(snapshot.into_message());
    }
}

impl Network {
    async fn start(&self, id: u64, disk: &MemoryDisk) -> Store {
        let limits = Limits { revisions: 50, age_ms: u64::MAX / 8, bytes: 1 << 20 };
        let store = Store::open_with(MemberParts {
            voters: vec![1, 2, 3],
            transport: Box::new(TestTransport { network: self.clone(), from: id }),
            sizes: LogSizes {
                segment_bytes: 64 << 10,
                compact_after_bytes: 32 << 10,
                tail_bytes: 6 << 10,
                spare_segments: 0,
            },
            ..MemberParts::on_disk(id, limits, Arc::new(disk.clone()))
        })
        .await
        .unwrap();
        self.0.lock().inboxes.insert(id, (store.inbox(), store.receiver()));
        store
    }

    pub fn cut(&self, id: u64) {
        self.0.lock().cut.insert(id);
    }

    pub fn heal(&self) {
        self.0.lock().cut.clear();
    }
}

pub struct TestCluster {
    pub network: Network,
    disks: BTreeMap<u64, MemoryDisk>,
    pub stores: BTreeMap<u64, Store>,
}

impl TestCluster {
    pub async fn start() -> TestCluster {
        let network = Network::default();
        let disks: BTreeMap<u64, MemoryDisk> = (1..=3).map(|id| (id, MemoryDisk::default())).collect();
        let mut stores = BTreeMap::new();
        for (&id, disk) in &disks {
            stores.insert(id, network.start(id, disk).await);
        }
        TestCluster { network, disks, stores }
    }

    pub async fn stop(&self) {
        for store in self.stores.values() {
            store.shutdown().await.unwrap();
        }
    }

    pub async fn restart(&mut self, id: u64) {
        self.stores[&id].shutdown().await.unwrap();
        // Also cut the power, which must lose nothing.
        self.start_from(id, self.disks[&id].after_power_cut(id)).await;
    }

    async fn start_from(&mut self, id: u64, disk: MemoryDisk) {
        self.stores.insert(id, self.network.start(id, &disk).await);
        self.disks.insert(id, disk);
    }

    /// Puts through any of `ids`, and retries until it succeeds, even if an outcome is unknown.
    pub async fn put(&self, ids: &[u64], key: &str, value: &str) {
        let attempts = async {
            loop {
                let changed = self.next_change(ids);
                for id in ids {
                    match put_into(&self.stores[id], key, value).await {
                        Ok(_) => return,
                        Err(Error::Unavailable | Error::LeaderChanged { .. } | Error::Timeout { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
                // After a failed leadership transfer, no change is published.
                let _ = tokio::time::timeout(RETRY_INTERVAL, changed).await;
            }
        };
        with_deadline(&format!("a put through {ids:?}"), attempts).await;
    }

    pub async fn leader(&self, ids: &[u64]) -> u64 {
        let found = async {
            loop {
                let changed = self.next_change(ids);
                let mut leaders = ids.iter().map(|id| self.stores[id].status().leader_id);
                let first = leaders.next().unwrap();
                if first != 0 && ids.contains(&first) && leaders.all(|leader| leader == first) {
                    return first;
                }
                changed.await;
            }
        };
        with_deadline("a leader", found).await
    }

    /// Resolves at the next membership change that any of `ids` sees.
    fn next_change(&self, ids: &[u64]) -> impl Future<Output = ()> + use<> {
        let memberships: Vec<_> = ids.iter().map(|id| self.stores[id].membership()).collect();
        let changes =
            memberships.into_iter().map(|mut membership| Box::pin(async move { membership.changed().await.is_ok() }));
        let changed = select_all(changes);
        async { drop(changed.await) }
    }

    pub async fn wait_until_consistent(&self) {
        let newest = self.stores.values().map(|store| store.snapshot().revision()).max().unwrap();
        for store in self.stores.values() {
            let caught_up = async {
                loop {
                    let mut watcher = store.watch(bytes(""), bytes(""), 0).unwrap();
                    // Installing a snapshot ends the watcher.
                    while store.snapshot().revision() < newest && watcher.next().await.is_ok() {}
                    if store.snapshot().revision() >= newest {
                        return;
                    }
                }
            };
            with_deadline("a member catching up", caught_up).await;
        }
        let states: Vec<_> = self.stores.values().map(|store| (store.snapshot().revision(), contents(store))).collect();
        assert!(states.windows(2).all(|pair| pair[0] == pair[1]), "members differ: {states:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_replicates_and_survives_leader_partition() {
    let mut cluster = TestCluster::start().await;
    let leader = cluster.leader(&[1, 2, 3]).await;
    for id in 1..=3 {
        // A follower forwards the write, and reads it after a barrier.
        cluster.put(&[id], &format!("through-{id}"), "1").await;
        let store = &cluster.stores[&id];
        with_deadline("a barrier", store.read_barrier()).await.unwrap();
        assert!(store.snapshot().get(format!("through-{id}").as_bytes()).is_some());
    }
    cluster.wait_until_consistent().await;

    // Partition the leader. It can no longer commit, and the others continue.
    cluster.network.cut(leader);
    let others: Vec<u64> = (1..=3).filter(|&id| id != leader).collect();
    let isolated = cluster.stores[&leader].clone();
    let stuck = tokio::spawn(async move { (put_into(&isolated, "lost", "1").await, isolated.read_barrier().await) });
    let next = cluster.leader(&others).await;
    assert_ne!(next, leader);
    for n in 0..200 {
        cluster.put(&others, &format!("without-{n}"), &"x".repeat(200)).await;
    }
    let (write, read) = with_deadline("the old leader's response", stuck).await.unwrap();
    assert!(
        matches!(write, Err(Error::LeaderChanged { .. } | Error::Timeout { .. } | Error::Unavailable)),
        "{write:?}"
    );
    assert!(read.is_err(), "a linearizable read fails without a quorum");

    // It rejoins far behind, gets a snapshot, drops its uncommitted entry, and can restart.
    // Keep a watch on all keys open meanwhile: `prefix_end` of 0xff is empty, so the range is unbounded.
    let watched = cluster.stores[&leader].watch(crate::prefix_end(b"\xff"), crate::prefix_end(b"\xff"), 2);
    cluster.network.heal();
    cluster.wait_until_consistent().await;
    assert!(cluster.stores[&leader].snapshot().get(b"lost").is_none());
    drop(watched);
    for round in 0..3 {
        cluster.restart(leader).await;
        cluster.put(&[leader], &format!("round-{round}"), "1").await;
        cluster.wait_until_consistent().await;
    }
    assert!(cluster.stores[&leader].snapshot().get(b"round-2").is_some());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_keeps_all_data() {
    let mut cluster = TestCluster::start().await;
    for n in 0..100 {
        cluster.put(&[1, 2, 3], &format!("{n}"), "v").await;
    }
    for id in 1..=3 {
        cluster.restart(id).await;
    }
    cluster.put(&[1, 2, 3], "after", "v").await;
    cluster.wait_until_consistent().await;
    assert_eq!(cluster.stores[&2].snapshot().len(), 101);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_beyond_the_log_fences_the_member() {
    let store = Network::default().start(1, &MemoryDisk::default()).await;
    let heartbeat = Message { msg_type: MessageType::MsgHeartbeat, from: 2, to: 1, term: 2, ..Message::default() };
    let mut membership = store.membership();
    store.inbox().push(Input::Message(Box::new(Message { commit: 1, ..heartbeat.clone() })));
    with_deadline("a leader", membership.wait_for(|membership| membership.leader_id == 2)).await.unwrap();
    assert!(!*store.fenced().borrow());

    store.inbox().push(Input::Message(Box::new(Message { commit: 2, ..heartbeat })));
    with_deadline("the fence", store.fenced().wait_for(|fenced| *fenced)).await.unwrap();
    with_deadline("no leader", membership.wait_for(|membership| membership.leader_id == 0)).await.unwrap();
    assert!(matches!(put_into(&store, "a", "1").await, Err(Error::Unavailable)));
    store.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_keeps_writes_that_a_reverted_majority_lost() {
    let mut cluster = TestCluster::start().await;
    cluster.put(&[1], "acknowledged", "1").await;
    let term = cluster.stores[&1].status().term;
    cluster.network.cut(1);
    for id in [2, 3] {
        cluster.stores[&id].shutdown().await.unwrap();
    }
    for id in [2, 3] {
        cluster.start_from(id, MemoryDisk::default()).await;
    }
    // Moves the majority to a later term, as if it had been reverted to the middle of this one.
    for to in [2, 3] {
        let heartbeat = Message { msg_type: MessageType::MsgHeartbeat, from: 1, to, term, ..Message::default() };
        cluster.stores[&to].inbox().push(Input::Message(Box::new(heartbeat)));
    }
    cluster.put(&[2, 3], "other", "1").await;
    cluster.network.heal();
    let error = with_deadline("the member to stop", cluster.stores[&1].stopped()).await;
    assert!(error.to_string().contains("minik8s server recover"), "{error}");
    assert!(cluster.stores[&1].snapshot().get(b"acknowledged").is_some());
}
