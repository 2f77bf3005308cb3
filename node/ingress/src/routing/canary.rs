//! Decides which requests go to the backend of an ingress-nginx canary. Pure.

use std::sync::Arc;

use http::HeaderMap;
use ingress_config::{Canary, Cookie};
use regex::Regex;

use super::{
    sticky_cookie::{cookie_value, parse_cookie},
    table::spread,
};

#[derive(Clone, Debug)]
pub struct CanarySelector {
    settings: Arc<Canary>,
    header_pattern: Option<Arc<Regex>>,
    affinity: Option<Cookie>,
}

impl CanarySelector {
    pub fn new(settings: &Canary, compile: impl FnOnce(&str) -> Option<Arc<Regex>>) -> CanarySelector {
        let header_pattern = settings.header_pattern.as_deref().and_then(compile);
        CanarySelector { settings: Arc::new(settings.clone()), header_pattern, affinity: None }
    }

    /// Returns the selector for a main Ingress with this session affinity.
    pub fn with_affinity(&self, cookie: Option<&Cookie>) -> CanarySelector {
        // A weight of none or all ends a rollout, and must also move the existing sessions.
        let is_split = (1..self.settings.total_weight).contains(&self.settings.weight);
        CanarySelector { affinity: cookie.filter(|_| self.settings.is_sticky && is_split).cloned(), ..self.clone() }
    }

    pub fn selects(&self, request: &HeaderMap, counter: u64) -> bool {
        let Canary { cookie, weight, total_weight, .. } = &*self.settings;
        self.by_header(request)
            .or_else(|| always_or_never(cookie_value(cookie.as_ref()?, request)?))
            .or_else(|| Some(parse_cookie(self.affinity.as_ref()?, request)?.is_canary))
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
