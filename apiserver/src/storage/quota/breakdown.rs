//! Adds up what fills the store, from its keys and the lengths of its values. Pure.

use std::{cmp::Reverse, collections::BTreeMap, iter};

use api::cluster_api::observations::{StoreBreakdown, StoreUser};
use store::{KeyValue, QuotaUsage, Size, Snapshot};

use super::headroom::{PEER_SLICES_PATH, Scope, is_peer_slice};
use crate::storage::keys::{self, REGISTRY, Range};

/// How many namespaces and resources a breakdown names.
const MAX_USERS: usize = 5;
/// Helm keeps each revision of a release in a Secret with such a name.
const HELM_RELEASE_PREFIX: &[u8] = b"sh.helm.release.v1.";

/// Returns the resources that have objects. It reads one key of each.
pub fn resources(snapshot: &Snapshot) -> impl Iterator<Item = &str> {
    let Range { mut start, end } = Range::prefix(REGISTRY.into());
    iter::from_fn(move || {
        loop {
            let key = &snapshot.range(&start[..]..&end[..]).next()?.key;
            match keys::resource(key) {
                // An etcd client can write any key.
                "" => start = Range::key(key.clone()).end,
                resource => {
                    start = Range::prefix(format!("{REGISTRY}{resource}/")).end;
                    return Some(resource);
                }
            }
        }
    })
}

pub fn of_scope(snapshot: &Snapshot, scope: &Scope) -> Size {
    let is_in_scope = |kv: &&KeyValue| is_peer_slice(&kv.key) == (*scope == Scope::PeerSlices);
    let sum = |path: &str| -> Size { below(snapshot, path).filter(is_in_scope).map(Size::of).sum() };
    match scope {
        Scope::Resource(resource) => sum(resource),
        Scope::PeerSlices => sum(PEER_SLICES_PATH),
        Scope::Namespace(name) => resources(snapshot).map(|resource| sum(&format!("{resource}/{name}"))).sum(),
    }
}

/// Returns the largest of `resources`, and the namespaces in which they take the most.
pub fn largest(snapshot: &Snapshot, resources: &[String], usage: QuotaUsage) -> StoreBreakdown {
    let counts_overhead = usage.used_bytes() > usage.size.bytes;
    let mut by_namespace: BTreeMap<&str, StoreUser> = BTreeMap::new();
    let mut by_resource: BTreeMap<&str, StoreUser> = BTreeMap::new();
    let mut helm_release_bytes = 0;
    for resource in resources {
        for kv in below(snapshot, resource) {
            let size = Size::of(kv);
            let bytes = (if counts_overhead { size.total_bytes() } else { size.bytes }) as u64;
            for user in [by_namespace.entry(keys::namespace(&kv.key)), by_resource.entry(resource)] {
                let user = user.or_default();
                user.objects += 1;
                user.bytes += bytes;
            }
            if kv.key.rsplit(|byte| *byte == b'/').next().is_some_and(|name| name.starts_with(HELM_RELEASE_PREFIX)) {
                helm_release_bytes += bytes;
            }
        }
    }
    by_namespace.remove("");
    StoreBreakdown { namespaces: rank(by_namespace), resources: rank(by_resource), helm_release_bytes }
}

fn rank(users: BTreeMap<&str, StoreUser>) -> Vec<StoreUser> {
    let mut users = Vec::from_iter(users);
    users.sort_by_key(|(_, user)| Reverse(user.bytes));
    users.into_iter().take(MAX_USERS).map(|(name, user)| StoreUser { name: name.to_owned(), ..user }).collect()
}

/// Returns the objects below `RESOURCE` or `RESOURCE/NAMESPACE`.
fn below<'a>(snapshot: &'a Snapshot, path: &str) -> impl Iterator<Item = &'a KeyValue> + use<'a> {
    let Range { start, end } = Range::prefix(format!("{REGISTRY}{path}/"));
    snapshot.range(&start[..]..&end[..]).map(|kv| &**kv)
}
