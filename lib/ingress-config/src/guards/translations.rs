//! The redirects to HTTPS and the limits of other controllers, in the terms of ingress-nginx. Pure.

use api::net::cidr::source_range;
use shared::foreign::ingress_annotations::setting_name;

use super::{NGINX_PREFIX, harmless::is_off};
use crate::nginx_annotations::{
    traffic::{RATE_PERIOD, RATE_REQUESTS},
    values::{haproxy_duration, list, number, size},
};

/// The controllers whose `ssl-redirect` also applies to a host without an entry in `spec.tls`.
const ALWAYS_REDIRECTING: [&str; 3] = ["haproxy.org/", "haproxy.com/", "alb.ingress.kubernetes.io/"];

/// Returns the name and value that have the effect of an annotation. The value is valid.
pub fn translate<'v>(annotation: &str, value: &'v str) -> Option<(&'static str, &'v str)> {
    const FORCED_REDIRECT: (&str, &str) = ("force-ssl-redirect", "true");
    let name = setting_name(annotation).filter(|_| !annotation.starts_with(NGINX_PREFIX))?;
    let count = |name: &'static str| number(value).is_ok().then_some((name, value));
    match name {
        "proxy-body-size" | "client-max-body-size" => size(value).is_ok().then_some(("proxy-body-size", value)),
        _ if is_off(value) => None,
        "force-ssl-redirect" | "force-https" | "redirect-to-https" | "http-to-https" => Some(FORCED_REDIRECT),
        "ssl-redirect" if ALWAYS_REDIRECTING.iter().any(|prefix| annotation.starts_with(prefix)) => {
            Some(FORCED_REDIRECT)
        }
        "listen-ports" if value.contains("\"HTTPS\"") && !value.contains("\"HTTP\"") => Some(FORCED_REDIRECT),
        "frontend-entry-points" if value == "https" => Some(FORCED_REDIRECT),
        "ssl-redirect" | "ssl-temporary-redirect" | "redirect-entry-point" | "traefik.frontend.redirect.entryPoint" => {
            Some(("ssl-redirect", "true"))
        }
        "limit-rps" => count("limit-rps"),
        "limit-rpm" => count("limit-rpm"),
        "limit-connections" => count("limit-connections"),
        RATE_REQUESTS => count(RATE_REQUESTS),
        RATE_PERIOD => haproxy_duration(value).is_ok().then_some((RATE_PERIOD, value)),
        "limit-whitelist" | "rate-limit-whitelist" => {
            list(value, source_range).is_ok().then_some(("limit-allowlist", value))
        }
        _ => None,
    }
}
