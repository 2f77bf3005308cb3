//! Estimates the memory that a record takes in a server. Pure.
//!
//! The figures come from the anonymous memory of a leader with thousands of objects of each kind.

use std::{
    iter::Sum,
    ops::{Add, AddAssign, SubAssign},
};

use crate::KeyValue;

/// The estimated size of a lease without its keys, the same as in etcd.
pub const LEASE_BYTES: usize = 64;
/// The size of a record without its key and value.
const RECORD_BYTES: usize = 64;

/// The map's node and the record's allocations.
const KEY_OVERHEAD_BYTES: usize = 256;
/// The same for an API object, with its entries in indexes and in the garbage collector's graph.
const OBJECT_OVERHEAD_BYTES: usize = 1024;
/// Controllers and the scheduler hold built-in objects decoded, which takes this many times their stored size.
const DECODED_FACTOR: usize = 3;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// Keys, values and leases.
    pub bytes: usize,
    /// The memory that they need beyond that. For small objects, it is several times as much.
    pub overhead_bytes: usize,
}

impl Size {
    pub fn new(key: &[u8], value_bytes: usize) -> Size {
        let overhead_bytes = match key.strip_prefix(b"/registry/") {
            Some(path) => OBJECT_OVERHEAD_BYTES + value_bytes * cached_factor(path),
            None => KEY_OVERHEAD_BYTES,
        };
        Size { bytes: RECORD_BYTES + key.len() + value_bytes, overhead_bytes }
    }

    pub fn of(kv: &KeyValue) -> Size {
        Size::new(&kv.key, kv.value.len())
    }

    pub fn total_bytes(self) -> usize {
        self.bytes + self.overhead_bytes
    }

    pub fn saturating_sub(self, other: Size) -> Size {
        Size {
            bytes: self.bytes.saturating_sub(other.bytes),
            overhead_bytes: self.overhead_bytes.saturating_sub(other.overhead_bytes),
        }
    }
}

/// Returns how many times its stored size the caches hold of the object at `RESOURCE.GROUP/...`.
fn cached_factor(path: &[u8]) -> usize {
    let resource = path.split(|byte| *byte == b'/').next().unwrap_or_default();
    // Only built-in groups lack a dot, or end in `k8s.io`.
    let is_built_in = || resource.ends_with(b".k8s.io") || resource.splitn(3, |byte| *byte == b'.').count() < 3;
    match resource {
        b"secrets" | b"configmaps" | b"events" => 0,
        b"customresourcedefinitions.apiextensions.k8s.io" => 1,
        _ if is_built_in() => DECODED_FACTOR,
        _ => 0,
    }
}

impl Add for Size {
    type Output = Size;

    fn add(self, other: Size) -> Size {
        Size { bytes: self.bytes + other.bytes, overhead_bytes: self.overhead_bytes + other.overhead_bytes }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        *self = *self + other;
    }
}

impl SubAssign for Size {
    fn sub_assign(&mut self, other: Size) {
        self.bytes -= other.bytes;
        self.overhead_bytes -= other.overhead_bytes;
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Size>>(sizes: I) -> Size {
        sizes.fold(Size::default(), Add::add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_kinds_cost_more_than_their_bytes() {
        for (key, overhead_bytes) in [
            ("/registry/pods/a/b.c.d", 31_024),
            ("/registry/deployments.apps/a/b", 31_024),
            ("/registry/httproutes.gateway.networking.k8s.io/a/b", 31_024),
            ("/registry/customresourcedefinitions.apiextensions.k8s.io/b", 11_024),
            ("/registry/secrets/a/b", 1024),
            ("/registry/widgets.example.com/a/b", 1024),
            ("/other", 256),
        ] {
            assert_eq!(Size::new(key.as_bytes(), 10_000), Size { bytes: 10_064 + key.len(), overhead_bytes }, "{key}");
        }
    }
}
