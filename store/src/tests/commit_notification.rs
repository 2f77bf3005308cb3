//! Tests when followers learn the commit index and how reads are batched, with three members under a virtual clock.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ::raft::eraftpb::{Message, MessageType};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::put;
use crate::{
    command::{self, Command, Proposal},
    disk::memory::MemoryDisk,
    input::{Input, ProposalRequest, Waiter},
    mvcc::Limits,
    peer_message::{OutgoingSnapshot, Transport},
    raft::{
        MemberParts,
        driver::{Now, StepOutcome},
        startup::{self, Member},
    },
};

/// Both are far shorter than the 100 ms tick, so nothing in these tests depends on one.
const SHORT_STEP: Duration = Duration::from_micros(100);
const LONG_STEP: Duration = Duration::from_millis(2);

#[derive(Clone, Default)]
struct Outbox(Arc<Mutex<Vec<Message>>>);

impl Transport for Outbox {
    fn send(&mut self, message: Message) {
        self.0.lock().push(message);
    }

    fn send_snapshot(&mut self, snapshot: OutgoingSnapshot) {
        self.send(snapshot.into_message());
    }
}

struct TestCluster {
    members: BTreeMap<u64, Member>,
    outbox: Outbox,
    now: Duration,
    /// When each member's next step is due.
    due: BTreeMap<u64, Duration>,
    sent: Vec<MessageType>,
}

impl TestCluster {
    /// Starts a cluster and waits until all members know the leader.
    fn new() -> TestCluster {
        let outbox = Outbox::default();
        let members: BTreeMap<u64, Member> = (1..=3)
            .map(|id| {
                let limits = Limits { revisions: 50, age_ms: u64::MAX / 8, bytes: 1 << 20 };
                let parts = MemberParts {
                    voters: vec![1, 2, 3],
                    transport: Box::new(outbox.clone()),
                    ..MemberParts::on_disk(id, limits, Arc::new(MemoryDisk::default()))
                };
                let mut member = startup::assemble(parts, id).expect("a member");
                member.driver.start().expect("the driver starts");
                (id, member)
            })
            .collect();
        let mut cluster = TestCluster { members, outbox, now: Duration::ZERO, due: BTreeMap::new(), sent: Vec::new() };
        while cluster.leader() == 0 || cluster.members.values().any(|member| member.revision() == 0) {
            cluster.advance(Duration::from_millis(100));
            assert!(cluster.now < Duration::from_secs(60), "no leader was elected");
        }
        cluster.advance(LONG_STEP);
        cluster.sent.clear();
        cluster
    }

    fn leader(&self) -> u64 {
        let leaders: Vec<u64> = self.members.values().map(|member| member.started.shared.gauges.leader()).collect();
        if leaders.iter().all(|leader| *leader == leaders[0]) { leaders[0] } else { 0 }
    }

    fn followers(&self) -> Vec<u64> {
        let leader = self.leader();
        self.members.keys().copied().filter(|&id| id != leader).collect()
    }

    fn revisions(&self, ids: &[u64]) -> Vec<u64> {
        ids.iter().map(|id| self.members[id].revision()).collect()
    }

    fn enqueue(&self, id: u64, input: Input) {
        self.members[&id].started.inbox.push(input);
    }

    fn propose(&self, id: u64, key: &str) -> oneshot::Receiver<Result<crate::mvcc::CommandOutput, crate::Error>> {
        let (reply_to, receiver) = oneshot::channel();
        let data = command::encode(&Proposal { proposed_at: 1, command: Command::Txn(put(key, "v")) });
        let waiter = Waiter { operation: "test", reply_to, permit: None };
        self.enqueue(id, Input::Propose(ProposalRequest { data, waiter }));
        receiver
    }

    fn read(&self, id: u64, readers: usize) -> Vec<oneshot::Receiver<Result<(), crate::Error>>> {
        let reader = || {
            let (reader, confirmed) = oneshot::channel();
            self.enqueue(id, Input::Read(reader));
            confirmed
        };
        (0..readers).map(|_| reader()).collect()
    }

    /// Runs until all members are idle at the current time. Disk and network have no latency.
    fn settle(&mut self) {
        let mut first = true;
        loop {
            for (id, member) in &mut self.members {
                let inputs = member.started.inbox.take(Duration::ZERO);
                if inputs.is_empty() && !first && self.due.get(id).is_some_and(|due| *due > self.now) {
                    continue;
                }
                let now = Now { since_start: self.now, unix_ms: 1 };
                let StepOutcome::Wait(wait) = member.driver.step(now, inputs).expect("a step") else {
                    panic!("the driver stopped")
                };
                self.due.insert(*id, self.now + wait);
                let jobs = member.writer.jobs.take(Duration::ZERO);
                assert!(member.writer.process(jobs).is_continue());
            }
            first = false;
            let messages = std::mem::take(&mut *self.outbox.0.lock());
            for message in messages {
                self.sent.push(message.get_msg_type());
                self.enqueue(message.to, Input::Message(Box::new(message)));
            }
            let is_idle = self.members.values().all(|member| member.started.inbox.is_empty());
            if is_idle && self.due.values().all(|due| *due > self.now) {
                return;
            }
        }
    }

    /// Advances the time by `span`, running steps as they become due.
    fn advance(&mut self, span: Duration) {
        let end = self.now + span;
        self.settle();
        while let Some(next) = self.due.values().min().copied().filter(|next| *next <= end) {
            self.now = next;
            self.settle();
        }
        self.now = end;
    }

    fn count(&self, kind: MessageType) -> usize {
        self.sent.iter().filter(|sent| **sent == kind).count()
    }
}

impl Member {
    fn revision(&self) -> u64 {
        self.started.shared.state().revision()
    }
}

#[test]
fn commit_index_is_piggybacked_or_sent_soon() {
    let mut cluster = TestCluster::new();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let before = cluster.revisions(&followers);
    for n in 0..5 {
        let mut receiver = cluster.propose(leader, &n.to_string());
        cluster.advance(SHORT_STEP);
        assert!(matches!(receiver.try_recv(), Ok(Ok(_))), "it is committed at once");
        assert_eq!(cluster.revisions(&followers), before.iter().map(|revision| revision + n).collect::<Vec<_>>());
    }
    // Five proposals, each sent to two followers.
    assert_eq!((cluster.count(MessageType::MsgAppend), cluster.count(MessageType::MsgAppendResponse)), (10, 10));
    // No append follows, so the commit index is sent separately.
    cluster.advance(LONG_STEP);
    assert_eq!(cluster.revisions(&followers), before.iter().map(|revision| revision + 5).collect::<Vec<_>>());
    assert_eq!((cluster.count(MessageType::MsgAppend), cluster.count(MessageType::MsgAppendResponse)), (12, 12));
    cluster.advance(LONG_STEP);
    assert_eq!(cluster.count(MessageType::MsgAppend), 12, "the commit index is sent only once");
}

#[test]
fn waiting_follower_is_notified_immediately() {
    let mut cluster = TestCluster::new();
    let follower = cluster.followers()[0];
    let mut receiver = cluster.propose(follower, "a");
    cluster.advance(SHORT_STEP);
    assert!(matches!(receiver.try_recv(), Ok(Ok(_))));
}

#[test]
fn reads_are_batched_only_under_load() {
    let confirmed = |readers: &mut Vec<oneshot::Receiver<Result<(), crate::Error>>>| {
        readers.iter_mut().filter_map(|reader| reader.try_recv().ok()).filter(Result::is_ok).count()
    };
    let mut cluster = TestCluster::new();
    let leader = cluster.leader();
    for _ in 0..3 {
        let mut few = cluster.read(leader, 3);
        cluster.advance(SHORT_STEP);
        assert_eq!(confirmed(&mut few), 3);
    }
    // Each round of reads sends one heartbeat to each of the two followers.
    assert_eq!(cluster.count(MessageType::MsgHeartbeat), 6);
    let mut many = cluster.read(leader, 100);
    cluster.advance(SHORT_STEP);
    assert_eq!(confirmed(&mut many), 100);
    // After a large round, the next reads are delayed to share a round.
    let mut next = cluster.read(leader, 1);
    cluster.advance(SHORT_STEP);
    next.extend(cluster.read(leader, 1));
    cluster.advance(SHORT_STEP);
    assert_eq!(confirmed(&mut next), 0);
    cluster.advance(LONG_STEP);
    assert_eq!(confirmed(&mut next), 2);
    assert_eq!(cluster.count(MessageType::MsgHeartbeat), 10);
}
