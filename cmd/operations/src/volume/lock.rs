//! Reads and writes a move's records, which also exclude other commands.
//!
//! Invariant: every write is conditional on a record that names this holder, and a holder that has lost a record never
//! takes it again. So a volume that is switched has been held without a gap.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use admin_client::{AdminClient, RETRY_PERIOD, retry};
use api::{
    meta,
    volume_move::{MoveRecord, Phase},
};
use reporting::{Cause, Error, Reporter, Result, VolumeStep, ensure};
use reqwest::StatusCode;
use serde_json::Value;
use tokio::time::sleep;
use volume_protocol::moves::Holder;

use super::{
    plan::{hold_patch, record_patch, switch_patch},
    requests::{self, volume_path},
    state::Group,
};
use crate::local_volume::node_of;

const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// A holder that misses three renewals is taken for dead. If it is not, it stops at its next write.
const TAKEOVER_DELAY: Duration = Duration::from_secs(6);
/// A conflict is usually with this command's own renewal.
const MAX_CONFLICTS: usize = 5;

pub struct Lock<'a> {
    admin: &'a AdminClient,
    /// The volumes as they were at the start. They are written in this order, so the first one decides any race.
    pub volumes: Vec<Value>,
    /// The record that a volume starts with.
    pub record: MoveRecord,
    /// See [`Holder`].
    revision: u64,
    serial: AtomicU64,
}

impl<'a> Lock<'a> {
    /// Starts a move, or takes over the group's unfinished one.
    pub async fn acquire(admin: &'a AdminClient, group: &Group, to: &str, reporter: &Reporter) -> Result<Lock<'a>> {
        let record = MoveRecord {
            id: group.record().map_or_else(random_id, |record| record.id),
            from: group.node.clone(),
            to: to.to_owned(),
            holder: Some(random_id()),
            ..MoveRecord::default()
        };
        let mut volumes = group.volumes.clone();
        volumes.retain(|volume| MoveRecord::of(volume).is_none_or(|other| other.id == record.id));
        if volumes.iter().filter_map(MoveRecord::of).any(|record| record.holder.is_some()) {
            reporter.volume(group, VolumeStep::CheckingHolder);
            sleep(TAKEOVER_DELAY).await;
        }
        let mut lock = Lock { admin, volumes, record, revision: 0, serial: AtomicU64::new(0) };
        for seen in &lock.volumes {
            let take = |current: &Value| {
                let record = lock.taken_over(seen, current);
                ensure!(record.is_some(), "another command is moving {group}: wait for it, or interrupt it");
                Ok(Some(record_patch(record.as_ref())))
            };
            retry(RETRY_PERIOD, reporter, || lock.update(seen, take)).await?;
        }
        for volume in &lock.volumes {
            if let Some(current) = retry(RETRY_PERIOD, reporter, || lock.current(volume)).await? {
                lock.own_record(&current)?;
                lock.revision = lock.revision.max(meta::resource_version(&current).parse().map_err(Error::library)?);
            }
        }
        Ok(lock)
    }

    /// Identifies this command in its next request to a node.
    pub fn next_request(&self) -> Holder {
        let serial = self.serial.fetch_add(1, Ordering::Relaxed);
        Holder { revision: self.revision, serial, id: self.record.holder.clone().unwrap_or_default() }
    }

    /// Renews the records until one is lost.
    pub async fn keep(&self) -> Error {
        loop {
            sleep(RENEW_INTERVAL).await;
            let renew = |record: MoveRecord| MoveRecord { renewals: record.renewals + 1, ..record };
            if let Err(error) = self.update_all(|record| Ok(record_patch(Some(&renew(record))))).await
                && is_lost(&error)
            {
                return error;
            }
        }
    }

    /// Each volume's phase; `None` if it was deleted.
    pub async fn phases(&self) -> Result<Vec<Option<Phase>>> {
        let mut phases = Vec::new();
        for volume in &self.volumes {
            let record = self.current(volume).await?.map(|current| self.own_record(&current)).transpose()?;
            phases.push(record.map(|record| record.phase));
        }
        Ok(phases)
    }

    /// Keeps new pods from starting with the volumes. The hold expires unless the record is renewed.
    pub async fn hold(&self) -> Result<()> {
        for volume in &self.volumes {
            self.update(volume, |current| hold_patch(current, self.own_record(current)?).map(Some)).await?;
        }
        Ok(())
    }

    /// Gives each held volume to `target` in one write, which also ends its hold. There is no way back after it.
    pub async fn switch(&self, target: &Value) -> Result<()> {
        self.update_all(|record| match record.phase {
            Phase::Held => Ok(switch_patch(record, target)),
            Phase::Switched => Ok(record_patch(Some(&record))),
            Phase::Copying | Phase::Aborting => Err(Cause::MoveLockLost.into()),
        })
        .await
    }

    /// Ends the hold, and rules out a switch, including one whose request is still under way.
    pub async fn abort(&self) -> Result<()> {
        self.update_all(|record| {
            ensure!(record.phase != Phase::Switched, "the volume has already switched to node {}", record.to);
            Ok(record_patch(Some(&MoveRecord { phase: Phase::Aborting, ..record })))
        })
        .await
    }

    /// Leaves the move to a later command.
    pub async fn release(&self) -> Result<()> {
        self.update_all(|record| Ok(record_patch(Some(&record.released())))).await
    }

    /// Ends the move by removing this holder's records. Those of another holder stay.
    pub async fn remove(&self) -> Result<()> {
        for volume in &self.volumes {
            self.update(volume, |current| Ok(self.own_record(current).ok().map(|_| record_patch(None)))).await?;
        }
        Ok(())
    }

    /// Returns `None` if another command has written to the volume since it was seen.
    fn taken_over(&self, seen: &Value, current: &Value) -> Option<MoveRecord> {
        let before = MoveRecord::of(seen);
        let Some(record) = MoveRecord::of(current) else {
            return (before.is_none() && node_of(current) == self.record.from).then(|| self.record.clone());
        };
        let is_abandoned = before.is_some_and(|before| before == record || before.released() == record);
        (is_abandoned || record.holder == self.record.holder)
            .then(|| MoveRecord { holder: self.record.holder.clone(), ..record })
    }

    fn own_record(&self, volume: &Value) -> Result<MoveRecord, Cause> {
        MoveRecord::of(volume).filter(|record| record.holder == self.record.holder).ok_or(Cause::MoveLockLost)
    }

    async fn update_all(&self, patch_for: impl Fn(MoveRecord) -> Result<Value>) -> Result<()> {
        for volume in &self.volumes {
            self.update(volume, |current| patch_for(self.own_record(current)?).map(Some)).await?;
        }
        Ok(())
    }

    /// Patches the version of a volume that `patch_for` has seen. Skips a deleted volume.
    async fn update(&self, volume: &Value, patch_for: impl Fn(&Value) -> Result<Option<Value>>) -> Result<()> {
        let mut conflicts = 0;
        loop {
            let Some(current) = self.current(volume).await? else { return Ok(()) };
            let Some(mut patch) = patch_for(&current)? else { return Ok(()) };
            meta::set(&mut patch, "resourceVersion", meta::resource_version(&current));
            let result = requests::merge_patch(self.admin, &volume_path(volume), &patch).await;
            match result.as_ref().err().and_then(Error::status) {
                Some(StatusCode::CONFLICT | StatusCode::NOT_FOUND) if conflicts < MAX_CONFLICTS => conflicts += 1,
                Some(StatusCode::CONFLICT) => return result.map_err(Error::into_temporary),
                _ => return result,
            }
        }
    }

    /// A volume that a restore has replaced is returned too. It has no record, so the lock is lost.
    async fn current(&self, volume: &Value) -> Result<Option<Value>> {
        requests::get(self.admin, &volume_path(volume)).await
    }
}

pub fn is_lost(error: &Error) -> bool {
    matches!(error.kind(), Cause::MoveLockLost)
}

fn random_id() -> String {
    format!("{:016x}", fastrand::u64(..))
}
