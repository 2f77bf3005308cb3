//! Makes a write fail if another write has claimed one of its port numbers since its snapshot. Pure.
//!
//! A claim either allocates the number or writes its [`keys::node_port_fence`], and is conditional on both keys. There
//! is no key for all ports, because a tenant could keep writing it and so fail every other claim.

use std::collections::BTreeSet;

use bytes::Bytes;
use store::{Compare, Op, Operand, Relation, Revision, Txn};

use crate::storage::keys;

/// The most compares or operations at one level of a transaction. By default, etcd allows 128 for a transaction and
/// those that enclose it together, and all 65,535 ports need four levels.
const MAX_WIDTH: usize = 24;

/// Returns conditions that fail if one of the numbers was claimed after `revision`. With more than [`MAX_WIDTH`]
/// numbers, a claim to a number between them may fail them too.
pub fn unclaimed_since(numbers: &BTreeSet<u16>, revision: Revision) -> Vec<Compare> {
    let mut ranges: Vec<keys::Range> = numbers.iter().map(|number| keys::node_port_claims(*number)).collect();
    // Numbers of different lengths are in another order as keys.
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    let compare = |group: &[keys::Range]| {
        let range = keys::Range { start: group[0].start.clone(), end: group[group.len() - 1].end.clone() };
        unwritten_since(range, revision)
    };
    ranges.chunks(ranges.len().div_ceil(MAX_WIDTH).max(1)).map(compare).collect()
}

/// Like [`unclaimed_since`], for one number.
pub fn number_unclaimed_since(number: u16, revision: Revision) -> Compare {
    unwritten_since(keys::node_port_claims(number), revision)
}

/// Returns the operations that claim numbers without allocating them.
pub fn claim(numbers: &BTreeSet<u16>) -> Vec<Op> {
    let put = |number: &u16| Op::Put { key: keys::node_port_fence(*number), value: Bytes::new(), lease: None };
    let mut ops: Vec<Op> = numbers.iter().map(put).collect();
    while ops.len() > MAX_WIDTH {
        ops = ops.chunks(MAX_WIDTH).map(|group| Op::Txn(Txn { then: group.to_vec(), ..Txn::default() })).collect();
    }
    ops
}

fn unwritten_since(range: keys::Range, revision: Revision) -> Compare {
    let operand = Operand::ModRevision(revision as i64 + 1);
    Compare::Keys { start: range.start, end: Some(range.end), relation: Relation::Less, operand }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What etcd checks against `--max-txn-ops`.
    fn etcd_op_count(compare: &[Compare], ops: &[Op]) -> usize {
        let nested = ops.iter().map(|op| match op {
            Op::Txn(txn) => etcd_op_count(&txn.compare, &txn.then),
            _ => 0,
        });
        compare.len().max(ops.len()) + nested.max().unwrap_or_default()
    }

    #[test]
    fn large_claim_fits_in_an_etcd_transaction() {
        for numbers in [30000..=30023, 30000..=30200, 30000..=32767, 1..=u16::MAX] {
            let numbers: BTreeSet<u16> = numbers.collect();
            let count = etcd_op_count(&unclaimed_since(&numbers, 1), &claim(&numbers));
            assert!(count <= 100, "{} ports leave too little of 128 for the write itself: {count}", numbers.len());
        }
    }
}
