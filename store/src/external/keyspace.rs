//! Translates keys, revisions and transactions between the store and etcd. Pure.

use std::sync::Arc;

use bytes::Bytes;
use etcd_client::{self as etcd, CompareOp, DeleteOptions, GetOptions, PutOptions, TxnOp, TxnOpResponse, TxnResponse};

use crate::{Change, Compare, KeyValue, LeaseId, Op, OpResult, Operand, Relation, Revision, Txn, prefix_end};

/// Follows the prefix and cannot be a part of it, so that no cluster's keys lie within another's.
pub const SEPARATOR: char = ':';

#[derive(Debug)]
pub struct Keyspace {
    prefix: Vec<u8>,
    revision_offset: Revision,
}

impl Keyspace {
    pub fn new(prefix: &str, revision_offset: Revision) -> Keyspace {
        Keyspace { prefix: format!("{prefix}{SEPARATOR}").into_bytes(), revision_offset }
    }

    pub fn key(&self, key: &[u8]) -> Vec<u8> {
        [self.prefix.as_slice(), key].concat()
    }

    /// Translates the end of a range, as in [`Op`]. An unbounded range ends with the prefix.
    pub fn range_end(&self, end: Option<&[u8]>) -> Vec<u8> {
        match end {
            None => Vec::new(),
            Some([]) => prefix_end(&self.prefix).to_vec(),
            Some(end) => self.key(end),
        }
    }

    pub fn store_revision(&self, revision: i64) -> Revision {
        revision as u64 + self.revision_offset
    }

    /// 0 still stands for a missing key. A revision from before the restore becomes 1, which is older than any key.
    pub fn etcd_revision(&self, revision: i64) -> i64 {
        if revision <= 0 { revision } else { (revision - self.revision_offset as i64).max(1) }
    }

    pub fn record(&self, kv: &etcd::KeyValue) -> Arc<KeyValue> {
        Arc::new(KeyValue {
            key: Bytes::copy_from_slice(kv.key().get(self.prefix.len()..).unwrap_or_default()),
            value: Bytes::copy_from_slice(kv.value()),
            create_revision: self.store_revision(kv.create_revision()),
            mod_revision: self.store_revision(kv.mod_revision()),
            version: kv.version() as u64,
            lease: (kv.lease() != 0).then_some(LeaseId(kv.lease() as u64)),
        })
    }

    pub fn txn(&self, txn: &Txn) -> etcd::Txn {
        let compares: Vec<_> = txn.compare.iter().map(|compare| self.compare(compare)).collect();
        let ops = |ops: &[Op]| ops.iter().map(|op| self.op(op)).collect::<Vec<_>>();
        etcd::Txn::new().when(compares).and_then(ops(&txn.then)).or_else(ops(&txn.otherwise))
    }

    fn compare(&self, compare: &Compare) -> etcd::Compare {
        let equal = |key: &[u8], operand: Operand| self.compare_key(key, Relation::Equal, &operand);
        match compare {
            Compare::ModRevision { key, equals } => equal(key, Operand::ModRevision(*equals as i64)),
            Compare::CreateRevision { key, equals } => equal(key, Operand::CreateRevision(*equals as i64)),
            Compare::Version { key, equals } => equal(key, Operand::Version(*equals as i64)),
            Compare::Value { key, equals } => equal(key, Operand::Value(equals.clone())),
            Compare::Keys { start, end, relation, operand } => {
                self.compare_key(start, *relation, operand).with_range(self.range_end(end.as_deref()))
            }
        }
    }

    fn compare_key(&self, key: &[u8], relation: Relation, operand: &Operand) -> etcd::Compare {
        let key = self.key(key);
        let op = match relation {
            Relation::Equal => CompareOp::Equal,
            Relation::NotEqual => CompareOp::NotEqual,
            Relation::Greater => CompareOp::Greater,
            Relation::Less => CompareOp::Less,
        };
        match operand {
            Operand::ModRevision(revision) => etcd::Compare::mod_revision(key, op, self.etcd_revision(*revision)),
            Operand::CreateRevision(revision) => etcd::Compare::create_revision(key, op, self.etcd_revision(*revision)),
            Operand::Version(version) => etcd::Compare::version(key, op, *version),
            Operand::Value(value) => etcd::Compare::value(key, op, value.to_vec()),
            Operand::Lease(lease) => etcd::Compare::lease(key, op, *lease),
        }
    }

    fn op(&self, op: &Op) -> TxnOp {
        match op {
            Op::Put { key, value, lease } => self.put(key, &Change::Set(value.clone()), &Change::Set(*lease)),
            Op::Update { key, value, lease } => self.put(key, value, lease),
            Op::Delete { start, end } => {
                let options = DeleteOptions::new().with_range(self.range_end(end.as_deref())).with_prev_key();
                TxnOp::delete(self.key(start), Some(options))
            }
            Op::Range { start, end } => {
                TxnOp::get(self.key(start), Some(GetOptions::new().with_range(self.range_end(end.as_deref()))))
            }
            Op::Txn(txn) => TxnOp::txn(self.txn(txn)),
        }
    }

    fn put(&self, key: &[u8], value: &Change<Bytes>, lease: &Change<Option<LeaseId>>) -> TxnOp {
        let options = PutOptions::new().with_prev_key();
        let options = match lease {
            Change::Keep => options.with_ignore_lease(),
            Change::Set(lease) => options.with_lease(lease.map_or(0, |id| id.0 as i64)),
        };
        match value {
            Change::Keep => TxnOp::put(self.key(key), Vec::new(), Some(options.with_ignore_value())),
            Change::Set(value) => TxnOp::put(self.key(key), value.to_vec(), Some(options)),
        }
    }

    /// Returns `None` if the response does not belong to the transaction.
    pub fn results(&self, txn: &Txn, response: &TxnResponse, revision: Revision) -> Option<Vec<OpResult>> {
        let ops = if response.succeeded() { &txn.then } else { &txn.otherwise };
        let mut responses = response.op_responses().into_iter();
        ops.iter().map(|op| self.result(op, responses.next()?, revision)).collect()
    }

    fn result(&self, op: &Op, response: TxnOpResponse, revision: Revision) -> Option<OpResult> {
        let records = |kvs: &[etcd::KeyValue]| kvs.iter().map(|kv| self.record(kv)).collect::<Vec<_>>();
        Some(match (op, response) {
            (_, TxnOpResponse::Put(put)) => {
                let previous = put.prev_key().map(|kv| self.record(kv));
                OpResult::Put { kv: Arc::new(written_record(op, previous.as_deref(), revision)?), previous }
            }
            (_, TxnOpResponse::Delete(delete)) => OpResult::Delete { deleted: records(delete.prev_kvs()) },
            (_, TxnOpResponse::Get(range)) => OpResult::Range { items: records(range.kvs()) },
            (Op::Txn(txn), TxnOpResponse::Txn(nested)) => {
                OpResult::Txn { succeeded: nested.succeeded(), results: self.results(txn, &nested, revision)? }
            }
            (_, TxnOpResponse::Txn(_)) => return None,
        })
    }
}

/// Derives the record that a put wrote, which etcd does not return.
fn written_record(op: &Op, previous: Option<&KeyValue>, revision: Revision) -> Option<KeyValue> {
    let (key, value, lease) = match op {
        Op::Put { key, value, lease } => (key, value, *lease),
        Op::Update { key, value, lease } => (
            key,
            if let Change::Set(value) = value { value } else { &previous?.value },
            if let Change::Set(lease) = lease { *lease } else { previous?.lease },
        ),
        Op::Delete { .. } | Op::Range { .. } | Op::Txn(_) => return None,
    };
    Some(KeyValue {
        key: key.clone(),
        value: value.clone(),
        create_revision: previous.map_or(revision, |kv| kv.create_revision),
        mod_revision: revision,
        version: previous.map_or(1, |kv| kv.version + 1),
        lease,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_within_the_prefix() {
        let keyspace = Keyspace::new("/a", 0);
        for (end, expected) in [(None, ""), (Some(""), "/a;"), (Some("/x"), "/a:/x")] {
            assert_eq!(keyspace.range_end(end.map(str::as_bytes)), expected.as_bytes());
        }
    }

    #[test]
    fn revision_before_a_restore_never_means_a_missing_key() {
        let keyspace = Keyspace::new("/a", 100);
        assert_eq!([0, 7, 100, 105].map(|revision| keyspace.etcd_revision(revision)), [0, 1, 1, 5]);
        assert_eq!(keyspace.store_revision(5), 105);
    }
}
