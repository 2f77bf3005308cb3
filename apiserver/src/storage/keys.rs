//! The store's key layout. Pure.

use std::sync::Arc;

use api::resource::ApiResource;
use bytes::Bytes;
use kinds::kind::Kind;
use store::prefix_end;

/// The prefix of all API objects.
pub const REGISTRY: &str = "/registry/";

/// The encryption key record. Not an API object.
pub const ENCRYPTION: &str = "/minik8s/encryption/keys";

/// The prefix of the records of which machine owns a node name. Not the Node objects.
pub const NODE_RECORDS: &str = "/minik8s/nodes/";

/// The join tokens that an administrator has created.
pub const TOKENS: &str = "/minik8s/tokens/";

/// The nonce of the latest rotation of a permanent agent token, for releases that do not read it from the trust state.
pub const JOIN_TOKEN_ROTATION: &str = "/minik8s/join-token";

/// The service account signing key record.
pub const TOKEN_KEYS: &str = "/minik8s/token-keys";

/// The revocations and the CAs of a rotation, wrapped by the key encryption key.
pub const TRUST_STATE: &str = "/minik8s/trust/state";

/// The prefix of the records of which servers and nodes have applied [`TRUST_STATE`].
pub const TRUST_CONFIRMATIONS: &str = "/minik8s/trust/confirmed/";

/// Exists from a restore until the token Secrets of revoked signing keys have new tokens.
pub const OUTDATED_TOKEN_SECRETS: &str = "/minik8s/outdated-token-secrets";

/// The prefix of the known client certificates, by serial number.
pub const CERTIFICATES: &str = "/minik8s/certificates/";

/// The cluster's settings, wrapped by the key encryption key.
pub const SETTINGS: &str = "/minik8s/settings";

/// The upgrade that `minik8s upgrade` drives.
pub const UPGRADE: &str = "/minik8s/upgrade/state";

/// The prefix of the machines' upgrade reports, by machine ID.
pub const UPGRADE_REPORTS: &str = "/minik8s/upgrade/reports/";

/// Written by each new leader, so that the writes of the previous leader's controllers fail: see `leader_fence`.
pub const TERM: &str = "/minik8s/term";

/// The size of a full store when it first needed the quota's headroom, and the prefix of the same for each scope.
pub const QUOTA_BASELINES: &str = "/minik8s/quota-baselines/";

/// The prefix of the ClusterIP and node port allocations.
pub const ALLOCATIONS: &str = "/allocations/";

/// The prefix of the node port allocations.
const NODE_PORTS: &str = "/allocations/nodeport/";

/// A half-open range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    pub start: Bytes,
    pub end: Bytes,
}

impl Range {
    pub fn prefix(prefix: String) -> Self {
        let start = Bytes::from(prefix);
        Self { end: prefix_end(&start), start }
    }

    /// The range of a single key.
    pub fn key(key: Bytes) -> Self {
        let mut end = key.to_vec();
        end.push(0);
        Self { start: key, end: end.into() }
    }
}

pub fn object(kind: &Arc<Kind>, namespace: &str, name: &str) -> Bytes {
    build(kind, if kind.namespaced() { namespace } else { "" }, name).into()
}

/// All objects of a kind, or those of one namespace.
pub fn collection(kind: &Arc<Kind>, namespace: &str) -> Range {
    Range::prefix(build(kind, namespace, ""))
}

/// Like [`collection`], for a resource that need not be in the catalog. It must not be an alias of another.
pub fn collection_of(resource: &ApiResource, namespace: &str) -> Range {
    Range::prefix(join(&resource.group, &resource.plural, namespace, ""))
}

fn build(kind: &Arc<Kind>, namespace: &str, name: &str) -> String {
    let Kind { group, plural, .. } = &**kind.stored();
    join(group, plural, namespace, name)
}

/// Builds a key such as `/registry/deployments.apps/default/web`. Avoids `format!` on this hot path.
fn join(group: &str, plural: &str, namespace: &str, name: &str) -> String {
    let dot = if group.is_empty() { "" } else { "." };
    let slash = if namespace.is_empty() { "" } else { "/" };
    [REGISTRY, plural, dot, group, "/", namespace, slash, name].concat()
}

/// Namespace and name of the object behind a key of this kind.
pub fn names<'a>(kind: &Kind, key: &'a [u8]) -> (&'a str, &'a str) {
    let key = std::str::from_utf8(key).unwrap_or_default();
    let rest = key.strip_prefix(REGISTRY).and_then(|rest| rest.split_once('/')).map_or("", |(_, rest)| rest);
    if kind.namespaced() { rest.split_once('/').unwrap_or_default() } else { ("", rest) }
}

/// The resource of the objects behind a key, such as `deployments.apps`.
pub fn resource(key: &[u8]) -> &str {
    let key = std::str::from_utf8(key).unwrap_or_default();
    key.strip_prefix(REGISTRY).and_then(|rest| rest.split_once('/')).map_or("", |(resource, _)| resource)
}

/// The namespace of the object behind a key, which is empty if it has none.
pub fn namespace(key: &[u8]) -> &str {
    let key = std::str::from_utf8(key).unwrap_or_default();
    let path = key.strip_prefix(REGISTRY).and_then(|rest| rest.split_once('/')).map_or("", |(_, path)| path);
    path.split_once('/').map_or("", |(namespace, _)| namespace)
}

/// A ClusterIP allocation; the value is `namespace/name`.
pub fn cluster_ip(ip: std::net::IpAddr) -> Bytes {
    format!("/allocations/clusterip/{ip}").into()
}

/// The record of a node name's owner.
pub fn node_claim(name: &str) -> Bytes {
    format!("{NODE_RECORDS}{name}").into()
}

pub fn token(id: &str) -> Bytes {
    format!("{TOKENS}{id}").into()
}

pub fn upgrade_report(machine: &str) -> Bytes {
    format!("{UPGRADE_REPORTS}{machine}").into()
}

pub fn node_port(port: u16) -> Bytes {
    format!("{NODE_PORTS}{port}").into()
}

/// Written when a port number is claimed without being allocated: see `port_fence`. It has no value and is never
/// deleted.
pub fn node_port_fence(port: u16) -> Bytes {
    format!("{NODE_PORTS}{port}/fence").into()
}

/// The range of [`node_port`] and [`node_port_fence`]. It has no other port's keys, since `/` sorts before `0`.
pub fn node_port_claims(port: u16) -> Range {
    Range { start: node_port(port), end: format!("{NODE_PORTS}{port}0").into() }
}

/// The inverse of [`node_port`].
pub fn node_port_number(key: &[u8]) -> Option<u16> {
    std::str::from_utf8(key).ok()?.strip_prefix(NODE_PORTS)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip() {
        let kind = kinds::catalog::core;
        let key = object(kind("pods"), "a", "b");
        assert_eq!(key, "/registry/pods/a/b");
        assert_eq!(names(kind("pods"), &key), ("a", "b"));
        let key = object(kind("nodes"), "", "n");
        assert_eq!(key, "/registry/nodes/n");
        assert_eq!(names(kind("nodes"), &key), ("", "n"));
        assert_eq!((resource(&key), resource(b"/registry/deployments.apps/n/d")), ("nodes", "deployments.apps"));
        assert_eq!(resource(b"/allocations/nodeport/1"), "");
        let range = collection(kind("pods"), "a");
        assert_eq!((&range.start[..], &range.end[..]), (&b"/registry/pods/a/"[..], &b"/registry/pods/a0"[..]));
        assert_eq!(Range::key(key).end, "/registry/nodes/n\0");
    }
}
