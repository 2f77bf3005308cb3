//! Decides which requests go to the backend of an ingress-nginx canary. Pure.

use std::sync::Arc;

use http::HeaderMap;
use regex::Regex;
use shared::ingress::Canary;

use super::{sticky_cookie::cookie_value, table::spread};

#[derive(Debug)]
pub struct CanarySelector {
    settings: Canary,
    header_pattern: Option<Arc<Regex>>,
}

impl CanarySelector {
    pub fn new(settings: &Canary, compile: impl FnOnce(&str) -> Option<Arc<Regex>>) -> CanarySelector {
        let header_pattern = settings.header_pattern.as_deref().and_then(compile);
        CanarySelector { settings: settings.clone(), header_pattern }
    }

    pub fn selects(&self, request: &HeaderMap, counter: u64) -> bool {
        let Canary { cookie, weight, total_weight, .. } = &self.settings;
        self.by_header(request)
            .or_else(|| always_or_never(cookie_value(cookie.as_ref()?, request)?))
            .unwrap_or_else(|| spread(counter, u64::from(*total_weight)) < u64::from(*weight))
    }

    fn by_header(&self, request: &HeaderMap) -> Option<bool> {
        let value = request.get(self.settings.header.as_ref()?)?.to_str().ok()?;
        match (&self.settings.header_value, &self.header_pattern) {
            (Some(expected), _) => (value == expected).then_some(true),
            (None, Some(pattern)) => pattern.is_match(value).then_some(true),
            (None, None) => always_or_never(value),
        }
    }
}

fn always_or_never(value: &str) -> Option<bool> {
    matches!(value, "always" | "never").then_some(value == "always")
}
