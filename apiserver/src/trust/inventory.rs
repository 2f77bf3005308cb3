//! The known client certificates. One is recorded when it is issued, or else when it is first used.

use std::sync::Arc;

use api::{cluster_api::Certificate, meta::time::rfc3339};
use bytes::Bytes;
use kinds::status::Status;
use store::{Compare, Op, Revision, Txn};
use tls_verify::clients::serial;

use super::{Trust, conflict, machines::select::member_id, write_if_current};
use crate::{
    pki::Pki,
    storage::{Storage, keys},
    util::clock,
};

/// Below etcd's default limit of operations in a transaction.
const PRUNE_BATCH: usize = 100;

pub fn put(certificate: &Certificate) -> Op {
    let value = serde_json::to_vec(certificate).expect("a record is plain data").into();
    Op::Put { key: key(&certificate.serial), value, lease: None }
}

/// Records those of the certificates that are not known yet.
pub async fn record(storage: &Storage, certificates: &[Certificate]) -> Result<(), Status> {
    let mut txn = Txn::default();
    for certificate in certificates.iter().filter(|it| !is_known(storage, &it.serial)) {
        // Its server may be recording it too, as its own.
        txn.compare.push(Compare::ModRevision { key: key(&certificate.serial), equals: 0 });
        txn.then.push(put(certificate));
    }
    write(storage, txn).await.map(drop)
}

/// Records this server as a holder of the certificates, so that they end when it is removed.
pub async fn record_own(storage: &Storage, certificates: &[Certificate]) -> Result<(), Status> {
    let txn = add_holder(storage, certificates, &member_id(storage.store.raw().status().member_id))?;
    if write(storage, txn).await? { Ok(()) } else { Err(conflict()) }
}

fn add_holder(storage: &Storage, certificates: &[Certificate], member: &str) -> Result<Txn, Status> {
    let snapshot = storage.store.snapshot();
    let mut txn = Txn::default();
    for certificate in certificates {
        let key = key(&certificate.serial);
        let stored = snapshot.get(&key)?;
        let equals = stored.as_ref().map_or(0, |kv| kv.mod_revision);
        let stored = stored.and_then(|kv| serde_json::from_slice::<Certificate>(&kv.value).ok());
        let mut record = stored.unwrap_or_else(|| certificate.clone());
        if record.members.iter().all(|holder| holder != member) {
            record.members.push(member.to_owned());
            txn.compare.push(Compare::ModRevision { key, equals });
            txn.then.push(put(&record));
        }
    }
    Ok(txn)
}

/// Returns false if a condition has failed.
async fn write(storage: &Storage, txn: Txn) -> Result<bool, Status> {
    Ok(txn.then.is_empty() || storage.store.txn(txn).await.map_err(|error| storage.failure(error))?.succeeded)
}

/// Records a connection's certificate in the background, if it was not recorded when it was issued.
pub fn observe(trust: &Trust, storage: &Arc<Storage>, der: &[u8]) {
    let is_new = || x509_parser::parse_x509_certificate(der).is_ok_and(|(_, it)| !is_known(storage, &serial(&it)));
    if trust.is_managed
        && is_new()
        && let Ok(certificate) = trust.pki().describe_client(der)
    {
        let storage = storage.clone();
        // After a failure, the next connection tries again.
        tokio::spawn(async move { drop(record(&storage, &[certificate]).await) });
    }
}

/// Lists the unexpired certificates of the trusted CAs, by user and expiry.
pub fn list(storage: &Storage, pki: &Pki) -> Result<Vec<Certificate>, Status> {
    let (mut current, _) = current_and_obsolete(storage, pki)?;
    current.sort_by(|a, b| (&a.user, &a.expires).cmp(&(&b.user, &b.expires)));
    Ok(current)
}

/// Deletes the records of certificates that have expired, or whose CA is retired as of `revision`.
pub async fn prune(storage: &Storage, pki: &Pki, revision: Revision) -> Result<(), Status> {
    let (_, obsolete) = current_and_obsolete(storage, pki)?;
    for batch in obsolete.chunks(PRUNE_BATCH) {
        let deletes = batch.iter().map(|it| Op::Delete { start: key(&it.serial), end: None }).collect();
        write_if_current(storage, revision, deletes).await?;
    }
    Ok(())
}

fn current_and_obsolete(storage: &Storage, pki: &Pki) -> Result<(Vec<Certificate>, Vec<Certificate>), Status> {
    let (snapshot, range) = (storage.store.snapshot(), keys::Range::prefix(keys::CERTIFICATES.to_owned()));
    let (now, authorities, mut all) = (rfc3339(clock::seconds()), pki.authorities(), Vec::new());
    for kv in snapshot.range(&range.start, &range.end) {
        let certificate: Certificate = serde_json::from_slice(&kv?.value).map_err(Status::internal)?;
        all.push(Certificate { revoked: pki.state.revoked.contains_key(&certificate.serial), ..certificate });
    }
    Ok(all.into_iter().partition(|it| it.expires >= now && authorities.iter().any(|ca| ca.fingerprint == it.issuer)))
}

fn is_known(storage: &Storage, serial: &str) -> bool {
    storage.store.snapshot().sealed(&key(serial)).is_some()
}

fn key(serial: &str) -> Bytes {
    format!("{}{serial}", keys::CERTIFICATES).into()
}
