//! The upgrade and the machines' reports in the store.
//!
//! Invariant: a record counts only in the cluster generation that wrote it. So a restored cluster has no orders, even
//! if the release that restored it knows nothing of these keys.

use api::cluster_api::upgrade::{Order, Report, Upgrade};
use bytes::Bytes;
use kinds::status::Status;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use store::{Compare, Op, Revision, Snapshot, Txn};

use crate::storage::{Storage, keys};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record<T> {
    cluster_generation: u64,
    /// A forgotten upgrade keeps its key, so that its revision never repeats.
    value: Option<T>,
}

#[derive(Default)]
pub struct StoredUpgrade {
    /// 0 before the first upgrade.
    pub revision: Revision,
    pub upgrade: Option<Upgrade>,
}

impl StoredUpgrade {
    pub fn order_for(&self, machine: &str) -> Option<Order> {
        self.upgrade.as_ref()?.order_for(machine)
    }
}

pub fn upgrade(snapshot: &Snapshot) -> StoredUpgrade {
    let key = keys::UPGRADE.as_bytes();
    StoredUpgrade { revision: snapshot.get(key).map_or(0, |kv| kv.mod_revision), upgrade: read(snapshot, key) }
}

pub fn report(snapshot: &Snapshot, machine: &str) -> Option<Report> {
    read(snapshot, &keys::upgrade_report(machine))
}

/// Returns the new revision, or `None` if the upgrade is no longer at `revision`.
pub async fn replace_upgrade(
    storage: &Storage,
    revision: Revision,
    upgrade: Option<&Upgrade>,
) -> Result<Option<Revision>, Status> {
    let unchanged = Compare::ModRevision { key: keys::UPGRADE.into(), equals: revision };
    commit(storage, vec![unchanged], put(storage, keys::UPGRADE.into(), upgrade)?).await
}

pub async fn write_report(storage: &Storage, machine: &str, new: &Report) -> Result<(), Status> {
    if report(&storage.store.raw().snapshot(), machine).as_ref() == Some(new) {
        return Ok(());
    }
    commit(storage, Vec::new(), put(storage, keys::upgrade_report(machine), Some(new))?).await.map(drop)
}

/// Deletes a record, unless it has changed since `revision`.
pub async fn delete(storage: &Storage, key: Bytes, revision: Revision) -> Result<(), Status> {
    let unchanged = Compare::ModRevision { key: key.clone(), equals: revision };
    commit(storage, vec![unchanged], Op::Delete { start: key, end: None }).await.map(drop)
}

/// An undecodable record counts as missing, so that it orders nothing and can be replaced.
fn read<T: DeserializeOwned>(snapshot: &Snapshot, key: &[u8]) -> Option<T> {
    let Record { cluster_generation, value } = serde_json::from_slice(&snapshot.get(key)?.value).ok()?;
    value.filter(|_| cluster_generation == snapshot.generation())
}

fn put<T: Serialize>(storage: &Storage, key: Bytes, value: Option<&T>) -> Result<Op, Status> {
    let record = Record { cluster_generation: storage.store.raw().snapshot().generation(), value };
    Ok(Op::Put { key, value: serde_json::to_vec(&record).map_err(Status::internal)?.into(), lease: None })
}

async fn commit(storage: &Storage, compare: Vec<Compare>, op: Op) -> Result<Option<Revision>, Status> {
    let result = storage.store.txn(Txn { compare, then: vec![op], otherwise: Vec::new() }).await;
    let result = result.map_err(|error| storage.failure(error))?;
    Ok(result.succeeded.then_some(result.revision))
}
