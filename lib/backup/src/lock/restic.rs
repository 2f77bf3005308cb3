//! Locks in restic's format. They keep restic and minik8s apart; processes of minik8s go by their own locks.

use std::collections::BTreeSet;

use rustic_core::repofile::MasterKey;
use serde_json::{Value, json};

use super::{Mode, STALE_SECONDS, Time, age_seconds, not_listed};
use crate::{
    Result, Storage,
    error::catch_damage,
    key::{open_file, seal},
    limits::MAX_SMALL_FILE_BYTES,
    session::hash,
};

const FOLDER: &str = "locks";
/// The age at which `restic unlock` removes a lock. restic renews its own every five minutes.
const RESTIC_STALE_SECONDS: i64 = 1800;
/// Marks our locks. It is no valid host name, because restic sends SIGHUP to the holder of a lock of its own host.
const HOSTNAME: &str = "(minik8s)";

pub struct ResticLock {
    storage: Storage,
    master_key: MasterKey,
    mode: Mode,
    key: String,
}

/// What a lock of restic may be for.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Held {
    Shared,
    Exclusive,
    /// It is being written or renewed.
    Unknown,
}

impl ResticLock {
    pub fn write(storage: &Storage, master_key: &MasterKey, mode: Mode) -> Result<ResticLock> {
        let time = Time::now().wall.to_string();
        let lock = json!({"time": time, "exclusive": mode == Mode::Exclusive, "hostname": HOSTNAME, "pid": 0});
        let content = seal(master_key, lock.to_string().into_bytes())?;
        let key = format!("{FOLDER}/{}", hash(&content).to_hex().as_str());
        storage.put(&key, content.into())?;
        Ok(ResticLock { storage: storage.clone(), master_key: master_key.clone(), mode, key })
    }

    /// Replaces the file, because restic goes by the time in it, and a file is named after its content.
    pub fn renew(&mut self) -> Result<()> {
        let renewed = ResticLock::write(&self.storage, &self.master_key, self.mode)?;
        std::mem::replace(self, renewed).release();
        Ok(())
    }

    /// If this fails, the lock becomes stale.
    pub fn release(&self) {
        let _ = self.storage.delete(&self.key);
    }

    /// Whether restic may hold a lock that conflicts with this new one.
    pub fn is_contested(&self) -> Result<bool> {
        let others = self.others()?.ok_or_else(|| not_listed(&self.storage))?;
        Ok(others.iter().any(|held| self.mode == Mode::Exclusive || *held != Held::Shared))
    }

    /// Whether the lock was removed, or restic has overlooked it and taken an exclusive one.
    pub fn is_broken(&self) -> Result<bool> {
        Ok(self.others()?.is_none_or(|others| others.contains(&Held::Exclusive)))
    }

    /// Returns restic's live locks, or `None` if this one is gone. Deletes stale locks: restic never ignores one, so
    /// that of a killed backup would block it.
    fn others(&self) -> Result<Option<BTreeSet<Held>>> {
        let objects = self.storage.list(FOLDER)?;
        let Some(own) = objects.iter().find(|object| object.key == self.key) else { return Ok(None) };
        let mut others = BTreeSet::new();
        for other in objects.iter().filter(|object| object.key != self.key) {
            let age = age_seconds(other, own);
            let is_stale = age > RESTIC_STALE_SECONDS
                || match self.read(&other.key)? {
                    Some(lock) if lock["hostname"] == HOSTNAME => age > STALE_SECONDS,
                    lock => {
                        others.insert(match lock.and_then(|lock| lock["exclusive"].as_bool()) {
                            Some(true) => Held::Exclusive,
                            Some(false) => Held::Shared,
                            None => Held::Unknown,
                        });
                        false
                    }
                };
            if is_stale {
                // Credentials that may not delete can still make backups.
                let _ = self.storage.delete(&other.key);
            }
        }
        Ok(Some(others))
    }

    fn read(&self, key: &str) -> Result<Option<Value>> {
        let file = catch_damage(self.storage.get_at_most(key, MAX_SMALL_FILE_BYTES))?.ok().flatten();
        let json = file.and_then(|file| open_file(&self.master_key, file.into(), MAX_SMALL_FILE_BYTES));
        Ok(json.and_then(|json| serde_json::from_slice(&json).ok()))
    }
}
