//! Pending requests: proposals that wait to be applied, and linearizable reads that wait for a ReadIndex.

use std::{collections::VecDeque, time::Duration};

use tokio::sync::oneshot;

use crate::{Error, input::Waiter, mvcc::CommandOutput};

/// After this, a proposal fails with an unknown outcome.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// An unconfirmed ReadIndex request is retried after this, until `READ_TIMEOUT`.
const READ_RETRY_DELAY: Duration = Duration::from_millis(300);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A round with this many readers indicates load, so the next is delayed to batch more. One round costs the cluster as
/// much as dozens of reads.
const READ_BATCH_THRESHOLD: usize = 16;
const READ_BATCH_DELAY: Duration = Duration::from_millis(1);

struct PendingProposal {
    waiter: Waiter,
    deadline: Duration,
}

/// Proposals in flight, numbered consecutively. Permits bound how many there are. Slots are freed only from the front,
/// so an unanswered proposal keeps the later slots allocated, for at most `PROPOSAL_TIMEOUT`.
pub struct Proposals {
    /// Indexed by number. Proposals that complete out of order leave an empty slot.
    waiting: VecDeque<Option<PendingProposal>>,
    /// The number of the first slot.
    first: u64,
}

impl Proposals {
    /// `seed` must differ between restarts, so that replayed entries do not match new proposals.
    pub fn new(seed: u64) -> Proposals {
        Proposals { waiting: VecDeque::new(), first: seed }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the number that the next proposal gets.
    pub fn next_number(&self) -> u64 {
        self.first + self.waiting.len() as u64
    }

    /// Adds a proposal and returns its number.
    pub fn add(&mut self, now: Duration, waiter: Waiter) -> u64 {
        self.waiting.push_back(Some(PendingProposal { waiter, deadline: now + PROPOSAL_TIMEOUT }));
        self.next_number() - 1
    }

    pub fn complete(&mut self, number: u64, result: Result<CommandOutput, Error>) {
        let slot = number.checked_sub(self.first).and_then(|index| self.waiting.get_mut(index as usize));
        if let Some(waiting) = slot.and_then(Option::take) {
            // The caller may be gone. The write is applied regardless.
            waiting.waiter.reply(result);
        }
        while let Some(None) = self.waiting.front() {
            self.waiting.pop_front();
            self.first += 1;
        }
    }

    pub fn expire(&mut self, now: Duration) {
        while self.waiting.front().is_some_and(|first| first.as_ref().is_none_or(|first| first.deadline <= now)) {
            self.first += 1;
            if let Some(Some(PendingProposal { waiter: Waiter { operation, reply_to, .. }, .. })) =
                self.waiting.pop_front()
            {
                let _ = reply_to.send(Err(Error::Timeout { operation, waited: PROPOSAL_TIMEOUT }));
            }
        }
    }

    pub fn fail_all(&mut self, error: impl Fn(&'static str) -> Error) {
        self.first += self.waiting.len() as u64;
        for PendingProposal { waiter: Waiter { operation, reply_to, .. }, .. } in self.waiting.drain(..).flatten() {
            let _ = reply_to.send(Err(error(operation)));
        }
    }
}

type Reader = oneshot::Sender<Result<(), Error>>;

/// Linearizable reads, batched in rounds: all reads that arrive during one round share the next.
#[derive(Default)]
pub struct Readers {
    /// Reads that wait for a round, with their arrival times.
    waiting: Vec<(Duration, Reader)>,
    round: Option<Round>,
    /// The earliest start of the next round.
    next_round: Duration,
    /// Confirmed rounds, each with the log index that must be applied before its readers may proceed.
    confirmed: Vec<(u64, Vec<(Duration, Reader)>)>,
    last_context: u64,
}

struct Round {
    context: u64,
    started: Duration,
    readers: Vec<(Duration, Reader)>,
}

impl Readers {
    /// `seed` must differ between restarts, so that a stale confirmation, with its old index, does not match a new
    /// round.
    pub fn new(seed: u64) -> Readers {
        Readers { last_context: seed, ..Readers::default() }
    }

    pub fn add(&mut self, now: Duration, reader: Reader) {
        self.waiting.push((now, reader));
    }

    /// Starts a round if one is due, and returns its unique ReadIndex context.
    pub fn start_round(&mut self, now: Duration) -> Option<u64> {
        if self.round.as_ref().is_some_and(|round| now < round.started + READ_RETRY_DELAY) {
            return None;
        }
        if self.round.is_none() && now < self.next_round {
            return None;
        }
        // The readers of an unconfirmed round join the next.
        let mut readers = self.round.take().map(|round| round.readers).unwrap_or_default();
        readers.append(&mut self.waiting);
        let (timed_out, readers): (Vec<_>, Vec<_>) =
            readers.into_iter().partition(|(arrived_at, _)| *arrived_at + READ_TIMEOUT < now);
        for (_, reader) in timed_out {
            let _ = reader.send(Err(Error::Timeout { operation: "read", waited: READ_TIMEOUT }));
        }
        if readers.is_empty() {
            return None;
        }
        self.next_round = if readers.len() < READ_BATCH_THRESHOLD { now } else { now + READ_BATCH_DELAY };
        self.last_context = self.last_context.wrapping_add(1);
        self.round = Some(Round { context: self.last_context, started: now, readers });
        Some(self.last_context)
    }

    /// Returns when the next round starts, if it waits only for the batching delay.
    pub fn due(&self) -> Option<Duration> {
        (self.round.is_none() && !self.waiting.is_empty()).then_some(self.next_round)
    }

    /// Times out confirmed reads, which would wait forever on a member that no longer receives entries.
    pub fn expire(&mut self, now: Duration) {
        for (_, readers) in &mut self.confirmed {
            for (_, reader) in readers.extract_if(.., |(arrived_at, _)| *arrived_at + READ_TIMEOUT < now) {
                let _ = reader.send(Err(Error::Timeout { operation: "read", waited: READ_TIMEOUT }));
            }
        }
        self.confirmed.retain(|(_, readers)| !readers.is_empty());
    }

    pub fn confirm(&mut self, context: u64, index: u64) {
        if let Some(round) = self.round.take_if(|round| round.context == context) {
            self.confirmed.push((index, round.readers));
        }
    }

    pub fn applied(&mut self, index: u64) {
        for (_, readers) in self.confirmed.extract_if(.., |(needed, _)| *needed <= index) {
            for (_, reader) in readers {
                let _ = reader.send(Ok(()));
            }
        }
    }

    pub fn fail_all(&mut self, error: &Error) {
        let confirmed = self.confirmed.drain(..).flat_map(|(_, readers)| readers);
        let round = self.round.take().map(|round| round.readers).unwrap_or_default();
        for (_, reader) in self.waiting.drain(..).chain(round).chain(confirmed) {
            let _ = reader.send(Err(error.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn propose(proposals: &mut Proposals, now: u64) -> (u64, oneshot::Receiver<Result<CommandOutput, Error>>) {
        let (reply_to, receiver) = oneshot::channel();
        let waiter = Waiter { operation: "test", reply_to, permit: None };
        (proposals.add(Duration::from_secs(now), waiter), receiver)
    }

    #[test]
    fn proposals_complete_by_number() {
        let mut proposals = Proposals::new(7);
        let (mut waiting, numbers): (Vec<_>, Vec<_>) =
            (0..4).map(|now| propose(&mut proposals, now)).map(|(number, receiver)| (receiver, number)).unzip();
        assert_eq!(numbers, [7, 8, 9, 10]);
        // From before a restart, out of order, duplicate, and never issued.
        for number in [6, 8, 8, 11] {
            proposals.complete(number, Ok(CommandOutput::Done));
        }
        assert!(matches!(waiting[1].try_recv(), Ok(Ok(CommandOutput::Done))));
        // The first has expired, the second is complete, and the third expires later.
        proposals.expire(PROPOSAL_TIMEOUT + Duration::from_secs(1));
        assert!(matches!(waiting[0].try_recv(), Ok(Err(Error::Timeout { .. }))));
        assert!(waiting[2].try_recv().is_err());
        proposals.complete(9, Ok(CommandOutput::Done));
        assert!(matches!(waiting[2].try_recv(), Ok(Ok(CommandOutput::Done))));
        proposals.fail_all(|operation| Error::LeaderChanged { operation });
        assert!(matches!(waiting[3].try_recv(), Ok(Err(Error::LeaderChanged { .. }))));
        assert!(proposals.is_empty());
        assert_eq!(propose(&mut proposals, 9).0, 11);
    }

    /// A confirmation that arrives after a crash belongs to a reader of the previous process.
    #[test]
    fn confirmation_from_before_restart_is_ignored() {
        let start_read = |readers: &mut Readers| {
            let (reader, receiver) = oneshot::channel();
            readers.add(Duration::ZERO, reader);
            (readers.start_round(Duration::ZERO).expect("a round begins"), receiver)
        };
        let (stale_context, _) = start_read(&mut Readers::new(7));
        let mut readers = Readers::new(7_000_000);
        let (context, mut receiver) = start_read(&mut readers);
        readers.confirm(stale_context, 5);
        readers.applied(5);
        assert!(receiver.try_recv().is_err(), "completed by a stale confirmation");
        readers.confirm(context, 9);
        readers.applied(8);
        assert!(receiver.try_recv().is_err(), "answered before the index was applied");
        readers.applied(9);
        assert!(matches!(receiver.try_recv(), Ok(Ok(()))));
    }
}
