//! How a server identifies itself to its peers, and why they may refuse it.

use std::str::FromStr;

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use kinds::status::Status;
use serde::{Deserialize, Serialize};
use utils::lan_discovery::DiscoveryId;

use crate::cluster::{ClusterState, peers::MEMBER_HEADER};

const URL_HEADER: HeaderName = HeaderName::from_static("minik8s-url");
const GENERATION_HEADER: HeaderName = HeaderName::from_static("minik8s-generation");
const INSTANCE_HEADER: HeaderName = HeaderName::from_static("minik8s-instance");
const EPOCH_HEADER: HeaderName = HeaderName::from_static("minik8s-epoch");
/// The intended recipient, since another member may have taken its address.
pub const RECIPIENT_HEADER: HeaderName = HeaderName::from_static("minik8s-to");
/// Marks a request that only asks for the recipient's identity.
pub const PROBE_HEADER: HeaderName = HeaderName::from_static("minik8s-probe");
const DISCOVERY_ID_HEADER: HeaderName = HeaderName::from_static("minik8s-discovery-id");
const PEERS_HEADER: HeaderName = HeaderName::from_static("minik8s-peers");
/// More servers than a cluster should have.
const MAX_PEER_URLS: usize = 16;

/// What a server says about itself, in headers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    pub member: u64,
    pub url: String,
    /// The cluster generation, which a restore or recovery increases. A server without any state has none.
    pub generation: Option<u64>,
    /// Random at each start, so it tells a server from its copy even if both advertise one URL.
    pub instance: u64,
    /// See [`store::MemberInfo::epoch`].
    pub epoch: u64,
}

impl PeerIdentity {
    pub fn local(cluster: &ClusterState) -> PeerIdentity {
        let store = cluster.store.raw();
        let snapshot = store.snapshot();
        PeerIdentity {
            member: store.status().member_id,
            url: cluster.url(),
            generation: (!snapshot.members().is_empty()).then(|| snapshot.generation()),
            instance: cluster.instance,
            epoch: store.epoch(),
        }
    }

    pub fn parse(headers: &HeaderMap) -> Result<PeerIdentity, Status> {
        let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        let number = |name: HeaderName| text(name).and_then(|text| text.parse::<u64>().ok());
        let missing = || Status::bad_request("this route is for peers, and requires their identity headers");
        let member = text(MEMBER_HEADER).ok_or_else(missing)?;
        let url = text(URL_HEADER).ok_or_else(missing)?;
        let member = u64::from_str_radix(member, 16)
            .map_err(|_| Status::bad_request(format!("{member:?} is not a valid member ID")))?;
        if Uri::from_str(url).ok().and_then(|url| url.port_u16()).is_none() {
            return Err(Status::bad_request(format!("{url:?} is not a valid peer URL")));
        }
        Ok(PeerIdentity {
            member,
            url: url.to_owned(),
            generation: number(GENERATION_HEADER),
            instance: number(INSTANCE_HEADER).ok_or_else(missing)?,
            epoch: number(EPOCH_HEADER).ok_or_else(missing)?,
        })
    }

    pub fn to_headers(&self) -> HeaderMap {
        let values = [
            (MEMBER_HEADER, HeaderValue::from_str(&format!("{:016x}", self.member)).ok()),
            (URL_HEADER, HeaderValue::from_str(&self.url).ok()),
            (GENERATION_HEADER, self.generation.map(HeaderValue::from)),
            (INSTANCE_HEADER, Some(HeaderValue::from(self.instance))),
            (EPOCH_HEADER, Some(HeaderValue::from(self.epoch))),
        ];
        values.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    pub fn is_same_instance(&self, other: &PeerIdentity) -> bool {
        self.instance == other.instance && self.url == other.url
    }

    /// Whether this server must yield to `running`, which responds at the member's known address.
    pub fn is_copy_of(&self, running: &PeerIdentity) -> bool {
        self.member == running.member
            && (self.generation.is_none() || self.generation == running.generation)
            && !self.is_same_instance(running)
            && self.epoch <= running.epoch
    }
}

/// The response to a probe, in headers.
#[derive(Debug, PartialEq, Eq)]
pub struct ProbeAnswer {
    pub identity: PeerIdentity,
    pub discovery_id: Option<DiscoveryId>,
    /// The addresses that the server has learned for its peers, which needs no leader.
    pub peer_urls: Vec<String>,
}

impl ProbeAnswer {
    pub fn local(cluster: &ClusterState) -> ProbeAnswer {
        ProbeAnswer {
            identity: PeerIdentity::local(cluster),
            discovery_id: cluster.discovery_id(),
            peer_urls: cluster.peers.addresses_to_pass_on(),
        }
    }

    pub fn parse(headers: &HeaderMap) -> Option<ProbeAnswer> {
        let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        Some(ProbeAnswer {
            identity: PeerIdentity::parse(headers).ok()?,
            discovery_id: DiscoveryId::parse(text(DISCOVERY_ID_HEADER)),
            peer_urls: text(PEERS_HEADER).split_whitespace().take(MAX_PEER_URLS).map(str::to_owned).collect(),
        })
    }

    pub fn to_headers(&self) -> HeaderMap {
        let mut headers = self.identity.to_headers();
        let discovery_id = self.discovery_id.map(|id| id.to_string()).unwrap_or_default();
        for (name, text) in [(DISCOVERY_ID_HEADER, discovery_id), (PEERS_HEADER, self.peer_urls.join(" "))] {
            if let Ok(value) = HeaderValue::from_str(&text) {
                headers.insert(name, value);
            }
        }
        headers
    }
}

/// Why a server is not the member that it claims to be. It is the body of a 409.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "refusal", rename_all = "camelCase")]
pub enum Refusal {
    /// The member is running at this URL.
    Duplicate { url: String },
    /// The member's record has a later epoch than the server, and this URL.
    Outdated { epoch: u64, url: String },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn original() -> PeerIdentity {
        let url = "https://10.0.0.1:6443".to_owned();
        PeerIdentity { member: 26, url, generation: Some(3), instance: 1, epoch: 5 }
    }

    #[test]
    fn round_trips_through_headers() {
        for identity in [original(), PeerIdentity { generation: None, ..original() }] {
            assert_eq!(PeerIdentity::parse(&identity.to_headers()).ok(), Some(identity));
        }
    }

    #[test]
    fn probe_answer_needs_only_an_identity() {
        let plain = ProbeAnswer { identity: original(), discovery_id: None, peer_urls: Vec::new() };
        assert_eq!(ProbeAnswer::parse(&original().to_headers()), Some(plain));
        let full = ProbeAnswer {
            identity: original(),
            discovery_id: Some(DiscoveryId { machine: 7, generation: 3, port: 6443 }),
            peer_urls: vec!["https://10.0.0.2:6443".to_owned(), "https://[fd00::3]:6443".to_owned()],
        };
        assert_eq!(ProbeAnswer::parse(&full.to_headers()).as_ref(), Some(&full));
    }

    #[test]
    fn requires_instance_and_epoch() {
        for name in [INSTANCE_HEADER, EPOCH_HEADER] {
            let mut headers = original().to_headers();
            headers.remove(&name);
            assert!(PeerIdentity::parse(&headers).is_err(), "{name}");
        }
    }

    #[test]
    fn copy_yields_unless_it_has_replaced_the_original() {
        let copy = || PeerIdentity { instance: 2, ..original() };
        for (server, yields) in [
            (original(), false),
            (copy(), true),
            (PeerIdentity { generation: None, ..copy() }, true),
            (PeerIdentity { epoch: 4, ..copy() }, true),
            (PeerIdentity { epoch: 6, ..copy() }, false),
            (PeerIdentity { generation: Some(4), ..copy() }, false),
            (PeerIdentity { member: 27, ..copy() }, false),
        ] {
            assert_eq!(server.is_copy_of(&original()), yields, "{server:?}");
        }
    }
}
