//! The messages that add, update, promote and remove servers.

use std::{collections::BTreeMap, net::IpAddr};

use serde::{Deserialize, Serialize};

/// A server's request to join, or to update its address.
#[derive(Debug, Serialize, Deserialize)]
pub struct ServerJoinRequest {
    pub name: String,
    pub url: String,
    /// The name of its embedded node.
    pub node: Option<String>,
    #[serde(flatten)]
    pub networks: NetworkFlags,
    /// The ID of the cluster that it found in its external etcd. `None` with the embedded store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datastore: Option<String>,
    /// The memory that its store's quota follows. `None` with `--store-quota`.
    #[serde(rename = "memoryBytes", skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "JoinSettings::is_own")]
    pub settings: JoinSettings,
}

/// Where the settings of a joining server come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinSettings {
    /// It knows only its flags. See [`crate::release_0_3_0`].
    #[default]
    Own,
    /// It takes the cluster's, so its [`NetworkFlags`] differ only where its own flags do.
    Inherited,
    /// It has been a member. Its copy may be older or newer than the cluster's, so its flags are not compared.
    Kept,
}

impl JoinSettings {
    fn is_own(&self) -> bool {
        *self == JoinSettings::Own
    }
}

/// The cluster-wide flags, which must match on every server.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkFlags {
    #[serde(rename = "clusterCIDR")]
    pub cluster_cidr: String,
    #[serde(rename = "serviceCIDR")]
    pub service_cidr: String,
    #[serde(rename = "clusterDNS")]
    pub cluster_dns: IpAddr,
    #[serde(default)]
    pub load_balancer_pool: String,
    #[serde(default = "default_cluster_domain")]
    pub cluster_domain: String,
    #[serde(default = "default_node_port_range")]
    pub service_node_port_range: String,
    /// The [disabled components](crate::components::Disabled) of the nodes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub disabled_components: String,
}

#[derive(Serialize, Deserialize)]
pub struct ServerJoinResponse {
    /// The member ID, in hexadecimal, because JSON numbers cannot hold 64 bits.
    pub member: String,
    /// The cluster's keys and certificates, by path under the data directory.
    pub files: BTreeMap<String, String>,
}

/// The response to an update, promotion or removal of a server.
#[derive(Debug, Serialize, Deserialize)]
pub struct MemberResponse {
    /// The member ID, in hexadecimal.
    pub member: String,
}

/// The value of an omitted key, in a message or in a node's `identity.json`.
pub(super) fn default_cluster_domain() -> String {
    "cluster.local".to_owned()
}

/// The value of an omitted key.
fn default_node_port_range() -> String {
    "30000-32767".to_owned()
}
