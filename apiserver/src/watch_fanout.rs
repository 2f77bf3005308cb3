//! Fans events out to identical watches from a single task.
//!
//! Waking a watch costs more than sending it an event, because its task's state has left the CPU cache. So a watch
//! that has caught up parks in its group. One parked member reads the store for all and writes directly into their
//! streams. A member whose stream is full is woken and continues at its client's pace until it has caught up again.
//!
//! Invariant: a parked member that has not been woken was sent everything up to `max(Member::after,
//! Members::delivered)`.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use store::{Batch, Revision, WatchError, Watcher};
use tokio::{sync::oneshot, task::coop};

use crate::{response::stream_sender::StreamSender, storage::keys};

/// Event bytes per chunk. Bounds the memory of a watch whose client does not read: its stream buffers one chunk beyond
/// the HTTP/2 flow control window.
pub const CHUNK_BYTES: usize = 16 << 10;
/// The most store batches (one per revision) that are merged into a chunk.
pub const MAX_BATCHES: usize = 64;

/// All groups of identical watches.
#[derive(Default)]
pub struct WatchGroups(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    groups: HashMap<GroupKey, Weak<WatchGroup>>,
    /// Entries of empty groups are removed when `groups` reaches this size.
    prune_at: usize,
    /// The last subscriber ID.
    last_id: u64,
}

/// What identical watches have in common: the key range, and the selectors and format that determine the encoded
/// events.
#[derive(PartialEq, Eq, Hash)]
struct GroupKey {
    start: Bytes,
    end: Bytes,
    encoding_key: Arc<str>,
}

impl WatchGroups {
    const MIN_PRUNE_SIZE: usize = 64;

    /// Joins the group of watches with the same range and `encoding_key`.
    pub fn subscribe(&self, range: &keys::Range, encoding_key: &Arc<str>, sender: StreamSender) -> WatchSubscriber {
        let mut registry = self.0.lock();
        if registry.groups.len() >= registry.prune_at {
            registry.groups.retain(|_, group| group.strong_count() > 0);
            registry.prune_at = (2 * registry.groups.len()).max(Self::MIN_PRUNE_SIZE);
        }
        let key = GroupKey { start: range.start.clone(), end: range.end.clone(), encoding_key: encoding_key.clone() };
        let entry = registry.groups.entry(key).or_default();
        let group = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&group);
        registry.last_id += 1;
        WatchSubscriber { group, id: registry.last_id, sender }
    }

    #[cfg(test)]
    pub fn parked_count(&self) -> usize {
        let groups: Vec<_> = self.0.lock().groups.values().filter_map(Weak::upgrade).collect();
        groups
            .iter()
            .map(|group| group.members.lock().parked.values().filter(|member| member.wake_on_drop.is_some()).count())
            .sum()
    }
}

#[derive(Default)]
struct WatchGroup {
    members: Mutex<Members>,
    /// Its holder is the reader: the one parked member that reads the store for the group. The lock guards no data and
    /// is held across awaits; the other members queue on it to take over.
    reader_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Members {
    parked: BTreeMap<MemberId, Member>,
    /// The revision up to which the group's reader has delivered events.
    delivered: Revision,
}

/// Ordered by connection first, so that the watches on one connection get their chunks back to back and the connection
/// can send them in one write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MemberId {
    connection: u64,
    subscriber: u64,
}

struct Member {
    sender: StreamSender,
    /// The revision that the member had reached when it parked or was woken.
    after: Revision,
    /// Dropped to wake the member; `None` once it has been woken.
    wake_on_drop: Option<oneshot::Sender<()>>,
}

impl Members {
    /// Sends the chunk for revisions `first..=last`, which follow those already delivered.
    fn deliver(&mut self, first: Revision, last: Revision, chunk: &Bytes) {
        debug_assert!(self.delivered < first && first <= last);
        if !chunk.is_empty() {
            for member in self.parked.values_mut().filter(|member| member.wake_on_drop.is_some() && member.after < last)
            {
                // Wake the member to catch up by itself if its stream is full, or if it parked in the middle of this
                // range and so already has part of the chunk.
                if member.after >= first || !member.sender.offer(chunk) {
                    member.wake(self.delivered);
                }
            }
        }
        self.delivered = last;
    }
}

impl Member {
    fn wake(&mut self, delivered: Revision) {
        if self.wake_on_drop.take().is_some() {
            self.after = self.after.max(delivered);
        }
    }
}

/// One watch's membership in a group.
pub struct WatchSubscriber {
    group: Arc<WatchGroup>,
    id: u64,
    sender: StreamSender,
}

impl WatchSubscriber {
    /// Returns the next batch that the watch must send itself. Meanwhile, batches rendered by `encode` go directly to
    /// its stream. Cancel-safe: on cancellation, `watcher`'s cursor is at the last revision sent.
    pub async fn next(
        &self,
        watcher: &mut Watcher,
        encode: impl FnMut(&Arc<Batch>) -> Option<Bytes>,
    ) -> Result<Arc<Batch>, WatchError> {
        if let Some(batch) = watcher.try_next()? {
            return Ok(batch);
        }
        if let Some((mut guard, woken)) = self.park(watcher) {
            tokio::select! {
                biased;
                _ = woken => {}
                () = guard.read_for_all(encode) => {}
            }
        }
        watcher.next().await
    }

    /// Parks the watch. Returns a guard and a receiver that resolves when it is woken, or `None` if its stream is
    /// closed or it has just missed a delivery.
    fn park<'a>(&'a self, watcher: &'a mut Watcher) -> Option<(Parked<'a>, oneshot::Receiver<()>)> {
        let (member_id, after) =
            (MemberId { connection: self.sender.connection()?, subscriber: self.id }, watcher.cursor());
        let mut members = self.group.members.lock();
        if members.parked.is_empty() {
            members.delivered = after;
        }
        if after < members.delivered {
            return None;
        }
        let (wake_on_drop, woken) = oneshot::channel();
        members
            .parked
            .insert(member_id, Member { sender: self.sender.clone(), after, wake_on_drop: Some(wake_on_drop) });
        Some((Parked { group: &self.group, member_id, watcher }, woken))
    }
}

/// Unparks the watch on drop.
struct Parked<'a> {
    group: &'a WatchGroup,
    member_id: MemberId,
    watcher: &'a mut Watcher,
}

impl Parked<'_> {
    /// Waits to become the group's reader, then delivers events to all parked members. On a read or encode error it
    /// wakes them all, so that each runs into the error itself and reports it to its client.
    async fn read_for_all(&mut self, mut encode: impl FnMut(&Arc<Batch>) -> Option<Bytes>) {
        let _guard = self.group.reader_lock.lock().await;
        self.watcher.seek(self.group.members.lock().delivered);
        while let Ok(batch) = self.watcher.next().await
            && let Some((last, chunk)) = self.coalesce(&batch, &mut encode)
        {
            self.group.members.lock().deliver(batch.revision, last, &chunk);
            coop::consume_budget().await;
        }
        let Members { parked, delivered } = &mut *self.group.members.lock();
        parked.values_mut().for_each(|member| member.wake(*delivered));
    }

    /// Coalesces a batch with those queued behind it. Also returns the last revision.
    fn coalesce(
        &mut self,
        first: &Arc<Batch>,
        mut encode: impl FnMut(&Arc<Batch>) -> Option<Bytes>,
    ) -> Option<(Revision, Bytes)> {
        let (mut last, mut encoded) = (first.revision, vec![encode(first)?]);
        while encoded.len() < MAX_BATCHES
            && encoded.iter().map(Bytes::len).sum::<usize>() < CHUNK_BYTES
            && let Ok(Some(batch)) = self.watcher.try_next()
        {
            last = batch.revision;
            encoded.push(encode(&batch)?);
        }
        Some((last, if encoded.len() == 1 { encoded.swap_remove(0) } else { encoded.concat().into() }))
    }
}

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        let mut members = self.group.members.lock();
        if let Some(mut member) = members.parked.remove(&self.member_id) {
            member.wake(members.delivered);
            self.watcher.seek(member.after);
        }
    }
}
