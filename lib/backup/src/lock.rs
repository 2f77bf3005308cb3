//! Locks that keep a prune apart from backups. They expire, so a killed process needs no cleanup.
//!
//! A process writes its lock and then lists the others. Of two that do so at once, at least one sees the other.
//!
//! A clock that jumps can make a live lock look stale. So a stale lock is deleted, and a holder confirms that its own
//! still exists before each change that others would see.

mod restic;

use std::{
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use rustic_core::{Id, repofile::MasterKey};

use self::restic::ResticLock;
use crate::{Error, Object, Result, Storage, storage::PENDING};

const RENEW_INTERVAL: Duration = Duration::from_secs(30);
/// A holder stops writing this long after its last renewal, well before others ignore its lock.
const VALID_SECONDS: i64 = 300;
const STALE_SECONDS: i64 = 600;
/// Longer than it takes the lock of a killed process, or of restic, to become stale.
const MAX_WAIT: Duration = Duration::from_secs(2100);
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
    lease: Arc<Lease>,
    stop: mpsc::SyncSender<()>,
    renewer: Option<JoinHandle<()>>,
}

/// Tells whether a lock is still held.
pub struct Lease {
    storage: Storage,
    key: String,
    /// The same lock as restic sees it. `None` until it is written, and while the repository has no key.
    for_restic: Mutex<Option<ResticLock>>,
    /// `None` once the lock is lost, which is final: a prune may have run in the meantime.
    renewed_at: Mutex<Option<Time>>,
}

impl Lease {
    pub fn has_expired(&self) -> bool {
        let mut renewed_at = self.renewed_at.lock();
        *renewed_at = renewed_at.filter(|time| time.elapsed_seconds() <= VALID_SECONDS);
        renewed_at.is_none()
    }

    /// Returns whether the lock has neither expired, nor been deleted or overlooked by another process.
    pub fn confirm(&self) -> Result<bool> {
        let is_broken = self.storage.get(&self.key)?.is_none()
            || self.for_restic.lock().as_ref().map_or(Ok(false), ResticLock::is_broken)?;
        if is_broken {
            *self.renewed_at.lock() = None;
        }
        Ok(!self.has_expired())
    }

    fn renew(&self) {
        if self.confirm() != Ok(true) {
            return;
        }
        let started = Time::now();
        if self.storage.put(&self.key, Bytes::new()).is_ok()
            && self.for_restic.lock().as_mut().is_none_or(|lock| lock.renew().is_ok())
            && !self.has_expired()
            && let Some(renewed_at) = self.renewed_at.lock().as_mut()
        {
            *renewed_at = started;
        }
    }
}

impl Lock {
    /// Returns `None` if another process holds a conflicting lock. restic's locks need the repository's key.
    pub fn try_acquire(storage: &Storage, mode: Mode, master_key: Option<&MasterKey>) -> Result<Option<Lock>> {
        let key = mode.prefix() + Id::random().to_hex().as_str();
        let lock = Lock::write(storage.clone(), key.clone())?;
        let objects = storage.list(PENDING)?;
        let own = objects.iter().find(|object| object.key == key).ok_or_else(|| not_listed(storage))?;
        for other in objects.iter().filter(|object| object.key != key) {
            let holds = |mode: Mode| other.key.starts_with(&mode.prefix());
            if age_seconds(other, own) > STALE_SECONDS {
                // Credentials that may not delete can still make backups.
                let _ = storage.delete(&other.key);
            } else if holds(Mode::Exclusive) || (mode == Mode::Exclusive && holds(Mode::Shared)) {
                return Ok(None);
            }
        }
        let Some(master_key) = master_key else { return Ok(Some(lock)) };
        let for_restic = ResticLock::write(storage, master_key, mode)?;
        let is_contested = lock.lease.for_restic.lock().insert(for_restic).is_contested()?;
        Ok((!is_contested).then_some(lock))
    }

    pub fn lease(&self) -> Arc<Lease> {
        Arc::clone(&self.lease)
    }

    /// Releases the lock without waiting for a storage that does not respond.
    pub fn release_in_background(mut self) {
        self.renewer = None;
    }

    fn write(storage: Storage, key: String) -> Result<Lock> {
        let renewed_at = Mutex::new(Some(Time::now()));
        storage.put(&key, Bytes::new())?;
        let lease = Arc::new(Lease { storage, key, for_restic: Mutex::default(), renewed_at });
        let held = Arc::clone(&lease);
        let (stop, stopped) = mpsc::sync_channel(1);
        let renewer = thread::spawn(move || {
            while stopped.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                held.renew();
            }
            if let Some(for_restic) = held.for_restic.lock().as_ref() {
                for_restic.release();
            }
            // If this fails, the lock becomes stale.
            let _ = held.storage.delete(&held.key);
        });
        Ok(Lock { lease, stop, renewer: Some(renewer) })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        *self.lease.renewed_at.lock() = None;
        let _ = self.stop.send(());
        let _ = self.renewer.take().map(JoinHandle::join);
    }
}

/// Repeats an attempt for as long as it returns `None`, which means that the repository is locked.
pub fn retry<T>(storage: &Storage, mut attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let started = Time::now().monotonic;
    let mut has_warned = false;
    while Time::now().monotonic - started < MAX_WAIT {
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

/// Ages are measured against our own lock, so the clocks of the machines do not matter. A lock from the future was left
/// before the storage's clock was set back.
fn age_seconds(lock: &Object, own: &Object) -> i64 {
    (own.modified.as_second() - lock.modified.as_second()).abs()
}

fn not_listed(storage: &Storage) -> Error {
    let reason = "an object that was just written is not listed: use storage with consistent listings";
    Error::Storage { operation: "lock", location: storage.to_string(), reason: reason.to_owned() }
}

#[derive(Clone, Copy)]
struct Time {
    /// Also advances while the machine is suspended.
    wall: Timestamp,
    /// Cannot be set back.
    monotonic: Instant,
}

impl Time {
    #[allow(clippy::disallowed_methods, reason = "a lock expires in real time")]
    fn now() -> Time {
        Time { wall: Timestamp::now(), monotonic: Instant::now() }
    }

    fn elapsed_seconds(self) -> i64 {
        let now = Time::now();
        let wall_seconds = now.wall.as_second() - self.wall.as_second();
        wall_seconds.max((now.monotonic - self.monotonic).as_secs() as i64)
    }
}
