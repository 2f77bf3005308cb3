//! Rejects transactions that change a key twice at one revision, as etcd does.
//!
//! The two branches are exclusive, so each is checked separately. A nested transaction contributes the changes of both
//! of its branches.

use std::collections::HashMap;

use bytes::Bytes;

use crate::{Error, Op, Txn, command::MAX_DEPTH, types::in_range};

pub fn check(txn: &Txn) -> Result<(), Error> {
    for branch in [&txn.then, &txn.otherwise] {
        // Most branches have a single operation, which cannot conflict.
        if !matches!(branch[..], [] | [Op::Put { .. } | Op::Update { .. } | Op::Delete { .. } | Op::Range { .. }]) {
            changes(branch, 0)?;
        }
    }
    Ok(())
}

const DUPLICATE_KEY: Error = Error::InvalidTxn { reason: "a key is changed twice" };

/// The keys that a list of operations changes.
#[derive(Default)]
struct Changes<'a> {
    /// Maps each key to the index of the operation that puts it.
    puts: HashMap<&'a Bytes, usize>,
    /// The start and end of each deleted range, as in [`Op::Delete`].
    deletes: Vec<(&'a Bytes, Option<&'a Bytes>)>,
}

impl Changes<'_> {
    fn deletes(&self, key: &Bytes) -> bool {
        let mut deletes = self.deletes.iter();
        deletes.any(|(start, end)| end.map_or(key == *start, |end| in_range(key, start, end)))
    }
}

fn changes(ops: &[Op], depth: usize) -> Result<Changes<'_>, Error> {
    if depth > MAX_DEPTH {
        return Err(Error::InvalidTxn { reason: "transactions are nested too deeply" });
    }
    let mut combined = Changes::default();
    for op in ops {
        if let Op::Delete { start, end } = op {
            combined.deletes.push((start, end.as_ref()));
        }
    }
    for (index, op) in ops.iter().enumerate() {
        let Op::Txn(inner) = op else { continue };
        let branches = [changes(&inner.then, depth + 1)?, changes(&inner.otherwise, depth + 1)?];
        for key in branches.iter().flat_map(|branch| branch.puts.keys()) {
            // Only one branch of the nested transaction runs, so both may put the same key.
            if combined.deletes(key) || *combined.puts.entry(key).or_insert(index) != index {
                return Err(DUPLICATE_KEY);
            }
        }
        for branch in branches {
            combined.deletes.extend(branch.deletes);
        }
    }
    for (index, op) in ops.iter().enumerate() {
        if let Op::Put { key, .. } | Op::Update { key, .. } = op
            && (combined.deletes(key) || combined.puts.insert(key, index).is_some())
        {
            return Err(DUPLICATE_KEY);
        }
    }
    Ok(combined)
}
