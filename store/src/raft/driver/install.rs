//! Replaces the state with a snapshot from the leader.

use raft::eraftpb::Message;

use super::Driver;
use crate::{
    Error,
    mvcc::{Position, State, StateImage},
    snapshot::{Draft, ReceivedSnapshot},
};

/// Up to this size, the records that a snapshot replaces stay in memory until it is read, so that no reader waits.
const MAX_REPLACED_BYTES: usize = 16 << 20;

impl Driver {
    /// Passes a snapshot's message to Raft, and keeps the snapshot if Raft accepts it.
    pub(super) fn receive_snapshot(&mut self, message: Message, snapshot: ReceivedSnapshot) -> Result<(), Error> {
        self.receive(message)?;
        if self.node.snap().is_some_and(|accepted| accepted.get_metadata().index == snapshot.index()) {
            self.received_snapshot = Some(snapshot);
        }
        Ok(())
    }

    /// Installs the snapshot that Raft has accepted. Its file must be committed before the snapshot is acknowledged.
    pub(super) fn install(&mut self) -> Result<(Position, Draft), Error> {
        let missing = || Error::Fatal { reason: "a snapshot from the leader has no data".to_owned() };
        let snapshot = self.received_snapshot.take().ok_or_else(missing)?;
        self.replace_state(&snapshot)?;
        let state = self.shared.state();
        let (position, revision) = (state.position(), state.revision());
        self.node.mut_store().install(position);
        self.shared.gauges.set_usage(&state);
        drop(state);
        self.shared.hub.reset(revision);
        // Invalidate instead of replacing: the image is not durable yet, and a checkpoint must not be ahead of the log.
        self.checkpointer.invalidate();
        self.applied_index = position.index;
        // The snapshot covers these entries.
        self.committed_entries.clear();
        Ok((position, snapshot.file))
    }

    fn replace_state(&self, snapshot: &ReceivedSnapshot) -> Result<(), Error> {
        let replaced_bytes = self.shared.state().size().bytes.saturating_sub(snapshot.unchanged_bytes);
        if replaced_bytes <= utils::memory::fit(MAX_REPLACED_BYTES) {
            let state = State::new(snapshot.read()?);
            *self.shared.state_mut() = state;
            return Ok(());
        }
        // Free the old state first. Readers wait for the new one.
        let mut state = self.shared.state_mut();
        *state = State::new(StateImage::default());
        match snapshot.read() {
            Ok(image) => *state = State::new(image),
            Err(error) => {
                // An orderly stop would let readers see an empty store. The disk still has the old state.
                tracing::error!(%error, "failed to read back a snapshot from the leader");
                std::process::abort();
            }
        }
        Ok(())
    }
}
