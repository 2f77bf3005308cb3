//! Translates keys, revisions and transactions between the store and etcd. Pure.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Change, Compare, KeyValue, LeaseId, Op, OpResult, Operand, Relation, Revision, Txn,
    etcd::messages::{
        self as etcd, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
    prefix_end,
};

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

    /// Copies the key and value, so that the record does not keep the whole response in memory.
    pub fn record(&self, kv: &etcd::KeyValue) -> Arc<KeyValue> {
        Arc::new(KeyValue {
            key: Bytes::copy_from_slice(kv.key.get(self.prefix.len()..).unwrap_or_default()),
            value: Bytes::copy_from_slice(&kv.value),
            create_revision: self.store_revision(kv.create_revision),
            mod_revision: self.store_revision(kv.mod_revision),
            version: kv.version as u64,
            lease: (kv.lease != 0).then_some(LeaseId(kv.lease as u64)),
        })
    }

    pub fn txn(&self, txn: &Txn) -> TxnRequest {
        let compare = txn.compare.iter().map(|compare| self.compare(compare)).collect();
        let ops = |ops: &[Op]| ops.iter().map(|op| RequestOp { request: Some(self.op(op)) }).collect::<Vec<_>>();
        TxnRequest { compare, success: ops(&txn.then), failure: ops(&txn.otherwise) }
    }

    fn compare(&self, compare: &Compare) -> etcd::Compare {
        let equal = |key: &[u8], operand: Operand| self.compare_key(key, Relation::Equal, &operand);
        match compare {
            Compare::ModRevision { key, equals } => equal(key, Operand::ModRevision(*equals as i64)),
            Compare::CreateRevision { key, equals } => equal(key, Operand::CreateRevision(*equals as i64)),
            Compare::Version { key, equals } => equal(key, Operand::Version(*equals as i64)),
            Compare::Value { key, equals } => equal(key, Operand::Value(equals.clone())),
            Compare::Keys { start, end, relation, operand } => {
                let range_end = self.range_end(end.as_deref()).into();
                etcd::Compare { range_end, ..self.compare_key(start, *relation, operand) }
            }
        }
    }

    fn compare_key(&self, key: &[u8], relation: Relation, operand: &Operand) -> etcd::Compare {
        let result = match relation {
            Relation::Equal => CompareResult::Equal,
            Relation::NotEqual => CompareResult::NotEqual,
            Relation::Greater => CompareResult::Greater,
            Relation::Less => CompareResult::Less,
        };
        let (target, value) = match operand {
            Operand::ModRevision(revision) => {
                (CompareTarget::Mod, TargetUnion::ModRevision(self.etcd_revision(*revision)))
            }
            Operand::CreateRevision(revision) => {
                (CompareTarget::Create, TargetUnion::CreateRevision(self.etcd_revision(*revision)))
            }
            Operand::Version(version) => (CompareTarget::Version, TargetUnion::Version(*version)),
            Operand::Value(value) => (CompareTarget::Value, TargetUnion::Value(value.clone())),
            Operand::Lease(lease) => (CompareTarget::Lease, TargetUnion::Lease(*lease)),
        };
        etcd::Compare {
            result: result.into(),
            target: target.into(),
            key: self.key(key).into(),
            range_end: Bytes::new(),
            target_union: Some(value),
        }
    }

    fn op(&self, op: &Op) -> Request {
        match op {
            Op::Put { key, value, lease } => self.put(key, &Change::Set(value.clone()), &Change::Set(*lease)),
            Op::Update { key, value, lease } => self.put(key, value, lease),
            Op::Delete { start, end } => Request::RequestDeleteRange(DeleteRangeRequest {
                key: self.key(start).into(),
                range_end: self.range_end(end.as_deref()).into(),
                prev_kv: true,
            }),
            Op::Range { start, end } => Request::RequestRange(RangeRequest {
                key: self.key(start).into(),
                range_end: self.range_end(end.as_deref()).into(),
                ..RangeRequest::default()
            }),
            Op::Txn(txn) => Request::RequestTxn(self.txn(txn)),
        }
    }

    fn put(&self, key: &[u8], value: &Change<Bytes>, lease: &Change<Option<LeaseId>>) -> Request {
        let mut request = PutRequest { key: self.key(key).into(), prev_kv: true, ..PutRequest::default() };
        match lease {
            Change::Keep => request.ignore_lease = true,
            Change::Set(lease) => request.lease = lease.map_or(0, |id| id.0 as i64),
        }
        match value {
            Change::Keep => request.ignore_value = true,
            Change::Set(value) => request.value = value.clone(),
        }
        Request::RequestPut(request)
    }

    /// Returns `None` if the response does not belong to the transaction.
    pub fn results(&self, txn: &Txn, response: &TxnResponse, revision: Revision) -> Option<Vec<OpResult>> {
        let ops = if response.succeeded { &txn.then } else { &txn.otherwise };
        let mut responses = response.responses.iter();
        ops.iter().map(|op| self.result(op, responses.next()?.response.as_ref()?, revision)).collect()
    }

    fn result(&self, op: &Op, response: &Response, revision: Revision) -> Option<OpResult> {
        let records = |kvs: &[etcd::KeyValue]| kvs.iter().map(|kv| self.record(kv)).collect::<Vec<_>>();
        Some(match (op, response) {
            (_, Response::ResponsePut(put)) => {
                let previous = put.prev_kv.as_ref().map(|kv| self.record(kv));
                OpResult::Put { kv: Arc::new(written_record(op, previous.as_deref(), revision)?), previous }
            }
            (_, Response::ResponseDeleteRange(delete)) => OpResult::Delete { deleted: records(&delete.prev_kvs) },
            (_, Response::ResponseRange(range)) => OpResult::Range { items: records(&range.kvs) },
            (Op::Txn(txn), Response::ResponseTxn(nested)) => {
                OpResult::Txn { succeeded: nested.succeeded, results: self.results(txn, nested, revision)? }
            }
            (_, Response::ResponseTxn(_)) => return None,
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
