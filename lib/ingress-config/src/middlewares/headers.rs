//! Translates a Middleware of the type `headers`.

use api::json::{entries, int, is_true, non_empty_str};
use serde_json::Value;

use super::spec::{only_fields, set_once, strings};
use crate::{
    Cors,
    edits::{Block, HeaderChange, HeaderMode, Template},
};

/// Each field with its response header and the value for `true`. Without that value, the field has the text.
/// A later row wins.
const SECURITY_HEADERS: [(&str, &str, Option<&str>); 11] = [
    ("frameDeny", "x-frame-options", Some("DENY")),
    ("customFrameOptionsValue", "x-frame-options", None),
    ("contentTypeNosniff", "x-content-type-options", Some("nosniff")),
    ("browserXssFilter", "x-xss-protection", Some("1; mode=block")),
    ("customBrowserXSSValue", "x-xss-protection", None),
    ("contentSecurityPolicy", "content-security-policy", None),
    ("contentSecurityPolicyReportOnly", "content-security-policy-report-only", None),
    ("publicKey", "public-key-pins", None),
    ("referrerPolicy", "referrer-policy", None),
    ("permissionsPolicy", "permissions-policy", None),
    ("featurePolicy", "feature-policy", None),
];
const OTHER_FIELDS: [&str; 19] = [
    "customRequestHeaders",
    "customResponseHeaders",
    "stsSeconds",
    "stsIncludeSubdomains",
    "stsPreload",
    "forceSTSHeader",
    "accessControlAllowOriginList",
    "accessControlAllowMethods",
    "accessControlAllowHeaders",
    "accessControlExposeHeaders",
    "accessControlAllowCredentials",
    "accessControlMaxAge",
    // Traefik 3 ignores these.
    "sslRedirect",
    "sslTemporaryRedirect",
    "sslHost",
    "sslForceHost",
    // The proxy does what these ask for, if the headers come from a trusted proxy.
    "addVaryHeader",
    "hostsProxyHeaders",
    "sslProxyHeaders",
];

pub fn add(options: &Value, block: &mut Block, cors: &mut Option<Cors>) -> Result<(), String> {
    only_fields(options, &[&SECURITY_HEADERS.map(|(field, ..)| field)[..], &OTHER_FIELDS].concat())?;
    let set = |name: &str, value: &str| HeaderChange::new(name, Template::literal(value.trim()), HeaderMode::Set);
    for (name, value) in entries(options, "customRequestHeaders") {
        block.request_headers.extend(set(name, value)?);
    }
    let mut response = Vec::from_iter(hsts(options, block)?);
    for (field, name, fixed) in SECURITY_HEADERS {
        if let Some(value) = fixed.filter(|_| is_true(options, field)).or(non_empty_str(options, field)) {
            response.extend(set(name, value)?);
        }
    }
    for (name, value) in entries(options, "customResponseHeaders") {
        response.extend(set(name, value)?);
    }
    // A response passes the Middlewares in reverse order.
    block.response_headers.splice(..0, response);
    cors_policy(options).map_or(Ok(()), |policy| set_once(cors, policy))
}

pub fn asks_for_redirect(options: &Value) -> bool {
    is_true(options, "sslRedirect") || is_true(options, "sslTemporaryRedirect")
}

/// Returns whether the Middlewares so far give every request this header.
pub fn sets(block: &Block, name: &str, value: &str) -> bool {
    let last = block.request_headers.iter().rfind(|change| change.name.as_str().eq_ignore_ascii_case(name));
    last.is_some_and(|change| change.value == Template::literal(value))
}

fn hsts(options: &Value, block: &Block) -> Result<Option<HeaderChange>, &'static str> {
    let Some(seconds) = int(options, "stsSeconds").filter(|seconds| *seconds > 0) else { return Ok(None) };
    let flag = |field: &str, text: &'static str| if is_true(options, field) { text } else { "" };
    let (subdomains, preload) = (flag("stsIncludeSubdomains", "; includeSubDomains"), flag("stsPreload", "; preload"));
    let value = Template::literal(&format!("max-age={seconds}{subdomains}{preload}"));
    let is_always_secure = entries(options, "sslProxyHeaders").any(|(name, value)| sets(block, name, value));
    let mode =
        if is_true(options, "forceSTSHeader") || is_always_secure { HeaderMode::Set } else { HeaderMode::SetOverHttps };
    HeaderChange::new("strict-transport-security", value, mode)
}

fn cors_policy(options: &Value) -> Option<Cors> {
    let list = |field: &str| Vec::from_iter(strings(options, field).map(str::to_owned));
    let origins = Some(list("accessControlAllowOriginList")).filter(|origins| !origins.is_empty())?;
    // Traefik knows only `*` itself as a wildcard, for which browsers send no credentials.
    let origins = Vec::from_iter(origins.into_iter().filter(|origin| origin == "*" || !origin.contains('*')));
    Some(Cors {
        allows_credentials: is_true(options, "accessControlAllowCredentials") && origins.iter().all(|it| it != "*"),
        origins,
        methods: list("accessControlAllowMethods"),
        headers: list("accessControlAllowHeaders"),
        exposed_headers: list("accessControlExposeHeaders"),
        max_age_seconds: int(options, "accessControlMaxAge").and_then(|it| it.try_into().ok()).unwrap_or_default(),
    })
}
