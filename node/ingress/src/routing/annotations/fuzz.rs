//! Fuzzes the ingress-nginx annotations, from their text to the filters that a request passes.

use std::collections::BTreeMap;

use fuzz::Target;
use http::{HeaderValue, Request};
use ingress_config::Annotations;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Map, Value, json};

use super::{app_root, filters};
use crate::routing::{filters::RequestContext, table::Path};

const NAMESPACE: &str = "own";

#[test]
fn fuzzed_annotations_are_enforced_or_refused() {
    fuzz::run(&[Target { name: "ingress annotations", corpus, read }]);
}

/// The names lack their common prefix.
fn corpus() -> Vec<Vec<u8>> {
    let samples = [
        json!({"auth-url": "http://sso.auth.svc:4180/check?a=b", "auth-method": "POST", "satisfy": "any",
            "auth-signin": "https://$host/start?rd=$escaped_request_uri", "auth-response-headers": "X-User, X-Email"}),
        json!({"auth-type": "basic", "auth-secret": "own/users", "auth-secret-type": "auth-map", "auth-realm": "a\"b"}),
        json!({"auth-tls-secret": "own/ca", "auth-tls-verify-client": "optional", "auth-tls-verify-depth": "2",
            "auth-tls-match-cn": "CN=(ann|bob)", "auth-tls-error-page": "https://a.test/denied"}),
        json!({"allowlist-source-range": "10.0.0.0/8,fd00::1", "denylist-source-range": "10.1.0.0/16"}),
        json!({"rewrite-target": "/new/$1?a=b", "x-forwarded-prefix": "/$1", "upstream-vhost": "b.test:8080"}),
        json!({"permanent-redirect": "https://b.test:8443$request_uri", "permanent-redirect-code": "308"}),
        json!({"temporal-redirect": "https://b.test/a?b", "app-root": "/app", "server-alias": "b.test,*.c.test"}),
        json!({"enable-cors": "true", "cors-allow-origin": "https://a.test,http://*.b.test:81", "cors-max-age": "5s",
            "cors-allow-methods": "GET,PUT", "cors-allow-headers": "X-A", "cors-expose-headers": "X-B"}),
        json!({"affinity": "cookie", "session-cookie-name": "route", "session-cookie-path": "/a",
            "session-cookie-domain": ".a.test", "proxy-body-size": "8m", "proxy-read-timeout": "60"}),
        json!({"canary": "true", "canary-by-header": "X-A", "canary-by-header-pattern": "a+", "canary-weight": "10",
            "limit-rps": "5", "limit-burst-multiplier": "2", "limit-allowlist": "10.0.0.0/8"}),
    ];
    samples.map(|sample| sample.to_string().into_bytes()).into()
}

fn read(input: &[u8]) {
    let fields: Map<String, Value> = serde_json::from_slice(input).unwrap_or_default();
    let values: BTreeMap<&str, &str> =
        fields.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))).collect();
    let prefixed = values.iter().map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), (*value).into()));
    let mut ingress = Ingress::default();
    ingress.metadata.namespace = Some(NAMESPACE.to_owned());
    ingress.metadata.annotations = Some(prefixed.collect());
    let annotations = Annotations::of(&ingress);

    let access = &annotations.access;
    for (name, is_enforced) in [
        ("auth-url", annotations.auth.is_some()),
        ("auth-type", access.basic_auth.is_some()),
        ("auth-secret", access.basic_auth.is_some()),
        ("auth-tls-secret", access.client_auth.is_some() || values.contains_key("auth-tls-verify-client")),
        ("allowlist-source-range", annotations.sources.allowed.is_some()),
    ] {
        let is_set = values.get(name).is_some_and(|value| !value.trim().is_empty());
        assert!(!is_set || is_enforced || annotations.is_refused(), "{name} is ignored");
    }
    let passwords = access.basic_auth.as_ref().map(|auth| &auth.secret);
    let ca = access.client_auth.as_ref().and_then(|auth| auth.secret.as_ref());
    assert!(passwords.into_iter().chain(ca).all(|secret| *secret == client::Key::new(NAMESPACE, &secret.name)));

    let matched = Path::Prefix("/old".to_owned());
    for filters in app_root(&annotations).into_iter().chain([filters(&annotations, "/old")]) {
        let (mut parts, ()) = Request::get("/old/a?b").body(()).expect("a request").into_parts();
        let context = RequestContext {
            parts: &parts,
            host: "a.test",
            port: 80,
            https_port: 443,
            is_secure: false,
            matched: &matched,
        };
        let _ = filters.local_response(&context);
        filters.apply_to_request(&mut parts, &matched);
        assert!(parts.uri.authority().is_none(), "a rewrite changed the host: {}", parts.uri);
        filters.apply_to_response(Some(&HeaderValue::from_static("https://a.test")), &mut parts.headers);
    }
}
