//! The error responses that the proxy itself sends. Pure.

use http::StatusCode;

/// Why a request got no response from a backend. The message is the response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    #[error("no Ingress or HTTPRoute matches this host and path")]
    NoRoute,
    #[error("the path has a .. segment that is disguised, leaves the root, or results from a rewrite")]
    PathTraversal,
    #[error("the path is ambiguous: with its ;, \\, dots or escapes, a backend may read it as that of another route")]
    AmbiguousPath,
    #[error("the path contains %00, or a % without two hexadecimal digits")]
    InvalidEscape,
    #[error("the path is too long")]
    UriTooLong,
    #[error("the host does not match this connection's TLS server name")]
    MisdirectedRequest,
    #[error("CONNECT is not supported")]
    ConnectNotAllowed,
    #[error("too many concurrent requests")]
    TooManyRequests,
    #[error("the client address is not allowed")]
    SourceDenied,
    #[error("the route uses an unsupported or invalid filter or annotation")]
    UnsupportedRoute,
    #[error("the route rewrites the path or a header to an invalid one")]
    InvalidRewrite,
    #[error("timed out waiting for the backend")]
    BackendTimeout,
    #[error("the request body is incomplete")]
    IncompleteRequest,
    #[error("the request is larger than proxy-body-size allows")]
    RequestTooLarge,
    #[error("timed out waiting for the request body")]
    RequestTimeout,
    #[error("there is no room to buffer the request body")]
    NoBufferSpace,
    #[error("the request has passed the ingress too often: a route leads back to it")]
    Loop,
    #[error("invalid host in request")]
    InvalidHost,
    #[error("the auth-url matches no Ingress that is itself without an auth-url")]
    NoAuthRoute,
    #[error("the auth-url names a Service or port that does not exist")]
    NoAuthService,
    #[error("the auth-url server did not respond")]
    AuthUnreachable,
    #[error("the auth-url server returned a status other than 2xx, 401 or 403")]
    AuthBadStatus,
    #[error("the backend sent no response or a malformed one")]
    BadResponse,
    #[error("the backend switched protocols without an upgrade request")]
    UnexpectedUpgrade,
    #[error("the route names a Service or port that does not exist or that it may not reference")]
    BackendNotFound,
    #[error("the name of the ExternalName Service does not resolve")]
    UnresolvedName,
    #[error("the Service points to a loopback or link-local address, or to the ingress")]
    ForbiddenAddress,
    #[error("the Service leads into another namespace, which has no ReferenceGrant for it")]
    BackendNotGranted,
    #[error("the auth server's namespace has a NetworkPolicy, and no ReferenceGrant for this one")]
    AuthNotGranted,
    #[error("the client exceeded a rate limit")]
    RateLimited { answers_429: bool },
    #[error("the Secret for authentication is missing or invalid")]
    NoAuthSecret,
    #[error("a valid client certificate is required")]
    InvalidClientCertificate,
    #[error("the client certificate's subject is not allowed")]
    SubjectDenied,
    #[error("TLS to the backend failed: it must offer TLS 1.2 or later with ECDHE, and AES-GCM or ChaCha20")]
    IncompatibleTls,
    /// A guard is another ingress controller's annotation that restricts access.
    #[error("an annotation of the Service restricts access, and cannot be enforced")]
    UnenforceableRestriction,
    #[error("no backend endpoint is available")]
    BackendUnavailable,
}

impl ProxyError {
    pub fn status(self) -> StatusCode {
        match self {
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::PathTraversal
            | Self::AmbiguousPath
            | Self::InvalidEscape
            | Self::IncompleteRequest
            | Self::InvalidHost
            | Self::InvalidClientCertificate => StatusCode::BAD_REQUEST,
            Self::UriTooLong => StatusCode::URI_TOO_LONG,
            Self::MisdirectedRequest => StatusCode::MISDIRECTED_REQUEST,
            Self::ConnectNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::TooManyRequests
            | Self::UnresolvedName
            | Self::ForbiddenAddress
            | Self::BackendNotGranted
            | Self::RateLimited { answers_429: false }
            | Self::NoAuthSecret
            | Self::BackendUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::SourceDenied | Self::SubjectDenied => StatusCode::FORBIDDEN,
            Self::UnsupportedRoute
            | Self::InvalidRewrite
            | Self::NoAuthRoute
            | Self::NoAuthService
            | Self::AuthNotGranted
            | Self::AuthUnreachable
            | Self::AuthBadStatus
            | Self::BackendNotFound
            | Self::UnenforceableRestriction => StatusCode::INTERNAL_SERVER_ERROR,
            Self::RateLimited { answers_429: true } => StatusCode::TOO_MANY_REQUESTS,
            Self::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::NoBufferSpace => StatusCode::INSUFFICIENT_STORAGE,
            Self::Loop => StatusCode::LOOP_DETECTED,
            Self::BackendTimeout => StatusCode::GATEWAY_TIMEOUT,
            Self::RequestTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::BadResponse | Self::IncompatibleTls | Self::UnexpectedUpgrade => StatusCode::BAD_GATEWAY,
        }
    }
}
