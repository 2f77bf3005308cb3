//! Locks that keep a prune apart from backups. They expire, so a killed process needs no cleanup.
//!
//! A process writes its lock and then lists the others. Of two that do so at once, at least one sees the other.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use jiff::Timestamp;
use rustic_core::Id;

use crate::{Error, Object, Result, Storage, storage::PENDING};

const RENEW_INTERVAL: Duration = Duration::from_secs(30);
/// A holder stops writing this long after its last renewal, well before others ignore its lock.
const VALID_SECONDS: i64 = 300;
const STALE_SECONDS: i64 = 600;
/// The age at which restic ignores its own locks.
const RESTIC_STALE_SECONDS: i64 = 1800;
/// Longer than it takes the lock of a killed process to become stale.
const MAX_WAIT_SECONDS: i64 = 1800;
/// The delay is random, so that two processes do not keep colliding.
const MAX_RETRY_DELAY_MILLIS: u32 = 4000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Shared,
    Exclusive,
}

impl Mode {
    fn prefix(self) -> String {
        format!("{PENDING}/{}-", if self == Mode::Shared { "shared" } else { "exclusive" })
    }
}

/// Dropping it releases the lock.
pub struct Lock {
    expiry: Expiry,
    stop: mpsc::SyncSender<()>,
    renewer: Option<JoinHandle<()>>,
}

/// When a lock ends, by the wall clock, which also advances while the machine is suspended.
#[derive(Clone)]
pub struct Expiry(Arc<AtomicI64>);

impl Expiry {
    pub fn has_passed(&self) -> bool {
        now() > self.0.load(Ordering::Relaxed)
    }
}

impl Lock {
    /// Returns `None` if another process holds a conflicting lock.
    pub fn try_acquire(storage: &Storage, mode: Mode) -> Result<Option<Lock>> {
        let key = mode.prefix() + Id::random().to_hex().as_str();
        let lock = Lock::write(storage.clone(), key.clone())?;
        let objects = storage.list(PENDING)?;
        // Ages are measured against our own lock, so the clocks of the machines do not matter.
        let Some(own) = objects.iter().find(|object| object.key == key) else {
            let reason = "an object that was just written is not listed: use storage with consistent listings";
            return Err(Error::Storage { operation: "lock", location: storage.to_string(), reason: reason.to_owned() });
        };
        let age = |object: &Object| own.modified.as_second() - object.modified.as_second();
        for other in objects.iter().filter(|object| object.key != key) {
            let holds = |mode: Mode| other.key.starts_with(&mode.prefix());
            if age(other) > STALE_SECONDS {
                // Credentials that may not delete can still make backups.
                let _ = storage.delete(&other.key);
            } else if holds(Mode::Exclusive) || (mode == Mode::Exclusive && holds(Mode::Shared)) {
                return Ok(None);
            }
        }
        let restic_locks = if mode == Mode::Exclusive { storage.list("locks")? } else { Vec::new() };
        Ok(restic_locks.iter().all(|other| age(other) > RESTIC_STALE_SECONDS).then_some(lock))
    }

    pub fn expiry(&self) -> Expiry {
        self.expiry.clone()
    }

    /// Releases the lock without waiting for a storage that does not respond.
    pub fn release_in_background(mut self) {
        self.renewer = None;
    }

    fn write(storage: Storage, key: String) -> Result<Lock> {
        let expiry = Expiry(Arc::new(AtomicI64::new(now() + VALID_SECONDS)));
        storage.put(&key, Bytes::new())?;
        let (renewed, (stop, stopped)) = (expiry.clone(), mpsc::sync_channel(1));
        let renewer = thread::spawn(move || {
            while stopped.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let started = now();
                // An expired lock stays expired: a prune may have run in the meantime.
                if storage.put(&key, Bytes::new()).is_ok() && !renewed.has_passed() {
                    renewed.0.store(started + VALID_SECONDS, Ordering::Relaxed);
                }
            }
            // If this fails, the lock becomes stale.
            let _ = storage.delete(&key);
        });
        Ok(Lock { expiry, stop, renewer: Some(renewer) })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.expiry.0.store(i64::MIN, Ordering::Relaxed);
        let _ = self.stop.send(());
        let _ = self.renewer.take().map(JoinHandle::join);
    }
}

/// Repeats an attempt for as long as it returns `None`, which means that the repository is locked.
pub fn retry<T>(storage: &Storage, mut attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let (deadline, mut has_warned) = (now() + MAX_WAIT_SECONDS, false);
    while now() < deadline {
        if let Some(value) = attempt()? {
            return Ok(value);
        }
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!("waiting for another process to unlock the repository {storage}");
        }
        thread::sleep(Duration::from_millis((Id::random().as_u32() % MAX_RETRY_DELAY_MILLIS).into()));
    }
    Err(Error::Locked(storage.to_string()))
}

#[allow(clippy::disallowed_methods, reason = "a lock expires in real time")]
fn now() -> i64 {
    Timestamp::now().as_second()
}
