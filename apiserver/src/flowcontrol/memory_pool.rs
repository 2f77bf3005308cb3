//! A number of bytes that requests reserve before they use them, in the order of their arrival.
//!
//! Invariant: one client holds at most one share of a budget, and all tenants together leave one share free. So a
//! webhook's write does not wait for its caller alone, and tenants alone never make a system client wait.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::flowcontrol::client_limits::ClientClass;

/// The fewest that serve two tenants and a system client at once.
const SHARES: usize = 3;

/// The memory of all clients for one purpose.
pub struct MemoryBudget {
    share_bytes: usize,
    tenants: MemoryPool,
    total: MemoryPool,
}

/// Returns its bytes on drop.
pub struct Reservation {
    _own: OwnedSemaphorePermit,
    _tenants: Option<OwnedSemaphorePermit>,
    _total: OwnedSemaphorePermit,
}

impl MemoryBudget {
    pub fn new(bytes: usize) -> MemoryBudget {
        let share_bytes = bytes / SHARES;
        MemoryBudget { share_bytes, tenants: MemoryPool::new(bytes - share_bytes), total: MemoryPool::new(bytes) }
    }

    /// Creates the pool of one client.
    pub fn new_share(&self) -> MemoryPool {
        MemoryPool::new(self.share_bytes)
    }

    /// Waits for room in the client's `share` first, so that its backlog delays no other client.
    pub async fn reserve(&self, share: &MemoryPool, class: ClientClass, bytes: usize) -> Reservation {
        let own = share.reserve(bytes).await;
        let tenants = match class {
            ClientClass::Tenant => Some(self.tenants.reserve(own.num_permits()).await),
            ClientClass::System => None,
        };
        let total = self.total.reserve(own.num_permits()).await;
        Reservation { _own: own, _tenants: tenants, _total: total }
    }
}

pub struct MemoryPool {
    /// One permit for each free byte.
    free: Arc<Semaphore>,
    capacity: u32,
}

impl MemoryPool {
    fn new(bytes: usize) -> MemoryPool {
        let capacity = u32::try_from(bytes).unwrap_or(u32::MAX);
        MemoryPool { free: Arc::new(Semaphore::new(capacity as usize)), capacity }
    }

    /// Waits for room. More than the capacity is granted once the pool is unused, so that no request waits forever.
    async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.capacity);
        self.free.clone().acquire_many_owned(permits).await.expect("the semaphore is never closed")
    }
}
