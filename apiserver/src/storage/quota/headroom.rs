//! How far writes may exceed the store's quota. Pure.

use crate::storage::keys;

/// Each scope's share is this fraction (1/n) of the quota.
const SHARE_DIVISOR: usize = 16;
/// A scope that has used at most this fraction (1/n) of its share may use the room that is closed to the others.
const LIGHT_USE_DIVISOR: usize = 32;
/// Where [`Scope::PeerSlices`] are, below the registry's prefix.
pub const PEER_SLICES_PATH: &str = "endpointslices.discovery.k8s.io/kube-system";
/// What the NetworkPolicy controller begins their names with.
const PEER_SLICE_NAME_PREFIX: &str = "/network-policy-peers-";
/// The cluster-scoped resources that nodes need in order to join and to mount volumes.
const SYSTEM_RESOURCES: [&str; 5] = [
    "nodes",
    "csinodes.storage.k8s.io",
    "persistentvolumes",
    "volumeattachments.storage.k8s.io",
    "certificatesigningrequests.certificates.k8s.io",
];

/// How much of a share a write may use. The writes that are needed to free space come last, and so always find some.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Headroom {
    /// Creates an object for an existing workload or a node, such as a replacement pod.
    Create,
    /// An update by a node or a controller, such as a pod's status.
    Status,
    /// A small update by a user, such as the one with which Helm begins to uninstall a release.
    SmallUpdate,
}

/// The headroom that would be used after a write.
#[derive(Clone, Copy, Debug)]
pub struct Used {
    pub by_scope: usize,
    /// By the scope's writes of this class, whatever has been deleted since.
    pub by_class: usize,
    /// `None` for a write in a system scope.
    pub by_tenants: Option<usize>,
}

impl Headroom {
    pub fn allows(self, used: Used, quota_bytes: usize) -> bool {
        let share = share_bytes(quota_bytes);
        let limit = match self {
            Headroom::Create => share / 2,
            Headroom::Status => share / 4 * 3,
            Headroom::SmallUpdate => share,
        };
        // Users can repeat small updates at will, so those stop first. The last room of each class is for the scopes
        // that have used little, so that a few namespaces cannot stop all others.
        let is_light = used.by_scope.min(used.by_class) <= share / LIGHT_USE_DIVISOR;
        let tenants_limit = match (self, is_light) {
            (Headroom::SmallUpdate, false) => share,
            (Headroom::Create, false) => share * 2,
            (Headroom::Status, false) => share / 2 * 5,
            (Headroom::Create, true) => share * 3,
            (Headroom::Status, true) => share / 2 * 7,
            (Headroom::SmallUpdate, true) => share * 4,
        };
        used.by_scope <= limit && used.by_tenants.is_none_or(|bytes| bytes <= tenants_limit)
    }
}

/// The objects that have one share of the headroom.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    Namespace(String),
    /// A cluster-scoped resource.
    Resource(String),
    /// The EndpointSlices of NetworkPolicy peers in `kube-system`. Tenants decide how many there are.
    PeerSlices,
}

impl Scope {
    pub fn of(key: &[u8]) -> Scope {
        match keys::namespace(key) {
            "" => Scope::Resource(keys::resource(key).to_owned()),
            _ if is_peer_slice(key) => Scope::PeerSlices,
            namespace => Scope::Namespace(namespace.to_owned()),
        }
    }

    /// Whether its share is beyond the tenants' headroom.
    pub fn is_system(&self) -> bool {
        match self {
            Scope::Namespace(name) => ["kube-system", "kube-node-lease"].contains(&name.as_str()),
            Scope::Resource(name) => SYSTEM_RESOURCES.contains(&name.as_str()),
            Scope::PeerSlices => true,
        }
    }
}

pub fn share_bytes(quota_bytes: usize) -> usize {
    quota_bytes.max(store::MIN_QUOTA_BYTES) / SHARE_DIVISOR
}

pub fn is_peer_slice(key: &[u8]) -> bool {
    let name =
        key.strip_prefix(keys::REGISTRY.as_bytes()).and_then(|path| path.strip_prefix(PEER_SLICES_PATH.as_bytes()));
    name.is_some_and(|name| name.starts_with(PEER_SLICE_NAME_PREFIX.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_writes_find_room_that_earlier_ones_cannot_use() {
        // A quota of 64 MiB has shares of 4 MiB.
        for (headroom, scope_mib, tenants_mib, is_allowed) in [
            (Headroom::Create, 2, Some(8), true),
            (Headroom::Create, 3, Some(3), false),
            (Headroom::Create, 1, Some(9), false),
            (Headroom::Create, 0, Some(12), true),
            (Headroom::Status, 3, Some(10), true),
            (Headroom::Status, 3, Some(11), false),
            (Headroom::Status, 0, Some(14), true),
            (Headroom::Status, 4, None, false),
            (Headroom::SmallUpdate, 4, Some(4), true),
            (Headroom::SmallUpdate, 1, Some(5), false),
            (Headroom::SmallUpdate, 0, Some(16), true),
            (Headroom::SmallUpdate, 5, Some(5), false),
            (Headroom::SmallUpdate, 0, Some(17), false),
        ] {
            let by_tenants = tenants_mib.map(|mib: usize| mib << 20);
            let used = Used { by_scope: scope_mib << 20, by_class: scope_mib << 20, by_tenants };
            assert_eq!(headroom.allows(used, 64 << 20), is_allowed, "{headroom:?} {used:?}");
        }
        let after_many_pods = Used { by_scope: 3 << 20, by_class: 100, by_tenants: Some(14 << 20) };
        assert!(Headroom::SmallUpdate.allows(after_many_pods, 64 << 20));
    }

    #[test]
    fn peer_slices_do_not_use_the_share_of_kube_system() {
        for (path, scope) in [
            ("kube-system/network-policy-peers-abcde", Scope::PeerSlices),
            ("kube-system/kube-dns-abcde", Scope::Namespace("kube-system".to_owned())),
            ("shop/network-policy-peers-abcde", Scope::Namespace("shop".to_owned())),
        ] {
            assert_eq!(Scope::of(format!("/registry/endpointslices.discovery.k8s.io/{path}").as_bytes()), scope);
        }
    }

    #[test]
    fn nodes_and_their_leases_are_system_scopes() {
        for (key, is_system) in [
            ("/registry/nodes/a", true),
            ("/registry/persistentvolumes/a", true),
            ("/registry/leases.coordination.k8s.io/kube-node-lease/a", true),
            ("/registry/leases.coordination.k8s.io/nodes/kube-system", false),
            ("/registry/namespaces/kube-system", false),
        ] {
            assert_eq!(Scope::of(key.as_bytes()).is_system(), is_system, "{key}");
        }
    }
}
