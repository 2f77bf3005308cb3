//! What to use in place of an Ingress annotation that minik8s does not implement.

use shared::foreign::{TLS_OPTIONS_EQUIVALENT, matches};

use super::{
    guards::{NGINX_PREFIX, harmless::intended_name},
    nginx_annotations::is_implemented,
};

/// By a pattern for the annotation's name, without its prefix. The first row that matches applies.
const EQUIVALENTS: &[(&str, &str)] = &[
    (
        "router.tls.certresolver",
        "For a certificate, add minik8s.io/acme: \"true\" and a spec.tls entry, and give the servers --acme-email",
    ),
    ("router.tls.domains*", "List the names in spec.tls, and add minik8s.io/acme: \"true\""),
    ("service.middlewares", "Name the Middlewares in router.middlewares of each Ingress"),
    ("router.tls.options|ssl-ciphers|ssl-prefer-server-ciphers", TLS_OPTIONS_EQUIVALENT),
    ("router.priority|priority", "Use a whole number in traefik.ingress.kubernetes.io/router.priority"),
    ("router.pathmatcher|router.rulesyntax", "Use pathType, or nginx.ingress.kubernetes.io/use-regex"),
    ("router.observability*|enable-access-log|enable-rewrite-log", "Use the nodes' --ingress-access-log"),
    ("service.serversscheme|protocol|secure-backends", "Use nginx.ingress.kubernetes.io/backend-protocol"),
    ("service.sticky*|upstream-hash-by*|load-balance", "For sticky sessions, use nginx.ingress.kubernetes.io/affinity"),
    ("redirect-entry-point|redirect-permanent", "Use nginx.ingress.kubernetes.io/force-ssl-redirect"),
    ("rule-type|strip-path", "Use nginx.ingress.kubernetes.io/rewrite-target"),
    ("affinity-mode|session-cookie-change-on-failure", "A session keeps its pod for as long as that is reachable"),
    (
        "proxy-buffer*|proxy-busy-buffers-size|proxy-max-temp-file-size|client-body-buffer-*",
        "The ingress streams responses, and accepts 64 KiB of response headers",
    ),
    ("websocket-services|proxy-http-version|connection-proxy-header", "WebSockets and keep-alive need no setting"),
    ("proxy-next-upstream*", "A request goes to another pod if the connection fails"),
    ("proxy-ssl-*", "Use a BackendTLSPolicy for the backend's CA and server name"),
    ("service-upstream", "The ingress follows the Service's sessionAffinity and trafficDistribution"),
    ("custom-*headers|hsts*", "Use more_set_headers in nginx.ingress.kubernetes.io/configuration-snippet"),
    ("mirror-*", "Use an HTTPRoute with a RequestMirror filter"),
    ("default-backend", "For requests that match no path, use spec.defaultBackend"),
    ("limit-rate*", "Use the pod annotation kubernetes.io/egress-bandwidth"),
    ("rate-limit*|global-rate-limit*|limit-req-*", "Use nginx.ingress.kubernetes.io/limit-rps"),
];

/// Other controllers' names for the annotations of ingress-nginx that are implemented.
const COUNTERPARTS: &[(&str, &str)] = &[
    ("allow-list|whitelist|ip_allowlist|ip_whitelist|inbound-cidrs", "allowlist-source-range"),
    ("deny-list|blacklist|blocklist-source-range", "denylist-source-range"),
    ("server-snippets", "server-snippet"),
    ("location-snippets", "configuration-snippet"),
    ("basic-auth-secret", "auth-secret"),
    ("client-max-body-size", "proxy-body-size"),
    ("path-rewrite|rewrites|backend-path-prefix", "rewrite-target"),
    ("request-redirect|redirect-to", "temporal-redirect"),
];

/// Returns the name of the implemented annotation that does what another, or a misspelled one, is meant to.
pub fn counterpart(annotation: &str) -> Option<&'static str> {
    let (_, name) = annotation.split_once('/')?;
    if annotation.starts_with(NGINX_PREFIX) && is_implemented(name) {
        return None;
    }
    let listed = COUNTERPARTS.iter().find(|(pattern, _)| matches(pattern, name)).map(|(_, counterpart)| *counterpart);
    listed.or_else(|| intended_name(name).filter(|intended| is_implemented(intended)))
}

pub fn equivalent(annotation: &str) -> Option<String> {
    if let Some(name) = counterpart(annotation) {
        return Some(format!("Use {NGINX_PREFIX}{name} in its place"));
    }
    let (_, name) = annotation.split_once('/').filter(|(_, name)| !is_implemented(name))?;
    let (_, text) = EQUIVALENTS.iter().find(|(pattern, _)| matches(pattern, name))?;
    Some((*text).to_owned())
}
