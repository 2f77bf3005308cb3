//! Copies a restored snapshot into etcd. This takes many transactions, so the cluster's record says that an import is
//! in progress until the last one. An interrupted import starts over.

use std::{collections::BTreeMap, mem, time::Duration};

use bytes::Bytes;

use super::{
    connection::{Connection, Failure},
    error,
    keys::{self, CLUSTER, ClusterRecord},
    keyspace::Keyspace,
    requests::explain,
};
use crate::{Compare, Op, Txn, mvcc::StateImage};

/// Both are well below etcd's default limits. A larger value gets a transaction of its own.
const MAX_BATCH_OPS: usize = 100;
const MAX_BATCH_BYTES: usize = 512 << 10;

pub async fn run(
    connection: &Connection,
    keyspace: &Keyspace,
    claim: &ClusterRecord,
    image: &StateImage,
) -> Result<(), Failure> {
    tracing::info!(keys = image.map.len(), "copying the restored snapshot into etcd");
    let mut importer = Importer { connection, keyspace, claim, ops: Vec::new(), bytes: 0 };
    // Leases get new IDs, because all of etcd's users share one range of them.
    let mut leases = BTreeMap::new();
    for (&old_id, &ttl_ms) in &image.base.leases {
        let id = connection.grant(None, Duration::from_millis(ttl_ms)).await?;
        connection.put(keyspace.key(&keys::lease(id)), ttl_ms.to_string(), Some(id)).await?;
        leases.insert(old_id, id);
    }
    let records: Vec<_> = image.map.values().cloned().collect();
    for kv in records {
        let bytes = kv.key.len() + kv.value.len();
        if importer.ops.len() == MAX_BATCH_OPS || importer.bytes + bytes > MAX_BATCH_BYTES {
            importer.flush().await?;
        }
        let lease = kv.lease.and_then(|id| leases.get(&id).copied());
        importer.ops.push(Op::Put { key: kv.key.clone(), value: kv.value.clone(), lease });
        importer.bytes += bytes;
    }
    importer.flush().await?;
    let complete = ClusterRecord { is_importing: false, ..claim.clone() };
    importer.ops.push(Op::Put { key: Bytes::from_static(CLUSTER), value: complete.encode().into(), lease: None });
    importer.flush().await
}

struct Importer<'a> {
    connection: &'a Connection,
    keyspace: &'a Keyspace,
    claim: &'a ClusterRecord,
    ops: Vec<Op>,
    bytes: usize,
}

impl Importer<'_> {
    async fn flush(&mut self) -> Result<(), Failure> {
        // Guarded, so that a delayed batch of an earlier attempt cannot overwrite a running cluster's keys.
        let guard = Compare::Value { key: Bytes::from_static(CLUSTER), equals: self.claim.encode().into() };
        let txn = Txn { compare: vec![guard], then: mem::take(&mut self.ops), otherwise: Vec::new() };
        self.bytes = 0;
        let response = self.connection.txn(self.keyspace.txn(&txn)).await;
        if response.map_err(|failure| explain(failure, &txn))?.succeeded {
            return Ok(());
        }
        Err(error("another process changed the keys under --datastore-prefix during the restore").into())
    }
}
