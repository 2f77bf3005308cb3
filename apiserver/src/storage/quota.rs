//! Applies the store's quota to API objects, so that a full store remains a working cluster.
//!
//! A write that adds nothing is always accepted. Beyond the quota, the writes that keep existing workloads and nodes
//! going may use a headroom, of which each namespace has its own share.
//!
//! Invariant: no write in a tenant's namespace takes room from the nodes or from `kube-system`.

mod baseline;
pub mod breakdown;
pub mod headroom;
mod scope_size;

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use store::{Op, QuotaUsage, Size, Store};

use self::{
    baseline::Baseline,
    headroom::{Headroom, Scope, Used},
    scope_size::ScopeSize,
};
use crate::util::clock::{self, LogThrottle};

const LOG_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Bounds the memory for namespaces that come and go while the store stays full.
const MAX_SCOPES: usize = 16 << 10;

/// A write that makes an object larger, or creates it.
pub struct Growth<'a> {
    pub key: &'a [u8],
    pub size: Size,
}

/// Admits the writes of this server. Every server counts the same replicated state.
#[derive(Default)]
pub struct QuotaGate(Mutex<State>);

#[derive(Default)]
struct State {
    /// The growth that is admitted, but not yet committed.
    in_flight: Size,
    /// The part of that which uses the tenants' headroom.
    tenant_in_flight_bytes: usize,
    /// The scopes that have asked for headroom since the store became full.
    scopes: HashMap<Scope, ScopeState>,
    log_throttle: LogThrottle,
}

#[derive(Default)]
struct ScopeState {
    size: ScopeSize,
    /// The growth that this server has admitted for each class of write.
    admitted_bytes: HashMap<Headroom, usize>,
}

/// Holds a write's room until it is committed or has failed.
pub struct Reservation<'a> {
    gate: &'a QuotaGate,
    size: Size,
    /// The scope whose headroom the write uses.
    scope: Option<Scope>,
    /// Changes to the baselines, which belong in the write's transaction.
    pub ops: Vec<Op>,
}

impl QuotaGate {
    /// `headroom` is called only if the write exceeds the quota.
    pub fn admit(
        &self,
        store: &Store,
        growth: &Growth<'_>,
        headroom: impl FnOnce() -> Option<Headroom>,
    ) -> Result<Reservation<'_>, store::Error> {
        if let Some(reservation) = self.reserve_in_quota(store, growth) {
            return Ok(reservation);
        }
        let reservation = headroom().and_then(|headroom| self.reserve_in_headroom(store, growth, headroom));
        reservation.ok_or_else(|| {
            let error = store.quota_usage().no_space();
            if self.0.lock().log_throttle.is_due(LOG_INTERVAL) {
                tracing::error!("{error}");
            }
            error
        })
    }

    fn reserve_in_quota(&self, store: &Store, growth: &Growth<'_>) -> Option<Reservation<'_>> {
        let mut state = self.0.lock();
        // Read under the lock, so that a write that has just left `in_flight` is part of the size.
        let usage = store.quota_usage();
        if !usage.quota.holds(usage.size + state.in_flight + growth.size) {
            return None;
        }
        if !state.scopes.is_empty() && !usage.is_full() {
            state.scopes.clear();
        }
        state.in_flight += growth.size;
        drop(state);
        let ops = Vec::from_iter(baseline::clear(&store.snapshot()));
        Some(Reservation { gate: self, size: growth.size, scope: None, ops })
    }

    fn reserve_in_headroom(&self, store: &Store, growth: &Growth<'_>, headroom: Headroom) -> Option<Reservation<'_>> {
        let scope = Scope::of(growth.key);
        let bytes = growth.size.total_bytes();
        let mut guard = self.0.lock();
        let state = &mut *guard;
        let (usage, snapshot) = (store.quota_usage(), store.snapshot());
        let QuotaUsage { size, quota } = usage;
        let baseline = Baseline::read(&snapshot, &scope, usage);
        let store_baseline = baseline.store_bytes.unwrap_or(size.total_bytes());
        let by_tenants = (!scope.is_system())
            .then(|| (size.total_bytes() + state.tenant_in_flight_bytes + bytes).saturating_sub(store_baseline));
        // No scan is needed if even a scope that has used nothing would be refused.
        if !headroom.allows(Used { by_scope: 0, by_class: 0, by_tenants }, quota.limit_bytes()) {
            return None;
        }

        if state.scopes.len() >= MAX_SCOPES {
            state.scopes.clear();
        }
        let own = state.scopes.entry(scope.clone()).or_default();
        // Under the lock, so that concurrent writes share one scan.
        let scope_bytes =
            own.size.estimate(clock::instant().into_std(), || breakdown::of_scope(&snapshot, &scope).total_bytes());
        let scope_baseline = baseline.scope_bytes.unwrap_or(own.size.scanned_bytes);
        let by_scope = (scope_bytes + bytes).saturating_sub(scope_baseline);
        let admitted_bytes = own.admitted_bytes.entry(headroom).or_default();
        if !headroom.allows(Used { by_scope, by_class: *admitted_bytes + bytes, by_tenants }, quota.limit_bytes()) {
            return None;
        }
        *admitted_bytes += bytes;
        own.size.reserve(bytes);
        state.in_flight += growth.size;
        if !scope.is_system() {
            state.tenant_in_flight_bytes += bytes;
        }
        let mut ops = baseline.complete(&scope, store_baseline, scope_baseline);
        ops.extend(baseline.raise_peak((size + state.in_flight).total_bytes()));
        Some(Reservation { gate: self, size: growth.size, scope: Some(scope), ops })
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut state = self.gate.0.lock();
        state.in_flight -= self.size;
        let Some(scope) = &self.scope else { return };
        if !scope.is_system() {
            state.tenant_in_flight_bytes -= self.size.total_bytes();
        }
        if let Some(own) = state.scopes.get_mut(scope) {
            own.size.release(self.size.total_bytes());
        }
    }
}
