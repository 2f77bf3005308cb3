//! Applies the store's quota to API objects, so that a full store remains a working cluster.
//!
//! A write that adds nothing is always accepted. Beyond the quota, the writes that keep existing workloads and nodes
//! going may use a headroom, of which each namespace has its own share.
//!
//! Invariant: no write in a tenant's namespace takes room from the nodes or from `kube-system`.

pub mod breakdown;
pub mod headroom;

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use store::{QuotaUsage, Size, Store};

use self::headroom::{Headroom, Scope, Used};
use crate::util::clock::LogThrottle;

const LOG_INTERVAL: Duration = Duration::from_secs(10 * 60);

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
    /// `None` until a write needs the headroom, and again once a write fits in the quota.
    baseline: Option<Baseline>,
    log_throttle: LogThrottle,
}

/// The sizes from which the headroom counts. A store that was already far above its quota gets as much as any other.
struct Baseline {
    store_bytes: usize,
    /// As of each scope's first write that needed the headroom.
    scope_bytes: HashMap<Scope, usize>,
}

/// Holds a write's room until it is committed or has failed.
pub struct Reservation<'a> {
    gate: &'a QuotaGate,
    size: Size,
    tenant_bytes: usize,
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
        let QuotaUsage { size, quota } = store.quota_usage();
        if !quota.holds(size + state.in_flight + growth.size) {
            return None;
        }
        state.baseline = None;
        state.in_flight += growth.size;
        Some(Reservation { gate: self, size: growth.size, tenant_bytes: 0 })
    }

    fn reserve_in_headroom(&self, store: &Store, growth: &Growth<'_>, headroom: Headroom) -> Option<Reservation<'_>> {
        let scope = Scope::of(growth.key);
        let is_system = scope.is_system();
        let size_before_scan = store.quota_usage().size;
        // Outside the lock, since it visits every key of the scope.
        let scope_bytes = breakdown::of_scope(&store.snapshot(), &scope).total_bytes();

        let mut state = self.0.lock();
        let QuotaUsage { size, quota } = store.quota_usage();
        let mut pending_bytes = growth.size.total_bytes();
        if !is_system {
            // Any of these may be in the same scope.
            pending_bytes += state.tenant_in_flight_bytes + size.saturating_sub(size_before_scan).total_bytes();
        }
        let baseline = state
            .baseline
            .get_or_insert_with(|| Baseline { store_bytes: size.total_bytes(), scope_bytes: HashMap::new() });
        let scope_baseline = *baseline.scope_bytes.entry(scope).or_insert(scope_bytes);
        let used = Used {
            by_scope: (scope_bytes + pending_bytes).saturating_sub(scope_baseline),
            by_tenants: (!is_system).then(|| (size.total_bytes() + pending_bytes).saturating_sub(baseline.store_bytes)),
        };
        if !headroom.allows(used, quota.limit_bytes()) {
            return None;
        }
        let tenant_bytes = if is_system { 0 } else { growth.size.total_bytes() };
        state.in_flight += growth.size;
        state.tenant_in_flight_bytes += tenant_bytes;
        Some(Reservation { gate: self, size: growth.size, tenant_bytes })
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut state = self.gate.0.lock();
        state.in_flight -= self.size;
        state.tenant_in_flight_bytes -= self.tenant_bytes;
    }
}
