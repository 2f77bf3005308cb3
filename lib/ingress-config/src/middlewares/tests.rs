use serde_json::{from_value, json};

use super::*;
use crate::{AuthServer, Environment};

/// `middlewares` has each spec by `NAMESPACE/NAME`. The Ingress is in the namespace `shop`.
fn settings(names: &str, middlewares: &Value, shared: &str) -> Annotations {
    with_annotations(&json!({middleware::ANNOTATION: names.replace('@', PROVIDER_SUFFIX)}), middlewares, shared)
}

fn with_annotations(annotations: &Value, middlewares: &Value, shared: &str) -> Annotations {
    let specs = middlewares.as_object().expect("specs").iter().map(|(key, spec)| {
        let (namespace, name) = key.split_once('/').expect("a key");
        (namespace, name, spec)
    });
    let class = json!({"metadata": {"name": "minik8s", "annotations": {middleware::NAMESPACES_ANNOTATION: shared}}});
    let environment = Environment::new(&[from_value(class).expect("a class")], Arc::new(Middlewares::new(specs)));
    let ingress = json!({"metadata": {"namespace": "shop", "annotations": annotations}});
    Annotations::in_environment(&from_value(ingress).expect("an Ingress"), &environment)
}

fn refusal(settings: &Annotations) -> String {
    settings.guards.unenforced.iter().map(ToString::to_string).collect()
}

#[test]
fn uses_only_its_own_and_shared_namespaces() {
    let lan = json!({"ipAllowList": {"sourceRange": ["10.0.0.0/8"]}});
    let chain = |member: Value| json!({"chain": {"middlewares": [member]}});
    let middlewares = json!({
        "shop/lan.v2": lan, "infra/lan": lan, "x-y/z": lan, "x/y-z": lan, "shop/a-b": lan, "shop-a/b": {"compress": {}},
        "shop/outside": chain(json!({"name": "lan", "namespace": "infra"})),
        "infra/inside": chain(json!({"name": "lan"})),
        "shop/loop": chain(json!({"name": "loop"})),
    });
    for (names, shared, expected) in [
        ("shop-lan-v2@", "", ""),
        ("infra-lan@", "", "no Middleware of this namespace"),
        ("shop-outside@", "", "no Middleware of this namespace"),
        ("shop-outside@, infra-inside@", "infra", ""),
        ("shop-a-b@", "", ""),
        ("shop-a-b@", "*", ""),
        ("x-y-z@", "*", "fits several"),
        ("shop-loop@", "", "more than 64"),
        ("lan", "*", "not of the form"),
    ] {
        let settings = settings(names, &middlewares, shared);
        assert!(refusal(&settings).contains(expected), "{names}: {}", refusal(&settings));
        assert_eq!(
            (settings.is_refused(), settings.edits.restricts_access()),
            (!expected.is_empty(), expected.is_empty())
        );
    }
}

#[test]
fn refuses_what_it_cannot_enforce() {
    for (spec, expected) in [
        (json!({"plugin": {"a": {}}}), r#"Middleware shop/m, whose type "plugin" is not implemented"#),
        (json!({"headers": {"allowedHosts": ["a"]}}), r#"has the field "allowedHosts""#),
        (json!({"ipAllowList": {"sourceRange": ["lan"]}}), "must be addresses"),
        (json!({"ipAllowList": {"ipStrategy": {"depth": 1}}}), "--ingress-trusted-proxies"),
        (json!({"rateLimit": {"average": 1, "sourceCriterion": {"requestHost": true}}}), "requestHost"),
        (json!({"rateLimit": {"average": 1, "period": "soon"}}), "invalid period"),
        (json!({"basicAuth": {"secret": "other/users"}}), "needs the name of a Secret"),
        (json!({"forwardAuth": {"address": "http://192.0.2.1/"}}), "needs the address of a Service"),
        (json!({"forwardAuth": {"address": "https://sso.auth.svc/"}}), "insecureSkipVerify"),
        (json!({"chain": {}, "basicAuth": {}}), "exactly one type"),
        (json!({}), "exactly one type"),
    ] {
        let message = refusal(&settings("shop-m@", &json!({"shop/m": spec}), ""));
        assert!(message.contains(expected), "{spec}: {message}");
    }
}

#[test]
fn advice_skips_one_middleware_and_keeps_the_others() {
    let middlewares = json!({
        "shop/robots": {"plugin": {}},
        "shop/all": {"chain": {"middlewares": [{"name": "robots"}, {"name": "lan"}]}},
        "shop/lan": {"ipAllowList": {"sourceRange": ["10.0.0.0/8"]}},
        "shop/typo": {"ipAllowList": {"sourceRange": ["lan"]}},
    });
    let with = |names: &str, skipped: &str| {
        let annotations = json!({middleware::ANNOTATION: names, "ingress.minik8s.io/ignore-annotations": skipped});
        with_annotations(&annotations, &middlewares, "")
    };
    for (names, advised) in [
        ("shop-robots@kubernetescrd,shop-lan@kubernetescrd", Some("shop-robots@kubernetescrd")),
        ("shop-all@kubernetescrd", Some("shop-robots@kubernetescrd")),
        ("shop-lan@kubernetescrd, geo@file", Some("geo@file")),
        ("shop-typo@kubernetescrd", None),
    ] {
        assert_eq!(with(names, "").guards.unenforced[0].cause.skip.as_deref(), advised, "{names}");
        let cured = with(names, advised.unwrap_or_default());
        assert_eq!(!cured.is_refused() && cured.edits.restricts_access(), advised.is_some(), "{names}");
    }
}

#[test]
fn ssl_redirect_has_no_effect_and_is_reported() {
    let settings = settings("shop-m@", &json!({"shop/m": {"headers": {"sslRedirect": true}}}), "");
    assert!(settings.edits.is_empty() && !settings.is_refused());
    assert!(settings.guards.ignored_messages().any(|message| message.contains("redirectScheme")));
}

#[test]
fn unsupported_encoding_is_reported() {
    for (options, compresses, is_reported) in [
        (json!({}), true, false),
        (json!({"encodings": ["br"]}), false, true),
        (json!({"encodings": ["br", "gzip"]}), true, true),
        (json!({"defaultEncoding": "br"}), true, true),
    ] {
        let settings = settings("shop-m@", &json!({"shop/m": {"compress": options}}), "");
        let has_event = settings.guards.ignored_messages().any(|message| message.contains(r#"encoding "br""#));
        assert!(!settings.is_refused(), "{options}");
        assert_eq!((!settings.edits.is_empty(), has_event), (compresses, is_reported), "{options}");
    }
}

#[test]
fn reads_an_address_as_a_pod_does() {
    let service = |namespace: &str, port| AuthServer::Service(Key::new(namespace, "sso"), port);
    for (address, expected) in [
        ("http://sso:9000/a", service("shop", 9000)),
        ("http://sso.auth/a", service("auth", 80)),
        ("http://sso.auth.svc.cluster.local/a?rd=https://sso.org", service("auth", 80)),
        ("https://sso.org/a", AuthServer::Host("sso.org".to_owned())),
    ] {
        let auth = settings("shop-m@", &json!({"shop/m": {"forwardAuth": {"address": address}}}), "").auth;
        assert_eq!(auth.map(|auth| auth.url.server), Some(expected), "{address}");
    }
}
