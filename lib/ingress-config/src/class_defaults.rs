//! The defaults of ingress-nginx that an IngressClass has. Pure.

use api::net::ingress_class::{self, HSTS, REQUEST_BUFFERING, SSL_REDIRECT};
use http::header;

use super::{
    Annotations,
    edits::{Block, HeaderChange, HeaderMode, Template},
};

const HSTS_VALUE: &str = "max-age=31536000; includeSubDomains";

/// What applies to an Ingress whose annotations do not say otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClassDefaults {
    /// For the hosts that have TLS in any Ingress of the namespace.
    pub redirects_to_https: bool,
    /// For the same hosts.
    pub has_hsts: bool,
    pub buffers_requests: bool,
}

impl ClassDefaults {
    /// Parses the value of [`ingress_class::NGINX_DEFAULTS_ANNOTATION`].
    pub fn parse(text: &str) -> ClassDefaults {
        let has = |name: &str| ingress_class::nginx_defaults(text).any(|entry| entry == name);
        ClassDefaults {
            redirects_to_https: has(SSL_REDIRECT),
            has_hsts: has(HSTS),
            buffers_requests: has(REQUEST_BUFFERING),
        }
    }

    pub fn hsts_block() -> Block {
        let (name, value) = (header::STRICT_TRANSPORT_SECURITY, Template::literal(HSTS_VALUE));
        Block {
            response_headers: vec![HeaderChange { name, value, mode: HeaderMode::SetOverHttps }],
            ..Block::default()
        }
    }
}

impl Annotations {
    /// As with nginx, a gRPC call is never buffered.
    pub fn buffers_requests(&self) -> bool {
        self.request_buffering.unwrap_or(self.class_defaults.buffers_requests) && !self.backend_protocol.is_grpc
    }
}
