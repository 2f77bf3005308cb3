//! State shared by the store's threads and its callers.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    time::Instant,
};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::watch;

use crate::{Error, Membership, Size, mvcc::State, watch::WatchHub};

#[derive(Debug)]
pub struct Shared {
    /// Written only by the driver. Readers hold the lock just long enough to copy pointers.
    state: RwLock<State>,
    /// Dispatches events to watchers.
    pub hub: WatchHub,
    pub gauges: Gauges,
    /// The membership, published by the driver on each change.
    pub membership: watch::Sender<Membership>,
    /// See [`crate::Store::fence`].
    pub fenced: watch::Sender<bool>,
    /// The [epoch](crate::MemberInfo::epoch) on this member's disk.
    pub epoch: AtomicU64,
    /// Why this member proposes no transaction.
    pub write_refusal: RwLock<Option<String>>,
    /// Why the store stopped, once it has.
    stop_reason: watch::Sender<Option<Error>>,
}

impl Shared {
    pub fn new(state: State) -> Shared {
        let hub = WatchHub::new(state.revision());
        let membership = watch::Sender::new(Membership::default());
        let stop_reason = watch::Sender::new(None);
        let gauges = Gauges::default();
        gauges.set_usage(&state);
        let fenced = watch::Sender::new(false);
        Shared {
            state: RwLock::new(state),
            hub,
            gauges,
            membership,
            fenced,
            epoch: AtomicU64::new(0),
            write_refusal: RwLock::new(None),
            stop_reason,
        }
    }

    pub fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    pub fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    /// Rejects all further requests. The first reason is kept.
    pub fn close(&self, error: Error) {
        self.stop_reason.send_if_modified(|stop_reason| {
            if stop_reason.is_some() {
                return false;
            }
            *stop_reason = Some(error);
            true
        });
        self.gauges.is_sole_leader.store(false, Ordering::Release);
        self.hub.close();
    }

    pub fn check_open(&self) -> Result<(), Error> {
        self.stop_reason.borrow().clone().map_or(Ok(()), Err)
    }

    pub fn subscribe_stop(&self) -> watch::Receiver<Option<Error>> {
        self.stop_reason.subscribe()
    }
}

/// Status values that can be read without a lock.
#[derive(Debug, Default)]
pub struct Gauges {
    leader: AtomicU64,
    term: AtomicU64,
    log_bytes: AtomicU64,
    /// Whether the disk has no space for the log's reserve, and how many bytes the log can then still append.
    disk_full: AtomicBool,
    reserve_remaining: AtomicU64,
    /// The size of the stored data.
    bytes: AtomicUsize,
    overhead_bytes: AtomicUsize,
    /// The least memory that a member has published, or 0, as of this [`State::members_version`].
    smallest_memory_bytes: AtomicU64,
    members_version: AtomicU64,
    /// Whether a member has raised the NOSPACE alarm.
    alarmed: AtomicBool,
    /// This member is the only one and the leader, so every acknowledged write is applied here.
    is_sole_leader: AtomicBool,
    /// When a single member began the log write that is in progress.
    pub inline_write_start: RwLock<Option<Instant>>,
}

/// A member's Raft status.
#[derive(Debug, Clone, Copy)]
pub struct Role {
    /// 0 if there is no leader.
    pub leader: u64,
    pub term: u64,
    /// This member is the only one and the leader.
    pub is_sole_leader: bool,
}

impl Gauges {
    pub fn set_role(&self, Role { leader, term, is_sole_leader }: Role) {
        self.leader.store(leader, Ordering::Relaxed);
        self.term.store(term, Ordering::Relaxed);
        self.is_sole_leader.store(is_sole_leader, Ordering::Release);
    }

    /// Updates the quota usage.
    pub fn set_usage(&self, state: &State) {
        let size = state.size();
        self.bytes.store(size.bytes, Ordering::Relaxed);
        self.overhead_bytes.store(size.overhead_bytes, Ordering::Relaxed);
        let members_version = state.members_version();
        if self.members_version.swap(members_version, Ordering::Relaxed) != members_version {
            self.smallest_memory_bytes.store(state.snapshot().smallest_memory_bytes().unwrap_or(0), Ordering::Relaxed);
        }
        self.alarmed.store(state.is_alarmed(), Ordering::Relaxed);
    }

    pub fn size(&self) -> Size {
        Size { bytes: self.bytes.load(Ordering::Relaxed), overhead_bytes: self.overhead_bytes.load(Ordering::Relaxed) }
    }

    pub fn smallest_memory_bytes(&self) -> Option<u64> {
        Some(self.smallest_memory_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes != 0)
    }

    pub fn is_alarmed(&self) -> bool {
        self.alarmed.load(Ordering::Relaxed)
    }

    pub fn set_log_bytes(&self, bytes: u64) {
        self.log_bytes.store(bytes, Ordering::Relaxed);
    }

    pub fn log_size(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    /// `None` while the disk is not full.
    pub fn set_reserve_remaining(&self, remaining: Option<u64>) {
        if let Some(remaining) = remaining {
            self.reserve_remaining.store(remaining, Ordering::Relaxed);
        }
        self.disk_full.store(remaining.is_some(), Ordering::Release);
    }

    pub fn reserve_remaining(&self) -> Option<u64> {
        self.disk_full.load(Ordering::Acquire).then(|| self.reserve_remaining.load(Ordering::Relaxed))
    }

    pub fn leader(&self) -> u64 {
        self.leader.load(Ordering::Relaxed)
    }

    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    pub fn is_sole_leader(&self) -> bool {
        self.is_sole_leader.load(Ordering::Acquire)
    }
}
