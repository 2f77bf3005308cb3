//! The inputs of a member's Raft driver.

use bytes::Bytes;
use raft::eraftpb::Message;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::{Error, MemberChange, mvcc::CommandOutput, snapshot::ReceivedSnapshot};

/// Receives the result of a shutdown.
pub type StopReply = oneshot::Sender<Result<(), Error>>;

#[derive(Debug)]
pub enum Input {
    Propose(ProposalRequest),
    Change {
        change: MemberChange,
        reply_to: oneshot::Sender<Result<CommandOutput, Error>>,
    },
    /// Transfers leadership, if this member leads: to the given member, or else to the most up-to-date one.
    StepDown(Option<u64>),
    /// A read barrier (ReadIndex): waits until this member has applied everything committed before the request.
    Read(oneshot::Sender<Result<(), Error>>),
    Message(Box<Message>),
    /// A snapshot from the leader. Its message has only the metadata.
    Snapshot {
        message: Box<Message>,
        snapshot: Box<ReceivedSnapshot>,
    },
    /// Reports whether a snapshot reached its recipient.
    SnapshotSent {
        to: u64,
        delivered: bool,
    },
    /// The log has persisted everything up to the raft-rs `Ready` with this number, so its messages can be sent.
    Persisted {
        number: u64,
        messages: Vec<Message>,
    },
    /// A snapshot was written and the log compacted up to it.
    Purged {
        index: u64,
        snapshot_bytes: u64,
    },
    /// The disk had no space for a snapshot, so the log was not compacted.
    SnapshotPostponed,
    /// See [`crate::Store::scrub`].
    Scrub,
    /// The log has started a new segment after this index.
    Rotated {
        last_index: u64,
    },
    Failed(Error),
    /// Stops the driver. Carries a reply channel if a caller waits for the shutdown.
    Stop(Option<StopReply>),
}

impl Input {
    /// Responds to an input that arrives after the driver has stopped.
    pub fn reject(self, error: &Error) {
        match self {
            Input::Propose(proposed) => proposed.waiter.reply(Err(error.clone())),
            Input::Change { reply_to, .. } => drop(reply_to.send(Err(error.clone()))),
            Input::Read(reader) => drop(reader.send(Err(error.clone()))),
            Input::Stop(Some(done)) => drop(done.send(Ok(()))),
            Input::Message(_)
            | Input::Snapshot { .. }
            | Input::SnapshotSent { .. }
            | Input::Scrub
            | Input::Rotated { .. }
            | Input::StepDown(_)
            | Input::Persisted { .. }
            | Input::Purged { .. }
            | Input::SnapshotPostponed
            | Input::Failed(_)
            | Input::Stop(None) => {}
        }
    }
}

#[derive(Debug)]
pub struct ProposalRequest {
    pub data: Bytes,
    pub waiter: Waiter,
}

/// The caller that waits for a proposal's result.
#[derive(Debug)]
pub struct Waiter {
    pub operation: &'static str,
    pub reply_to: oneshot::Sender<Result<CommandOutput, Error>>,
    /// Held until the proposal completes, to bound the proposals in flight.
    pub permit: Option<OwnedSemaphorePermit>,
}

impl Waiter {
    /// Sends the result. Releases the permit first: on a full disk, space is set aside for proposals in flight, and
    /// this one must no longer count when the caller sends its next write.
    pub fn reply(self, result: Result<CommandOutput, Error>) {
        drop(self.permit);
        let _ = self.reply_to.send(result);
    }
}
