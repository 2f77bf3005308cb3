//! A number of bytes that requests reserve before they use them, in the order of their arrival.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Returns its bytes on drop.
pub type Reservation = OwnedSemaphorePermit;

pub struct MemoryPool {
    /// One permit for each free byte.
    free: Arc<Semaphore>,
    capacity: u32,
}

impl MemoryPool {
    pub fn new(bytes: usize) -> MemoryPool {
        let capacity = u32::try_from(bytes).unwrap_or(u32::MAX);
        MemoryPool { free: Arc::new(Semaphore::new(capacity as usize)), capacity }
    }

    /// Waits for room. More than the capacity is granted once the pool is unused, so that no request waits forever.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.capacity);
        self.free.clone().acquire_many_owned(permits).await.expect("the semaphore is never closed")
    }
}
