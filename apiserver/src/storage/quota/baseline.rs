//! The sizes from which the headroom counts. Pure.
//!
//! They are keys in the store, written with the first write that needs them. So all servers share them, a restart
//! grants no new headroom, and a snapshot has those that belong to its objects.
//!
//! After a rollback, 0.3.0 grows the store and leaves these keys as they are. The recorded peak shows that.
//! See `api::release_0_3_0`.

use bytes::Bytes;
use store::{KeyValue, Op, QuotaUsage, Snapshot};

use super::headroom::{self, Scope};
use crate::storage::keys::{QUOTA_BASELINES, Range};

/// The sizes before the first write that needed the headroom. `None` where none is stored.
pub struct Baseline {
    pub store_bytes: Option<usize>,
    pub scope_bytes: Option<usize>,
    /// The largest size to which a write in the headroom has taken the store, or zero.
    peak_bytes: usize,
}

impl Baseline {
    pub fn read(snapshot: &Snapshot, scope: &Scope, usage: QuotaUsage) -> Baseline {
        let peak_bytes = snapshot.get(&peak_key()).and_then(|kv| parse(kv)).unwrap_or(0);
        // Deletions and the server's own records do not raise the peak, and add much less than a share.
        let is_current = usage.size.total_bytes() <= peak_bytes + headroom::share_bytes(usage.quota.limit_bytes());
        let of_store = snapshot.get(QUOTA_BASELINES.as_bytes()).filter(|_| is_current);
        let Some(of_store) = of_store else { return Baseline { store_bytes: None, scope_bytes: None, peak_bytes } };
        let of_scope = snapshot.get(&scope_key(scope)).filter(|kv| kv.mod_revision >= of_store.mod_revision);
        Baseline { store_bytes: parse(of_store), scope_bytes: of_scope.and_then(|kv| parse(kv)), peak_bytes }
    }

    /// Returns the operations that store these sizes where none is stored.
    pub fn complete(&self, scope: &Scope, store_bytes: usize, scope_bytes: usize) -> Vec<Op> {
        let mut ops = Vec::new();
        if self.store_bytes.is_none() {
            ops.push(put(Bytes::from_static(QUOTA_BASELINES.as_bytes()), store_bytes));
        }
        if self.scope_bytes.is_none() {
            ops.push(put(scope_key(scope), scope_bytes));
        }
        ops
    }

    /// Returns the operation that records the store's size after a write, if it is the largest so far.
    pub fn raise_peak(&self, store_bytes: usize) -> Option<Op> {
        (store_bytes > self.peak_bytes).then(|| put(peak_key(), store_bytes))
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

fn peak_key() -> Bytes {
    format!("{QUOTA_BASELINES}peak").into()
}

fn put(key: Bytes, bytes: usize) -> Op {
    Op::Put { key, value: bytes.to_string().into(), lease: None }
}

fn parse(kv: &KeyValue) -> Option<usize> {
    std::str::from_utf8(&kv.value).ok()?.parse().ok()
}
