//! Refuses a new server whose memory cannot hold the store. Pure.

use kinds::status::Status;
use store::{Size, memory_share};
use utils::text::fractional_size;

/// Machines of one size differ by up to this fraction (1/n) in what their kernels leave them.
const TOLERANCE_DIVISOR: u64 = 10;

/// `smallest_bytes` is the memory of the smallest present server: one like it is accepted, so that the servers of a
/// full store can be replaced.
///
/// `memory_bytes` is `None` for a server with `--store-quota`, and 0.3.0 sends none. See `api::release_0_3_0`.
pub fn check(memory_bytes: Option<u64>, smallest_bytes: u64, store: Size) -> Result<(), Status> {
    let Some(memory_bytes) = memory_bytes else { return Ok(()) };
    let is_smaller = memory_bytes < smallest_bytes - smallest_bytes / TOLERANCE_DIVISOR;
    if !is_smaller || store.total_bytes() <= memory_share(memory_bytes) {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "the new server has too little memory: {} can hold a store of {}, and this cluster's takes {}. Give it more \
         memory, delete objects, or join it with `minik8s agent`; --store-quota on the new server overrides this check",
        fractional_size(memory_bytes),
        fractional_size(memory_share(memory_bytes) as u64),
        fractional_size(store.total_bytes() as u64),
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_only_a_smaller_server_that_cannot_hold_the_store() {
        for (new_mib, smallest_mib, store_mib, is_accepted) in [
            (Some(218), 4096, 30, true),
            (Some(218), 4096, 40, false),
            (Some(214), 218, 100, true),
            (Some(16_384), 65_536, 3000, true),
            (None, 4096, 1000, true),
        ] {
            let size = Size { bytes: store_mib << 19, overhead_bytes: store_mib << 19 };
            let result = check(new_mib.map(|mib: u64| mib << 20), smallest_mib << 20, size);
            assert_eq!(result.is_ok(), is_accepted, "{new_mib:?} {smallest_mib} {store_mib}");
        }
    }
}
