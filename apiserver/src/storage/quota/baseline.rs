//! The sizes from which the headroom counts. Pure.
//!
//! They are keys in the store, written with the first write that needs them. So all servers share them, a restart
//! grants no new headroom, and a snapshot has those that belong to its objects.

use bytes::Bytes;
use store::{KeyValue, MIN_QUOTA_BYTES, Op, QuotaUsage, Snapshot};

use super::headroom::Scope;
use crate::storage::keys::{QUOTA_BASELINES, Range};

/// The sizes before the first write that needed the headroom. `None` where none is stored.
pub struct Baseline {
    pub store_bytes: Option<usize>,
    pub scope_bytes: Option<usize>,
}

impl Baseline {
    pub fn read(snapshot: &Snapshot, scope: &Scope, usage: QuotaUsage) -> Baseline {
        // All shares together are less than the quota. More growth means that 0.3.0 ran after a rollback.
        let max_growth_bytes = usage.quota.limit_bytes().max(MIN_QUOTA_BYTES);
        let is_current = |bytes: usize| usage.size.total_bytes().saturating_sub(bytes) <= max_growth_bytes;
        let of_store = snapshot.get(QUOTA_BASELINES.as_bytes()).filter(|kv| parse(kv).is_some_and(is_current));
        let Some(of_store) = of_store else { return Baseline { store_bytes: None, scope_bytes: None } };
        let of_scope = snapshot.get(&scope_key(scope)).filter(|kv| kv.mod_revision >= of_store.mod_revision);
        Baseline { store_bytes: parse(of_store), scope_bytes: of_scope.and_then(|kv| parse(kv)) }
    }

    /// Returns the operations that store these sizes where none is stored.
    pub fn complete(&self, scope: &Scope, store_bytes: usize, scope_bytes: usize) -> Vec<Op> {
        let put = |key, bytes: usize| Op::Put { key, value: bytes.to_string().into(), lease: None };
        let mut ops = Vec::new();
        if self.store_bytes.is_none() {
            ops.push(put(Bytes::from_static(QUOTA_BASELINES.as_bytes()), store_bytes));
        }
        if self.scope_bytes.is_none() {
            ops.push(put(scope_key(scope), scope_bytes));
        }
        ops
    }
}

/// Returns the operation that deletes all baselines, if there are any.
pub fn clear(snapshot: &Snapshot) -> Option<Op> {
    snapshot.get(QUOTA_BASELINES.as_bytes())?;
    let Range { start, end } = Range::prefix(QUOTA_BASELINES.to_owned());
    Some(Op::Delete { start, end: Some(end) })
}

fn scope_key(scope: &Scope) -> Bytes {
    match scope {
        Scope::Namespace(name) => format!("{QUOTA_BASELINES}namespaces/{name}").into(),
        Scope::Resource(name) => format!("{QUOTA_BASELINES}resources/{name}").into(),
        Scope::PeerSlices => format!("{QUOTA_BASELINES}peer-slices").into(),
    }
}

fn parse(kv: &KeyValue) -> Option<usize> {
    std::str::from_utf8(&kv.value).ok()?.parse().ok()
}
