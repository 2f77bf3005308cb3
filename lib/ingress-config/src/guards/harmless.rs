//! Decides whether an annotation that is not implemented can be ignored. It can if it does not decide which clients
//! reach a backend, or which of the backend's paths. Pure.
//!
//! The controllers borrow each other's names, and several share the prefix `ingress.kubernetes.io`, so a name counts
//! under every prefix.

use api::net::cidr::source_range;
use shared::{foreign::matches, spelling::edit_distance};

use super::NGINX_PREFIX;
use crate::{
    edits::is_proxy_header,
    nginx_annotations::{implemented, is_guard, values::items},
    snippets::{self, Scope},
};

/// Names that are harmless with any value.
const NAMES: &[&str] = &[
    // Timeouts, buffers and connections.
    "*timeout|*timeouts|timeout*|*-timeout-seconds|*buffer-size|*buffers-size|*-buffers|*buffers-number|*buffering|\
     client-body-buffer-*|proxy-max-temp-file-size|keepalive*|keep-alive*|http-keep-alive|http-server-close|\
     http-connection-mode|connection-proxy-header|connection-draining|proxy-http-version|http2*|use-http2|enable-http2|\
     websocket*|enable-websocket*|abortonclose|*maxconn|maxconn-server|maxqueue-server|max-conns|max-connections|\
     max-conn-*|max-pending-requests|max-requests|per-host-max-connections|limit-rate|limit-rate-after|tcp-keep-alive*",
    // Load balancing, sessions, retries and health checks.
    "load-balance|load-balancing*|load-balancer-method|lb-method|balance*|upstream*|service-upstream|use-cluster-ip|\
     affinity*|session-affinity*|session-cookie-*|cookie-*|cookie_name|disable_cookies|sticky*|*persistence|retries|\
     *-retries|retry-*|proxy-next-upstream*|max-fails|slow-start|circuit-breaker-*|check|check-http|check-interval|\
     agent-check-*|health*|*-health-check|success-codes|unhealthy-threshold-count|initial-weight|blue-green-*|\
     service-weights|canary*|dynamic-scaling|slots-min-free|scale-server-slots|backend-server-*|standalone-backend|\
     responseforwarding-*|use-resolver",
    // The protocol and the host name of the backend.
    "protocol|backend-protocol*|secure-backends|secure-crt-secret|secure-sni|grpc-backend|grpc-services|ssl-services|\
     server-ssl|server-proto|server-crt|fastcgi-*|*proxy-protocol|*ssl-passthrough|tls-passthrough|\
     ssl-passthrough-http-port|proxy-ssl-ciphers|proxy-ssl-name|proxy-ssl-protocols|proxy-ssl-secret|\
     proxy-ssl-server-name|proxy-ssl-verify-depth|set-host|host-header|preserve-host|pass-host-header|backend-hostname",
    // Certificates and ciphers.
    "*ssl-certificate|default-certificate|certificate-arn|pre-shared-cert|cert-signer|tls-acme|tls-cert-namespace|\
     ssl-cert|ssl-cipher*|ssl-prefer-server-ciphers|ssl-protocols|ssl-policy|ssl-always-add-https|tls-alpn|\
     tls-m*-protocol-version",
    // Responses. Without CORS headers, browsers allow less.
    "cors*|*-cors|hsts*|force-hsts|custom-headers|*response-headers|response-set-header|proxy-hide-headers|\
     proxy-pass-headers|content-security-policy|referrer-policy|frame-deny|custom-frame-options-value|\
     content-type-nosniff|*browser-xss-filter|custom-browser-xss-value|public-key|is-development|server-tokens|\
     proxy-cookie-*|proxy-redirect*|*custom-http-errors|disable-proxy-intercept-errors|error-pages|*gzip|gzip-*|\
     *brotli|brotli-*|compress*|proxy-cache*|enable-cache|add-base-url|base-url-scheme",
    // Logs, traces and mirrors.
    "*-log|*-logs|log-*|request-capture*|*opentelemetry|opentelemetry-*|*opentracing|opentracing-*|*influxdb|\
     influxdb-*|mirror-*|modsecurity-transaction-id|tags|description|metadata",
    // The proxy sets the forwarding headers by itself.
    "forwarded-for|forwardfor|*forwarded-headers|forwarded-for-header|compute-full-forwarded-for|*real-ip|real-ip-*|\
     proxy-real-ip-cidr|set-real-ip-from|src-ip-header|source-address-intf|*underscores-in-headers|ssl-proxy-headers|\
     proxy-headers|x-forwarded-*",
    // Routes that only add to those of the Ingress, and details of redirects.
    "class|ingress.class|default-backend|host-aliases|hostname-extension|server-alias*|redirect-from*|priority|\
     rule-priority|regex-priority|regex-prefix|path-type|path-handling|strip-path|\
     *redirect-code|*redirect-status-code|ssl-redirect-port|redirect-permanent|relative-redirects|ssl-host|\
     ssl-force-host|preserve-trailing-slash|use-port-in-redirects|allow-snippet-annotations|annotations-risk-level",
    // Details of a restriction, which do nothing without it.
    "auth-always-set-cookie|auth-cache-*|auth-keepalive*|auth-request-redirect|auth-signin-redirect-param|\
     basic-auth-realm|rate-limit-whitelist|rate-limit-size|rate-limit-status-code|rate-limit-window|\
     global-rate-limit-window|global-rate-limit-key|global-rate-limit-ignored-cidrs|limit-req-status*|\
     limit-conn-status*",
    // Traefik 2 and 3. The entry points and TLS of an Ingress are implemented.
    "router.entrypoints|router.tls|router.tls.certresolver|router.tls.domains*|router.priority|router.pathmatcher|\
     router.tls.passthrough|router.rulesyntax|router.observability*|service.serversscheme|service.serverstransport|\
     service.passhostheader|service.sticky*|service.nativelb|service.nodeportlb",
    // The labels of Traefik for containers, which converters copy.
    "traefik.enable|traefik.port|traefik.protocol|traefik.backend*|traefik.docker.*|traefik.http.services.*|\
     traefik.frontend.rule*|traefik.frontend.priority|traefik.frontend.passhostheader|traefik.frontend.entrypoints|\
     traefik.http.routers.*.rule|traefik.http.routers.*.entrypoints|traefik.http.routers.*.service|\
     traefik.http.routers.*.tls|traefik.http.routers.*.certresolver",
    // The load balancers of clouds, and what their controllers record. A path with an action has no Service.
    "load-balancer-name|load-balancer-attributes|target-*|group.name|group.order|subnets|ip-address-type|ipam-*|\
     listener-attributes*|actions.*|multi-cluster-target-group|minimum-load-balancer-capacity|\
     manage-backend-security-group-rules|shield-advanced-*|aws-load-balancer-ssl-*|aws-load-balancer-type|\
     aws-load-balancer-shared|aws-load-balancer-http2|backends|*forwarding-rule|*target-proxy|*url-map|static-ip|\
     firewall-rule|loadbalancer-mode|loadbalancer-class|service-type|*secure-node-port|protocols",
];

/// Names that are harmless if they turn their feature off.
const SWITCHES: &str = "enable-modsecurity|enable-owasp-*|enable-global-auth|enable-csrf|enable-waf|waf|lua-resty-waf|\
    *-enable|auth-type|auth-tls-verify-client|proxy-ssl-verify|tls-verify|use-private-ip|*ssl-redirect|force-https|\
    redirect-to-https|http-to-https|ssl-temporary-redirect|*body-size|rate-limit*|limit-*|pass-tls-cert|ignore|\
    wafv2-acl-arn|waf-acl-id";

/// Names whose value is the path that the backend gets.
const REWRITES: &str = "rewrite-target*|rewrites|path-rewrite|path|backend-path-prefix";
/// Names whose value sets headers of the request.
const REQUEST_HEADERS: &str = "request-set-header|custom-request-headers|proxy-set-headers|headers";

/// The annotations of ingress-nginx that are neither implemented nor harmless. It ignores any name that it lacks.
const NGINX_OTHERS: &[&str] = &[
    "auth-proxy-set-headers",
    "enable-global-auth",
    "enable-modsecurity",
    "enable-owasp-core-rules",
    "global-rate-limit",
    "lua-resty-waf",
    "modsecurity-snippet",
    "secure-verify-ca-secret",
    "stream-snippet",
];

/// In a name that ingress-nginx ignores, these words show that its author wanted a restriction.
const WORDS_OF_INTENT: &str = "*auth|authent*|authori*|allowlist*|whitelist*|denylist*|blacklist*|blocklist*|modsec*";

/// Two edits cover a swap of two letters.
const MAX_TYPOS: usize = 2;

/// `name` is the annotation's name without its prefix.
pub fn is_harmless(annotation: &str, name: &str, value: &str) -> bool {
    let name = name.to_ascii_lowercase();
    if annotation.starts_with(NGINX_PREFIX) && !NGINX_OTHERS.contains(&name.as_str()) {
        return is_listed(&name) || is_harmless_mistake(&name, value);
    }
    is_harmless_setting(&name, value)
}

pub fn is_off(value: &str) -> bool {
    ["", "0", "false", "none", "off", "disabled", "unlimited"].iter().any(|off| value.eq_ignore_ascii_case(off))
}

/// Returns the annotation of ingress-nginx that a name is, or is a misspelling of.
pub fn intended_name(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase().replace(['_', '.'], "-");
    let known = implemented().chain(NGINX_OTHERS.iter().copied());
    let candidates = known.filter(|known| known.len().abs_diff(name.len()) <= MAX_TYPOS);
    let (typos, nearest) = candidates.map(|known| (edit_distance(known, &name), known)).min()?;
    (typos == 0 || typos <= MAX_TYPOS && !is_listed(&name)).then_some(nearest)
}

fn is_listed(name: &str) -> bool {
    NAMES.iter().any(|names| matches(names, name))
}

fn is_harmless_setting(name: &str, value: &str) -> bool {
    match name {
        _ if is_listed(name) || is_off(value) && matches(SWITCHES, name) => true,
        _ if matches(REWRITES, name) => only_strips_prefix(value),
        _ if matches(REQUEST_HEADERS, name) => sets_only_proxy_headers(value),
        _ if matches("*snippet|*snippets", name) => snippets::is_harmless(value, snippet_scope(name)),
        "scheme" | "aws-load-balancer-scheme" => value == "internet-facing",
        "listen-ports" => value.contains("\"HTTP\"") || items(value).any(|port| port == "80"),
        "listen-ports-ssl" => items(value).any(|port| port == "443"),
        "frontend-entry-points" => items(value).any(|entry| matches!(entry, "http" | "web")),
        "allow-http" => value == "true",
        "rule-type" => value.starts_with("PathPrefix"),
        "proxy-body-size" => false,
        // Under another prefix, these only fail to tune the Ingress.
        _ => implemented().any(|known| known == name) && !is_guard(name),
    }
}

/// Judges a name that ingress-nginx ignores by what its author must have meant.
fn is_harmless_mistake(name: &str, value: &str) -> bool {
    if let Some(intended) = intended_name(name) {
        let is_restriction = is_guard(intended) || NGINX_OTHERS.contains(&intended) || intended.ends_with("snippet");
        return !is_restriction || is_harmless_setting(intended, value);
    }
    if snippets::has_directives(value) {
        return snippets::is_harmless(value, snippet_scope(name));
    }
    let has_addresses = value.split([',', ' ', '\n']).any(|item| source_range(item).is_ok());
    let has_intent = name.split(['-', '_', '.']).any(|word| matches(WORDS_OF_INTENT, word));
    is_off(value) || !has_addresses && !has_intent
}

fn snippet_scope(name: &str) -> Scope {
    if name.starts_with("server") { Scope::Host } else { Scope::Path }
}

/// Whether each rewrite of the value has a target such as `/` or `/$2`. Any other confines the requests to a part of
/// the backend.
fn only_strips_prefix(value: &str) -> bool {
    let mut targets = value.split([';', '\n']).filter_map(|rewrite| rewrite.trim().rsplit([' ', '=']).next());
    targets.all(|target| {
        let mut pieces = target.split(['$', '\\']);
        let is_group = |piece: &str| piece.trim_matches(['{', '}', '/']).parse::<u8>().is_ok();
        pieces.next().is_some_and(|start| matches!(start, "" | "/")) && pieces.all(is_group)
    })
}

/// Any other header may be one that the backend trusts, and that clients must not set.
fn sets_only_proxy_headers(value: &str) -> bool {
    let entries = value.split(['\n', ',', '|']).map(str::trim).filter(|entry| !entry.is_empty());
    entries.filter_map(|entry| entry.split([':', ' ']).next()).all(is_proxy_header)
}
