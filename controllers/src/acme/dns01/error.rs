//! Why a DNS-01 challenge failed. The messages become events, so they hold no credentials.

use super::nameserver::Nameserver;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0} is not a valid DNS name")]
    InvalidName(String),
    #[error(
        "the DNS provider shows no zone for {0}, and the name has no CNAME; check the permissions of the credentials \
         in --acme-dns-config"
    )]
    NoZone(String),
    #[error("cannot look up the CNAME of {name}, for which the DNS provider shows no zone: {cause}")]
    CnameLookup { name: String, cause: String },
    #[error("the CNAME records of {0} form a loop or too long a chain")]
    CnameLoop(String),
    #[error("name server {nameserver} {cause}")]
    Nameserver { nameserver: Nameserver, cause: String },
    #[error("name server {nameserver} did not return the TXT record {name} within propagationTimeoutSeconds")]
    NotPropagated { nameserver: Nameserver, name: String },
    #[error("cannot reach Cloudflare's API: {0}")]
    CloudflareUnreachable(String),
    #[error("Cloudflare's API responded with {message}")]
    Cloudflare { code: Option<i64>, message: String },
}
