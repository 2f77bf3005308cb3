//! Checks that a history is linearizable, and that watchers received all events in order.
//!
//! Revisions give the order of writes, so no search is needed. The writes are replayed on a simple model. Every
//! response must match the model's, no write may precede one that was acknowledged before it started, and every change
//! must stem from a request.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

use super::clients::{Moment, Operation, Outcome, Record, WatchItem, WatchLog};
use crate::{
    Batch, Compare, Event, EventKind, KeyValue, Op, OpResult, Revision, Txn, TxnResult, mvcc::FIRST_REVISION,
    types::in_range,
};

/// The events of every revision, from the first member that applied it.
#[derive(Debug, Default)]
pub struct Archive {
    batches: BTreeMap<Revision, Arc<Batch>>,
}

impl Archive {
    pub fn add(&mut self, batch: &Arc<Batch>) -> Result<(), String> {
        match self.batches.get(&batch.revision) {
            Some(archived) if archived == batch => Ok(()),
            Some(archived) => Err(format!("revision {} was {archived:?} and is {batch:?}", batch.revision)),
            None if batch.revision == self.newest() + 1 => {
                self.batches.insert(batch.revision, batch.clone());
                Ok(())
            }
            None => Err(format!("revision {} follows {}", batch.revision, self.newest())),
        }
    }

    pub fn newest(&self) -> Revision {
        self.batches.last_key_value().map_or(FIRST_REVISION, |(&revision, _)| revision)
    }

    /// Returns the last value of the most recently deleted key.
    pub fn last_deleted(&self) -> Option<Arc<KeyValue>> {
        let events = self.batches.values().rev().flat_map(|batch| &batch.events);
        events.filter(|event| event.kind == EventKind::Delete).find_map(|event| event.previous.clone())
    }
}

type Model = BTreeMap<Bytes, Arc<KeyValue>>;

/// Evaluates a transaction on the model. Returns its result and its events at `revision`.
fn evaluate(model: &Model, txn: &Txn, revision: Revision) -> (TxnResult, Vec<Event>) {
    let mut model = model.clone();
    let succeeded = txn.compare.iter().all(|compare| match compare {
        Compare::ModRevision { key, equals } => model.get(key).map_or(0, |kv| kv.mod_revision) == *equals,
        Compare::CreateRevision { key, equals } => model.get(key).map_or(0, |kv| kv.create_revision) == *equals,
        Compare::Version { key, equals } => model.get(key).map_or(0, |kv| kv.version) == *equals,
        Compare::Value { key, equals } => model.get(key).is_some_and(|kv| kv.value == *equals),
        Compare::Keys { .. } => unreachable!("not generated"),
    });
    let mut events = Vec::new();
    let mut results = Vec::new();
    for op in if succeeded { &txn.then } else { &txn.otherwise } {
        let (Op::Put { key: start, .. } | Op::Delete { start, .. } | Op::Range { start, .. }) = op else {
            unreachable!("not generated")
        };
        let end = match op {
            Op::Put { .. } => None,
            Op::Delete { end, .. } | Op::Range { end, .. } => end.as_ref(),
            Op::Update { .. } | Op::Txn(_) => unreachable!("not generated"),
        };
        let is_selected = |key: &Bytes| end.map_or(key == start, |end| in_range(key, start, end));
        let items: Vec<Arc<KeyValue>> = model.values().filter(|kv| is_selected(&kv.key)).cloned().collect();
        results.push(match op {
            Op::Put { key, value, lease } => {
                let old = model.get(key).cloned();
                let kv = Arc::new(KeyValue {
                    key: key.clone(),
                    value: value.clone(),
                    create_revision: old.as_ref().map_or(revision, |old| old.create_revision),
                    mod_revision: revision,
                    version: old.as_ref().map_or(1, |old| old.version + 1),
                    lease: *lease,
                });
                model.insert(key.clone(), kv.clone());
                events.push(Event { kind: EventKind::Put, kv: kv.clone(), previous: old.clone() });
                OpResult::Put { kv, previous: old }
            }
            Op::Delete { .. } => {
                for kv in &items {
                    model.remove(&kv.key);
                    let last = KeyValue { mod_revision: revision, ..KeyValue::clone(kv) };
                    events.push(Event { kind: EventKind::Delete, kv: Arc::new(last), previous: Some(kv.clone()) });
                }
                OpResult::Delete { deleted: items }
            }
            Op::Range { .. } => OpResult::Range { items },
            Op::Update { .. } | Op::Txn(_) => unreachable!("not generated"),
        });
    }
    let revision = if events.is_empty() { revision - 1 } else { revision };
    (TxnResult { succeeded, revision, results }, events)
}

fn changed(result: &TxnResult) -> bool {
    result.results.iter().any(|result| match result {
        OpResult::Put { .. } => true,
        OpResult::Delete { deleted } => !deleted.is_empty(),
        OpResult::Range { .. } => false,
        OpResult::Txn { .. } => unreachable!("not generated"),
    })
}

/// An operation with its position in the revision order.
struct OrderedOperation<'a> {
    operation: &'a Operation,
    started: Moment,
    ended: Option<Moment>,
    revision: Revision,
    is_write: bool,
}

/// Checks that one sequence of operations explains all responses.
pub fn history(archive: &Archive, records: &[Record]) -> Result<(), String> {
    let mut writes: BTreeMap<Revision, Vec<(&Txn, &TxnResult)>> = BTreeMap::new();
    let mut reads: BTreeMap<Revision, Vec<&Record>> = BTreeMap::new();
    // Transactions without a response, which may or may not have been applied.
    let mut unknown: Vec<(&Record, &Txn)> = Vec::new();
    let mut ordered = Vec::new();
    for record in records {
        let (started, ended) = (record.started, record.outcome.as_ref().map(|(moment, _)| *moment));
        match (&record.operation, record.outcome.as_ref().map(|(_, outcome)| outcome)) {
            (Operation::Txn(txn), Some(Outcome::Txn(result))) => {
                let (revision, is_write) = (result.revision, changed(result));
                ordered.push(OrderedOperation { operation: &record.operation, started, ended, revision, is_write });
                match is_write {
                    true => writes.entry(revision).or_default().push((txn, result)),
                    false => reads.entry(revision).or_default().push(record),
                }
            }
            (Operation::Txn(txn), None) => unknown.push((record, txn)),
            (Operation::Read { linearizable }, Some(Outcome::Seen { revision, .. })) => {
                reads.entry(*revision).or_default().push(record);
                if *linearizable {
                    ordered.push(OrderedOperation {
                        operation: &record.operation,
                        started,
                        ended,
                        revision: *revision,
                        is_write: false,
                    });
                }
            }
            _ => {}
        }
    }
    let seen = first_seen(&ordered);
    let (mut model, mut unexplained) = (Model::new(), Vec::new());
    check_reads(&model, reads.remove(&FIRST_REVISION).as_deref().unwrap_or_default(), FIRST_REVISION)?;
    for (&revision, batch) in &archive.batches {
        match writes.remove(&revision).as_deref() {
            Some([(txn, result)]) => {
                let (expected, events) = evaluate(&model, txn, revision);
                if expected != **result || events != batch.events {
                    return Err(format!("{txn:?} returned {result:?}, expected {expected:?}; it left {batch:?}"));
                }
            }
            Some(duplicates) => return Err(format!("revision {revision} was given to {} writes", duplicates.len())),
            None if is_lease_expiry(batch) => {}
            None => {
                // A request that started after this revision was observed cannot have caused it.
                let first_seen_at = seen.range(revision..).next().map_or(Moment::MAX, |(_, &moment)| moment);
                let could_cause = |(record, txn): &(&Record, &Txn)| {
                    record.started < first_seen_at && evaluate(&model, txn, revision).1 == batch.events
                };
                let candidates = (0..unknown.len()).filter(|&index| could_cause(&unknown[index])).collect();
                unexplained.push(Unexplained { batch, candidates });
            }
        }
        apply_events(&mut model, &batch.events);
        check_reads(&model, reads.remove(&revision).as_deref().unwrap_or_default(), revision)?;
    }
    if let Some((revision, _)) = writes.first_key_value() {
        return Err(format!("a write was acknowledged at revision {revision}, but it is missing from the archive"));
    }
    if let Some((revision, _)) = reads.first_key_value() {
        return Err(format!("a client read revision {revision}, which never existed"));
    }
    for (batch, write_index) in match_unacknowledged_writes(&unexplained)? {
        let (record, _) = unknown[write_index];
        let (operation, started) = (&record.operation, record.started);
        ordered.push(OrderedOperation { operation, started, ended: None, revision: batch.revision, is_write: true });
    }
    check_real_time_order(ordered)
}

fn apply_events(model: &mut Model, events: &[Event]) {
    for event in events {
        match event.kind {
            EventKind::Put => drop(model.insert(event.kv.key.clone(), event.kv.clone())),
            EventKind::Delete => drop(model.remove(&event.kv.key)),
        }
    }
}

/// A batch without an acknowledged write, and the unacknowledged writes that could have caused it.
struct Unexplained<'a> {
    batch: &'a Batch,
    /// Indexes into the list of writes with an unknown outcome.
    candidates: Vec<usize>,
}

/// Assigns each batch a distinct write, by maximum matching with augmenting paths. A greedy choice could take the only
/// write that fits another batch.
fn match_unacknowledged_writes<'a>(unexplained: &[Unexplained<'a>]) -> Result<Vec<(&'a Batch, usize)>, String> {
    fn augment(
        index: usize,
        unexplained: &[Unexplained<'_>],
        taken: &mut BTreeMap<usize, usize>,
        tried: &mut BTreeSet<usize>,
    ) -> bool {
        for &write_index in &unexplained[index].candidates {
            if !tried.insert(write_index) {
                continue;
            }
            let free = taken.get(&write_index).copied().is_none_or(|other| augment(other, unexplained, taken, tried));
            if free {
                taken.insert(write_index, index);
                return true;
            }
        }
        false
    }
    let mut taken = BTreeMap::new();
    for index in 0..unexplained.len() {
        if !augment(index, unexplained, &mut taken, &mut BTreeSet::new()) {
            return Err(format!("no request explains {:?}", unexplained[index].batch));
        }
    }
    Ok(taken.into_iter().map(|(write_index, index)| (unexplained[index].batch, write_index)).collect())
}

/// Returns, for each revision, when it or a later one first appeared in a response.
fn first_seen(ordered: &[OrderedOperation<'_>]) -> BTreeMap<Revision, Moment> {
    let mut seen: BTreeMap<Revision, Moment> = BTreeMap::new();
    for OrderedOperation { revision, ended, .. } in ordered {
        let Some(ended) = *ended else { continue };
        seen.entry(*revision).and_modify(|first| *first = ended.min(*first)).or_insert(ended);
    }
    let mut earliest = Moment::MAX;
    for first in seen.values_mut().rev() {
        earliest = earliest.min(*first);
        *first = earliest;
    }
    seen
}

/// Checks that the responses of reads and no-op transactions match the model.
fn check_reads(model: &Model, records: &[&Record], revision: Revision) -> Result<(), String> {
    for record in records {
        match (&record.operation, &record.outcome) {
            (Operation::Txn(txn), Some((_, Outcome::Txn(result)))) => {
                let (expected, _) = evaluate(model, txn, revision + 1);
                if expected != *result {
                    return Err(format!("{txn:?} returned {result:?}, expected {expected:?}"));
                }
            }
            (_, Some((_, Outcome::Seen { items, .. }))) if !items.iter().eq(model.values()) => {
                return Err(format!("at revision {revision} a client read {items:?}, expected {model:?}"));
            }
            _ => {}
        }
    }
    Ok(())
}

fn is_lease_expiry(batch: &Batch) -> bool {
    let lease = batch.events.first().and_then(|event| event.kv.lease);
    lease.is_some() && batch.events.iter().all(|event| event.kind == EventKind::Delete && event.kv.lease == lease)
}

/// Checks real-time order: an operation follows all that completed before it started.
fn check_real_time_order(mut ordered: Vec<OrderedOperation<'_>>) -> Result<(), String> {
    let mut ends: Vec<(Moment, Revision)> = ordered.iter().filter_map(|p| Some((p.ended?, p.revision))).collect();
    ends.sort_unstable();
    ordered.sort_unstable_by_key(|p| p.started);
    let (mut ends, mut max_acknowledged) = (ends.into_iter().peekable(), 0);
    for OrderedOperation { operation, started, revision, is_write, .. } in ordered {
        while let Some((_, acknowledged)) = ends.next_if(|(moment, _)| *moment < started) {
            max_acknowledged = max_acknowledged.max(acknowledged);
        }
        if revision < max_acknowledged || is_write && revision == max_acknowledged {
            return Err(format!(
                "{operation:?}, begun at moment {started}, took effect at revision {revision}, when {max_acknowledged} had been acknowledged"
            ));
        }
    }
    Ok(())
}

/// Checks that watch events are ordered, unique, atomic and without gaps, and that progress is never ahead of them.
pub fn watches(archive: &Archive, logs: &[WatchLog]) -> Result<(), String> {
    for log in logs {
        let mut next = log.from;
        for received in &log.received {
            match received {
                WatchItem::Batch(batch) if batch.revision != next => {
                    return Err(format!("a watcher received revision {}, expected {next}", batch.revision));
                }
                WatchItem::Batch(batch) => {
                    if archive.batches.get(&batch.revision) != Some(batch) {
                        return Err(format!("a watcher received {batch:?}, which differs from the archive"));
                    }
                    next += 1;
                }
                WatchItem::Progress(revision) if *revision >= next => {
                    return Err(format!("a watcher reported progress {revision} before receiving {next}"));
                }
                WatchItem::Progress(_) => {}
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> Txn {
        let op = Op::Put { key: key.to_owned().into(), value: value.to_owned().into(), lease: None };
        Txn { then: vec![op], ..Txn::default() }
    }

    /// Builds an archive from puts, and returns their results.
    fn archive(puts: &[Txn]) -> (Archive, Vec<TxnResult>) {
        let (mut archive, mut model, mut results) = (Archive::default(), Model::new(), Vec::new());
        for (txn, revision) in puts.iter().zip(2..) {
            let (result, events) = evaluate(&model, txn, revision);
            apply_events(&mut model, &events);
            archive.add(&Arc::new(Batch { revision, events })).unwrap();
            results.push(result);
        }
        (archive, results)
    }

    fn write_record(started: Moment, ended: Option<Moment>, txn: &Txn, result: &TxnResult) -> Record {
        let outcome = ended.map(|ended| (ended, Outcome::Txn(result.clone())));
        Record { started, operation: Operation::Txn(txn.clone()), outcome }
    }

    fn read(started: Moment, ended: Moment, revision: Revision, items: Vec<Arc<KeyValue>>) -> Record {
        let outcome = Some((ended, Outcome::Seen { revision, items }));
        Record { started, operation: Operation::Read { linearizable: true }, outcome }
    }

    #[test]
    fn accepts_only_linearizable_histories() {
        let (a, b, c) = (put("k", "1"), put("k", "2"), put("k", "3"));
        let (two_revisions, results) = archive(&[a.clone(), b.clone()]);
        let item = |n: usize| match &results[n].results[0] {
            OpResult::Put { kv, .. } => vec![kv.clone()],
            other => panic!("{other:?}"),
        };
        let sequential = || vec![write_record(1, Some(2), &a, &results[0]), write_record(3, Some(4), &b, &results[1])];
        let with_record = |extra: Record| sequential().into_iter().chain([extra]).collect::<Vec<_>>();
        let good: [(&str, Vec<Record>); 4] = [
            ("sequential writes", sequential()),
            (
                "concurrent writes",
                vec![write_record(1, Some(4), &b, &results[1]), write_record(2, Some(3), &a, &results[0])],
            ),
            ("lost response", vec![write_record(1, None, &a, &results[0]), write_record(3, Some(4), &b, &results[1])]),
            ("a read concurrent with a write may see either value", with_record(read(2, 5, 2, item(0)))),
        ];
        for (case, records) in good {
            assert_eq!(history(&two_revisions, &records), Ok(()), "{case}");
        }
        let bad: [(&str, Vec<Record>, &str); 7] = [
            ("a stale read", with_record(read(5, 6, 2, item(0))), "had been acknowledged"),
            ("a read of a state that never existed", with_record(read(5, 6, 3, item(0))), "a client read"),
            ("a read from the future", with_record(read(5, 6, 9, item(1))), "which never existed"),
            (
                "reordered writes",
                vec![write_record(1, Some(2), &b, &results[1]), write_record(3, Some(4), &a, &results[0])],
                "had been acknowledged",
            ),
            ("a write without a request", vec![write_record(1, Some(2), &a, &results[0])], "no request explains"),
            (
                "a lost write",
                with_record(write_record(5, Some(6), &c, &TxnResult { revision: 4, ..results[1].clone() })),
                "missing from the archive",
            ),
            ("two writes at one revision", with_record(write_record(5, Some(6), &b, &results[1])), "was given to 2"),
        ];
        for (case, records, message) in bad {
            let found = history(&two_revisions, &records).expect_err(case);
            assert!(found.contains(message), "{case}: {found}");
        }
    }

    #[test]
    fn detects_invalid_watch_logs() {
        let (archive, _) = archive(&[put("a", "1"), put("b", "2"), put("a", "3")]);
        let batch = |revision| WatchItem::Batch(archive.batches[&revision].clone());
        let good = WatchLog {
            from: 2,
            received: vec![batch(2), WatchItem::Progress(2), batch(3), batch(4), WatchItem::Progress(4)],
        };
        assert_eq!(watches(&archive, &[good]), Ok(()));
        for (case, received) in [
            ("a gap", vec![batch(2), batch(4)]),
            ("a duplicate", vec![batch(2), batch(2)]),
            ("backwards", vec![batch(3), batch(2)]),
            ("progress ahead of events", vec![batch(2), WatchItem::Progress(3), batch(3)]),
        ] {
            assert!(watches(&archive, &[WatchLog { from: 2, received }]).is_err(), "{case}");
        }
    }

    /// The first unacknowledged write fits both deletes, and the second only the first delete.
    #[test]
    fn matches_each_batch_to_a_distinct_write() {
        let delete = |end: Option<&'static [u8]>| Txn {
            then: vec![Op::Delete { start: Bytes::from_static(b"k"), end: end.map(Bytes::from_static) }],
            ..Txn::default()
        };
        let (delete_range, delete_key) = (delete(Some(b"l")), delete(None));
        let txns = [put("k", "1"), delete_key.clone(), put("k", "2"), put("k2", "3"), delete_range.clone()];
        let (five_revisions, results) = archive(&txns);
        let mut records =
            vec![write_record(1, None, &delete_range, &results[4]), write_record(2, None, &delete_key, &results[1])];
        for (index, started) in [(0, 3), (2, 5), (3, 7)] {
            records.push(write_record(started, Some(started + 1), &txns[index], &results[index]));
        }
        assert_eq!(history(&five_revisions, &records), Ok(()));
        records.remove(1);
        assert!(history(&five_revisions, &records).unwrap_err().contains("no request explains"));
    }
}
