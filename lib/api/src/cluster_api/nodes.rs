//! The messages by which a node joins, renews its certificates, and follows revocations and CA rotations.

use std::{collections::BTreeSet, net::IpAddr};

use serde::{Deserialize, Serialize};

use super::servers::default_cluster_domain;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeJoinRequest {
    pub node_name: String,
    #[serde(rename = "nodeIP")]
    pub node_ip: IpAddr,
    /// A certificate signing request, as PEM.
    pub csr: String,
    /// The node secret, which identifies the machine when it rejoins.
    pub secret: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeJoinResponse {
    /// The client certificate.
    pub certificate: String,
    pub serving_certificate: String,
    /// The trusted CAs. The first one has signed the certificates.
    pub ca: String,
    pub trust: Trust,
    #[serde(flatten)]
    pub network: NodeNetwork,
    /// All servers, as `https://HOST:PORT`.
    pub servers: Vec<String>,
}

/// The cluster's network settings, as far as a node needs them. Nodes also store this in `identity.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeNetwork {
    #[serde(rename = "clusterCIDR")]
    pub cluster_cidr: String,
    #[serde(rename = "serviceCIDR")]
    pub service_cidr: String,
    #[serde(rename = "clusterDNS")]
    pub cluster_dns: IpAddr,
    #[serde(rename = "clusterDomain", default = "default_cluster_domain")]
    pub cluster_domain: String,
}

/// The cluster's revocations and CA rotations. Nodes also store this in `identity.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// Zero until the cluster's first revocation or CA rotation.
    pub version: u64,
    /// The serial numbers of revoked client certificates.
    pub revoked: BTreeSet<String>,
    /// The hashes of the cluster's earlier CAs.
    #[serde(rename = "formerCAs")]
    pub former_cas: Vec<String>,
}

/// In a request, what the node has applied. In the response, what it should apply.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustUpdate {
    /// The trusted CAs. The first one signs.
    pub ca: String,
    pub trust: Trust,
}
