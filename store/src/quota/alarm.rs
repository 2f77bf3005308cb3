//! etcd's NOSPACE alarm. A put that exceeds the quota raises it, and all puts are then refused. The alarm is cleared by
//! the first write that fits again, or when an operator disarms it. Pure.
//!
//! An alarm is a key, so it is replicated and survives restarts.

use bytes::Bytes;

use super::QuotaUsage;
use crate::{Change, Compare, Op, Snapshot, Txn, types::prefix_end};

/// The prefix of alarm keys. Each is named after the member that raised it.
pub const ALARMS: &[u8] = b"/minik8s/alarms/";
/// Keys under this prefix (members, alarms, generation) may be written despite the quota: they are small, and recovery
/// needs them.
const INTERNAL_PREFIX: &[u8] = b"/minik8s/";

/// The alarm clears automatically below this percentage of the quota.
const CLEAR_ALARM_PERCENT: usize = 90;

/// The quota decision for a proposal.
#[derive(Debug, PartialEq, Eq)]
pub enum QuotaDecision {
    Proceed,
    /// The proposal would exceed the quota. Raise the alarm and reject it.
    Raise,
    /// The alarm is raised and space is still short. Reject the proposal.
    Refuse,
    /// There is enough space again. Clear the alarm, then proceed.
    Clear,
}

/// Checks a proposal that adds at most `added_bytes`.
pub fn decide(usage: QuotaUsage, alarmed: bool, added_bytes: usize) -> QuotaDecision {
    let bytes = usage.used_bytes();
    let quota = usage.quota.limit_bytes();
    match (alarmed, added_bytes) {
        (_, 0) => QuotaDecision::Proceed,
        (false, added_bytes) if bytes + added_bytes > quota => QuotaDecision::Raise,
        (false, _) => QuotaDecision::Proceed,
        // Include the proposal's size, so that a large value does not clear an alarm that it would raise again.
        (true, added_bytes) if bytes + added_bytes <= quota / 100 * CLEAR_ALARM_PERCENT => QuotaDecision::Clear,
        (true, _) => QuotaDecision::Refuse,
    }
}

/// Returns an upper bound on the bytes that a transaction adds.
pub fn max_added_bytes(txn: &Txn) -> usize {
    let branch = |ops: &[Op]| ops.iter().map(added).sum::<usize>();
    branch(&txn.then).max(branch(&txn.otherwise))
}

fn added(op: &Op) -> usize {
    match op {
        Op::Put { key, .. } | Op::Update { key, .. } if key.starts_with(INTERNAL_PREFIX) => 0,
        Op::Put { key, value, .. } | Op::Update { key, value: Change::Set(value), .. } => key.len() + value.len(),
        Op::Update { value: Change::Keep, .. } | Op::Delete { .. } | Op::Range { .. } => 0,
        Op::Txn(txn) => max_added_bytes(txn),
    }
}

pub fn alarm_key(member: u64) -> Bytes {
    [ALARMS, format!("{member:016x}").as_bytes()].concat().into()
}

/// Builds a transaction that raises the alarm unless it is already raised.
pub fn raise(member: u64) -> Txn {
    let key = alarm_key(member);
    Txn {
        compare: vec![Compare::Version { key: key.clone(), equals: 0 }],
        then: vec![Op::Put { key, value: Bytes::from_static(b"NOSPACE"), lease: None }],
        otherwise: Vec::new(),
    }
}

/// Builds a transaction that clears the alarms of all members.
pub fn clear() -> Txn {
    let delete = Op::Delete { start: Bytes::from_static(ALARMS), end: Some(prefix_end(ALARMS)) };
    Txn { then: vec![delete], ..Txn::default() }
}

/// Returns the members that have raised an alarm.
pub fn alarms(snapshot: &Snapshot) -> Vec<u64> {
    let range = snapshot.map.range(ALARMS, &prefix_end(ALARMS));
    let member = |key: &[u8]| u64::from_str_radix(std::str::from_utf8(key.strip_prefix(ALARMS)?).ok()?, 16).ok();
    range.filter_map(|kv| member(&kv.key)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Quota, Size};

    #[test]
    fn decides_by_usage_and_alarm() {
        for (bytes, alarmed, added_bytes, verdict) in [
            (500, false, 400, QuotaDecision::Proceed),
            (500, false, 501, QuotaDecision::Raise),
            (2000, false, 0, QuotaDecision::Proceed),
            (2000, true, 0, QuotaDecision::Proceed),
            (950, true, 1, QuotaDecision::Refuse),
            (700, true, 100, QuotaDecision::Clear),
            (700, true, 250, QuotaDecision::Refuse),
        ] {
            let usage = QuotaUsage { size: Size { bytes, overhead_bytes: 0 }, quota: Quota::Fixed(1000) };
            assert_eq!(decide(usage, alarmed, added_bytes), verdict, "{bytes} {alarmed} {added_bytes}");
        }
    }

    #[test]
    fn counts_added_bytes() {
        let put = |key: &'static [u8]| Op::Put {
            key: Bytes::from_static(key),
            value: Bytes::from_static(b"12345"),
            lease: None,
        };
        let delete = Op::Delete { start: Bytes::from_static(b"k"), end: None };
        let txn = |then: Vec<Op>| Txn { then, ..Txn::default() };
        assert_eq!(max_added_bytes(&txn(vec![put(b"a"), put(b"b")])), 12);
        assert_eq!(max_added_bytes(&txn(vec![delete.clone()])), 0);
        assert_eq!(max_added_bytes(&txn(vec![put(b"/minik8s/members/x")])), 0);
        assert_eq!(max_added_bytes(&txn(vec![Op::Txn(txn(vec![put(b"a"), delete]))])), 6);
        assert_eq!(max_added_bytes(&raise(7)), 0, "an alarm can always be raised");
    }
}
