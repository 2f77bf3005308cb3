//! Applies transactions in two phases.
//!
//! The first evaluates all comparisons against the prior state, and validates the chosen operations. Only the second
//! writes, so a rejected transaction changes nothing.

use std::{cmp::Ordering, sync::Arc};

use bytes::Bytes;

use super::{Applied, ApplyError, CommandOutput, Position, State};
use crate::{
    Change, Compare, Event, EventKind, KeyValue, LeaseId, Op, OpResult, Operand, Relation, Revision, Size, Txn,
    TxnResult, map::key_to_store,
};

impl State {
    pub(super) fn apply_txn(&mut self, position: Position, timestamp_ms: u64, txn: &Txn) -> Applied {
        // The outcomes of nested transactions, in visiting order.
        let mut nested_outcomes = Vec::new();
        let succeeded = match self.evaluate(txn, &mut nested_outcomes) {
            Ok(succeeded) => succeeded,
            Err(error) => return Applied::rejected(error),
        };
        let revision = self.revision + 1;
        let mut events = Vec::with_capacity(branch(txn, succeeded).len());
        let results = self.apply_ops(branch(txn, succeeded), &mut nested_outcomes.into_iter(), revision, &mut events);
        let batch = self.commit(position, timestamp_ms, events, None);
        Applied { result: Ok(CommandOutput::Txn(TxnResult { succeeded, revision: self.revision, results })), batch }
    }

    /// Evaluates a transaction's comparisons and validates the chosen branch.
    fn evaluate(&self, txn: &Txn, nested_outcomes: &mut Vec<bool>) -> Result<bool, ApplyError> {
        let succeeded = txn.compare.iter().all(|compare| self.compare_holds(compare));
        for op in branch(txn, succeeded) {
            match op {
                Op::Put { lease, .. } => self.check_lease(*lease)?,
                Op::Update { key, lease, .. } => {
                    if !self.map.contains(key) {
                        return Err(ApplyError::KeyNotFound);
                    }
                    if let Change::Set(lease) = lease {
                        self.check_lease(*lease)?;
                    }
                }
                Op::Delete { .. } | Op::Range { .. } => {}
                Op::Txn(txn) => {
                    // Reserve the slot first, so that an outcome precedes those of the transactions nested in it.
                    let outcome_index = nested_outcomes.len();
                    nested_outcomes.push(false);
                    nested_outcomes[outcome_index] = self.evaluate(txn, nested_outcomes)?;
                }
            }
        }
        Ok(succeeded)
    }

    fn check_lease(&self, lease: Option<LeaseId>) -> Result<(), ApplyError> {
        lease.filter(|id| !self.leases.contains_key(id)).map_or(Ok(()), |id| Err(ApplyError::LeaseNotFound(id)))
    }

    fn compare_holds(&self, compare: &Compare) -> bool {
        let find = |key: &Bytes| self.map.get(key);
        match compare {
            Compare::ModRevision { key, equals } => find(key).map_or(0, |kv| kv.mod_revision) == *equals,
            Compare::CreateRevision { key, equals } => find(key).map_or(0, |kv| kv.create_revision) == *equals,
            Compare::Version { key, equals } => find(key).map_or(0, |kv| kv.version) == *equals,
            Compare::Value { key, equals } => find(key).is_some_and(|kv| kv.value == *equals),
            Compare::Keys { start, end: None, relation, operand } => compare_record(find(start), *relation, operand),
            Compare::Keys { start, end: Some(end), relation, operand } => {
                let mut range = self.map.range(start, end).peekable();
                match range.peek() {
                    None => compare_record(None, *relation, operand),
                    Some(_) => range.all(|kv| compare_record(Some(kv), *relation, operand)),
                }
            }
        }
    }

    fn apply_ops(
        &mut self,
        ops: &[Op],
        nested_outcomes: &mut std::vec::IntoIter<bool>,
        revision: Revision,
        events: &mut Vec<Event>,
    ) -> Vec<OpResult> {
        let mut results = Vec::with_capacity(ops.len());
        for op in ops {
            results.push(match op {
                Op::Put { key, value, lease } => self.put(Put { key, value, lease: *lease }, revision, events),
                Op::Update { key, value, lease } => self.update(key, value, lease, revision, events),
                Op::Delete { start, end } => {
                    let matched = self.select(start, end.as_ref());
                    for kv in &matched {
                        self.delete(kv, revision, events);
                    }
                    OpResult::Delete { deleted: matched }
                }
                Op::Range { start, end } => OpResult::Range { items: self.select(start, end.as_ref()) },
                Op::Txn(txn) => {
                    let succeeded = nested_outcomes.next().unwrap_or(false);
                    let results = self.apply_ops(branch(txn, succeeded), nested_outcomes, revision, events);
                    OpResult::Txn { succeeded, results }
                }
            });
        }
        results
    }

    fn select(&self, start: &Bytes, end: Option<&Bytes>) -> Vec<Arc<KeyValue>> {
        match end {
            None => self.map.get(start).cloned().into_iter().collect(),
            Some(end) => self.map.range(start, end).cloned().collect(),
        }
    }

    fn update(
        &mut self,
        key: &Bytes,
        value: &Change<Bytes>,
        lease: &Change<Option<LeaseId>>,
        revision: Revision,
        events: &mut Vec<Event>,
    ) -> OpResult {
        // The key existed before the transaction, but an earlier operation may have deleted it.
        let old = self.map.get(key).cloned();
        let value = match value {
            Change::Keep => old.as_ref().map(|old| old.value.clone()).unwrap_or_default(),
            Change::Set(value) => value.clone(),
        };
        let lease = match lease {
            Change::Keep => old.and_then(|old| old.lease),
            Change::Set(lease) => *lease,
        };
        self.put(Put { key, value: &value, lease }, revision, events)
    }

    fn put(&mut self, Put { key, value, lease }: Put, revision: Revision, events: &mut Vec<Event>) -> OpResult {
        let new = |key: Bytes, old: Option<&KeyValue>| {
            Arc::new(KeyValue {
                key,
                value: value.clone(),
                create_revision: old.map_or(revision, |old| old.create_revision),
                mod_revision: revision,
                version: old.map_or(1, |old| old.version + 1),
                lease,
            })
        };
        let (kv, previous) = match self.map.get_mut(key) {
            Some(slot) => {
                // Reuse the existing key's allocation, so that its versions share it.
                let kv = new(slot.key.clone(), Some(slot));
                (kv.clone(), Some(std::mem::replace(slot, kv)))
            }
            None => {
                let kv = new(key_to_store(key, value), None);
                self.map.insert(kv.clone());
                (kv, None)
            }
        };
        self.size += Size::of(&kv);
        self.size -= previous.as_deref().map(Size::of).unwrap_or_default();
        if previous.as_ref().and_then(|old| old.lease) != lease {
            self.detach(previous.as_deref());
            if let Some(lease) = lease.and_then(|id| self.leases.get_mut(&id)) {
                lease.keys.insert(kv.key.clone());
            }
        }
        events.push(Event { kind: EventKind::Put, kv: kv.clone(), previous: previous.clone() });
        OpResult::Put { kv, previous }
    }

    pub(super) fn delete(&mut self, kv: &Arc<KeyValue>, revision: Revision, events: &mut Vec<Event>) {
        self.map.remove(&kv.key);
        self.size -= Size::of(kv);
        self.detach(Some(kv));
        let last = KeyValue { mod_revision: revision, ..KeyValue::clone(kv) };
        events.push(Event { kind: EventKind::Delete, kv: Arc::new(last), previous: Some(kv.clone()) });
    }

    pub(super) fn detach(&mut self, kv: Option<&KeyValue>) {
        if let Some(kv) = kv
            && let Some(lease) = kv.lease.and_then(|id| self.leases.get_mut(&id))
        {
            lease.keys.remove(&kv.key);
        }
    }
}

struct Put<'a> {
    key: &'a Bytes,
    value: &'a Bytes,
    lease: Option<LeaseId>,
}

fn branch(txn: &Txn, succeeded: bool) -> &[Op] {
    if succeeded { &txn.then } else { &txn.otherwise }
}

/// Compares a record, or a missing key, with `operand`.
fn compare_record(kv: Option<&Arc<KeyValue>>, relation: Relation, operand: &Operand) -> bool {
    let number = |field: fn(&KeyValue) -> u64, operand: &i64| (kv.map_or(0, |kv| field(kv)) as i64).cmp(operand);
    let order = match operand {
        Operand::ModRevision(operand) => number(|kv| kv.mod_revision, operand),
        Operand::CreateRevision(operand) => number(|kv| kv.create_revision, operand),
        Operand::Version(operand) => number(|kv| kv.version, operand),
        Operand::Lease(operand) => number(|kv| kv.lease.map_or(0, |lease| lease.0), operand),
        // A value comparison on a missing key is always false.
        Operand::Value(operand) => match kv {
            Some(kv) => kv.value.cmp(operand),
            None => return false,
        },
    };
    match relation {
        Relation::Equal => order == Ordering::Equal,
        Relation::NotEqual => order != Ordering::Equal,
        Relation::Greater => order == Ordering::Greater,
        Relation::Less => order == Ordering::Less,
    }
}
