//! The operations of a DNS provider.

use super::{Error, TxtRecord, cloudflare::Cloudflare, nameserver::Nameserver, rfc2136::Rfc2136};

pub enum Provider {
    Cloudflare(Cloudflare),
    Rfc2136(Rfc2136),
}

pub struct Zone {
    /// The provider's identifier. For RFC 2136, the zone's name.
    pub id: String,
    pub nameservers: Vec<Nameserver>,
}

impl Provider {
    /// Returns the provider's innermost zone that contains the name.
    pub async fn zone(&self, name: &str) -> Result<Option<Zone>, Error> {
        match self {
            Provider::Cloudflare(api) => api.zone(name).await,
            Provider::Rfc2136(primary) => primary.zone(name).await,
        }
    }

    /// Returns the target of the name's own CNAME. A wildcard's does not count, because the TXT record overrides it.
    pub async fn cname(&self, zone: &Zone, name: &str) -> Result<Option<String>, Error> {
        match self {
            Provider::Cloudflare(api) => api.cname(zone, name).await,
            Provider::Rfc2136(primary) => primary.cname(name).await,
        }
    }

    /// Also succeeds if the record exists.
    pub async fn add(&self, record: &TxtRecord) -> Result<(), Error> {
        match self {
            Provider::Cloudflare(api) => api.add(record).await,
            Provider::Rfc2136(primary) => primary.add(record).await,
        }
    }

    /// Also succeeds if the record does not exist.
    pub async fn remove(&self, record: &TxtRecord) -> Result<(), Error> {
        match self {
            Provider::Cloudflare(api) => api.remove(record).await,
            Provider::Rfc2136(primary) => primary.remove(record).await,
        }
    }
}
