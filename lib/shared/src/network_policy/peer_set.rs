//! Names the pods that equal NetworkPolicy peers select, and says where their slices are. Pure.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use sha2::{Digest, Sha256};

use super::{PortName, SYSTEM_NAMESPACE};

/// The peer has a `namespaceSelector`.
const CLUSTER_PREFIX: &str = "cluster-";
/// The peer selects pods of its policy's namespace.
const LOCAL_PREFIX: &str = "local-";
/// Fits a label value. A tenant who could find a collision would decide on the peers of another's policy.
const DIGEST_BYTES: usize = 24;

/// Identifies the peers with the same selectors and named ports. Must stay stable across versions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerSetId(String);

impl PeerSetId {
    pub(super) fn new(namespaces: Option<&LabelSelector>, pods: &LabelSelector, ports: &[PortName<'_>]) -> PeerSetId {
        let prefix = if namespaces.is_some() { CLUSTER_PREFIX } else { LOCAL_PREFIX };
        // Cannot fail: all map keys are strings.
        let text = serde_json::to_string(&(namespaces, pods, BTreeSet::from_iter(ports))).unwrap_or_default();
        PeerSetId(format!("{prefix}{}", hex::encode(&Sha256::digest(text)[..DIGEST_BYTES])))
    }

    /// Reads the value of [`super::PEER`].
    pub fn parse(label: &str) -> Option<PeerSetId> {
        [CLUSTER_PREFIX, LOCAL_PREFIX].iter().any(|it| label.starts_with(it)).then(|| PeerSetId(label.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether each namespace has a set of its own under this ID.
    pub fn is_local(&self) -> bool {
        self.0.starts_with(LOCAL_PREFIX)
    }

    /// Returns the only namespace whose slices count for a policy or pod of `namespace`. A set that several namespaces
    /// can share is where no tenant may write.
    pub fn slice_namespace<'n>(&self, namespace: &'n str) -> &'n str {
        if self.is_local() { namespace } else { SYSTEM_NAMESPACE }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use crate::network_policy::peer_selectors;

    fn set(spec: Value) -> String {
        let policy = from_value(json!({"spec": spec})).unwrap();
        peer_selectors(&policy)[0].set.as_str().to_owned()
    }

    #[test]
    fn equal_peers_have_one_set() {
        let all = set(json!({"egress": [{"to": [{"namespaceSelector": {}}], "ports": [{"port": 80}]}]}));
        assert_eq!(all, "cluster-a098df390562f37203b5ad2b7946df6f9ae8e4e7cf54189a", "must stay stable across versions");
        let from = json!([{"namespaceSelector": {}, "podSelector": {}}]);
        assert_eq!(set(json!({"ingress": [{"from": from, "ports": [{"port": "http"}]}]})), all);
        assert_ne!(set(json!({"egress": [{"to": from, "ports": [{"port": "http"}]}]})), all);
        assert!(set(json!({"ingress": [{"from": [{"podSelector": {}}]}]})).starts_with("local-"));
    }
}
