//! Warns of listeners whose routes cannot be read, because older CRDs serve them only as alpha versions. Pure.

use api::{
    json::{items, str_field},
    net::gateway::kind,
};
use serde_json::Value;

use crate::framework::plan::EventNote;

/// Listener protocols, with the plurals of their routes.
const ROUTES: [(&str, &str); 3] = [("TCP", "tcproutes"), ("UDP", "udproutes"), ("TLS", "tlsroutes")];

pub fn warnings(gateway: &Value, served_plurals: &[&str]) -> Vec<EventNote> {
    let listeners = items(&gateway["spec"], "listeners");
    let mut warnings = Vec::new();
    for (protocol, plural) in ROUTES {
        if !served_plurals.contains(&plural) && listeners.iter().any(|it| str_field(it, "protocol") == protocol) {
            let route = kind(plural);
            let message = format!(
                "{}s have no effect, because no CRD serves them as {}. Install the CRDs of Gateway API v1.6 or later",
                route.kind, route.version
            );
            warnings.push(EventNote::warning("UnsupportedVersion", message));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn warns_only_of_unserved_routes_that_a_listener_needs() {
        let gateway = json!({"spec": {"listeners": [{"protocol": "TCP"}, {"protocol": "UDP"}]}});
        let found = warnings(&gateway, &["udproutes"]);
        assert_eq!(found.len(), 1);
        assert!(found[0].message.starts_with("TCPRoutes have no effect"));
    }
}
