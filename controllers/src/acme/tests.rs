mod renewal;

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use api::{
    meta,
    net::gateway::{CONTROLLER, GatewayGraph, Objects},
};
use client::Key;
use ingress_config::acme::{ALLOW_ANNOTATION, ISSUER_LABEL, REQUEST_ANNOTATION};
use k8s_openapi::{
    ByteString,
    api::{
        core::v1::Secret,
        networking::v1::{Ingress, IngressClass},
    },
};
use serde_json::{Value, from_value, json};

use super::{
    Config, DnsConfig,
    backoff::{Backoff, WEEK},
    certificate::{Certificate, SecretState},
    plan::plan,
    requests::{self, Request, Requests},
    transport::{Transport, parse_retry_after},
};

const NOW: i64 = 1_800_000_000;

fn ingress(namespace: &str, host: &str, annotations: Value) -> Value {
    json!({"kind": "Ingress", "metadata": {"namespace": namespace, "name": host, "annotations": annotations},
        "spec": {"rules": [{"host": host}], "tls": [{"secretName": "tls"}]}})
}

fn annotated(namespace: &str, host: &str) -> Value {
    ingress(namespace, host, json!({REQUEST_ANNOTATION: "true"}))
}

fn gateway(namespace: &str, host: &str, secret_namespace: &str) -> Value {
    let tls = json!({"certificateRefs": [{"namespace": secret_namespace, "name": "tls"}]});
    json!({"kind": "Gateway", "metadata": {"namespace": namespace, "annotations": {REQUEST_ANNOTATION: "true"}},
        "spec": {"gatewayClassName": "c", "listeners": [{"protocol": "HTTPS", "hostname": host, "tls": tls}]}})
}

fn route(host: &str, parent_namespace: &str) -> Value {
    json!({"kind": "HTTPRoute", "metadata": {"namespace": "other"},
        "spec": {"hostnames": [host], "parentRefs": [{"namespace": parent_namespace}]}})
}

fn collect(all: &[Value]) -> Requests {
    collect_with_classes(all, &[])
}

fn collect_with_classes(all: &[Value], classes: &[Arc<IngressClass>]) -> Requests {
    let class = json!({"kind": "GatewayClass", "metadata": {"name": "c"}, "spec": {"controllerName": CONTROLLER}});
    let (mut ingresses, mut objects) = (Vec::<Arc<Ingress>>::new(), Objects::new());
    for object in all.iter().chain([&class]) {
        match api::net::gateway::kinds().iter().find(|kind| object["kind"] == *kind.kind) {
            Some(kind) => {
                let key = (meta::namespace(object).to_owned(), meta::name(object).to_owned());
                objects.entry(kind.plural.to_string()).or_default().insert(key, Arc::new(object.clone()));
            }
            None => ingresses.push(Arc::new(from_value(object.clone()).expect("an Ingress"))),
        }
    }
    let domains = json!([{"name": "home.example", "namespaces": ["shop", "infra"]},
        {"name": "apps.home.example", "namespaces": ["infra", "*"]},
        {"name": "nas.lan.home.example", "namespaces": []}]);
    let file = json!({"solvers": [{"domains": domains, "cloudflare": {"apiToken": "unused"}}]});
    let dns = DnsConfig::new(from_value(file).expect("a file")).expect("a config");
    requests::collect(&ingresses, classes, GatewayGraph { objects: &objects, namespaces: &[] }, &dns)
}

fn request(namespace: &str, host: &str) -> Request {
    collect(&[annotated(namespace, host)]).by_secret.into_values().next().expect("a request")
}

#[test]
fn host_of_another_namespace_is_refused() {
    let nginx = |name: &str, value: &str| json!({format!("nginx.ingress.kubernetes.io/{name}"): value});
    for (other, is_granted) in [
        (ingress("shop", "www.a.test", json!({})), true),
        (ingress("other", "www.a.test", json!({})), false),
        (ingress("other", "www.a.test", json!({ALLOW_ANNOTATION: "x, shop"})), true),
        (ingress("other", "www.a.test", json!({ALLOW_ANNOTATION: "shop2"})), false),
        (ingress("other", "*.a.test", json!({})), false),
        (ingress("other", "*.test", json!({})), true),
        (ingress("other", "", json!({})), true),
        (ingress("other", "a.test", nginx("from-to-www-redirect", "true")), false),
        (ingress("other", "b.test", nginx("server-alias", "www.a.test")), false),
        (gateway("other", "*.test", "other"), false),
        (route("www.a.test", "infra"), false),
        (route("www.a.test", "shop"), true),
    ] {
        let requests = collect(&[annotated("shop", "www.a.test"), other.clone()]);
        assert_eq!(requests.by_secret.contains_key(&Key::new("shop", "tls")), is_granted, "{other}");
    }
}

#[test]
fn allowed_listener_set_gets_a_certificate_unless_the_gateways_namespace_uses_the_host() {
    let annotations = json!({"minik8s.io/host-owners": r#"{"infra": ["a.test"]}"#});
    let classes = [from_value(json!({"metadata": {"name": "minik8s", "annotations": annotations}})).expect("a class")];
    for (from, other_namespace, is_granted) in
        [("All", "other", true), ("All", "infra", false), ("Same", "shop", false)]
    {
        let mut parent = gateway("infra", "b.test", "infra");
        parent["spec"]["allowedListeners"] = json!({"namespaces": {"from": from}});
        let mut set = gateway("shop", "a.test", "shop");
        set["kind"] = json!("ListenerSet");
        set["spec"]["parentRef"] = json!({"namespace": "infra"});
        let mut newer = ingress(other_namespace, "a.test", json!({}));
        newer["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:01Z");
        let requests = collect_with_classes(&[parent, set, newer], &classes);
        assert_eq!(requests.by_secret.contains_key(&Key::new("shop", "tls")), is_granted, "{from} {other_namespace}");
    }
}

#[test]
fn operator_decides_who_gets_names_by_dns01() {
    for (namespace, host, is_granted) in [
        ("shop", "home.example", true),
        ("shop", "*.a.home.example", true),
        ("shop", "*.*.home.example", false),
        ("shop", "*.example", false),
        ("shop", "*.myhome.example", false),
        ("shop", "nas.lan.home.example", false),
        ("shop", "*.lan.home.example", false),
        ("infra", "*.home.example", true),
        ("infra", "*.apps.home.example", true),
        ("tenant", "router.home.example", false),
        ("tenant", "free.apps.home.example", true),
        ("tenant", "used.apps.home.example", false),
        ("tenant", "*.apps.home.example", false),
    ] {
        for object in [annotated(namespace, host), gateway(namespace, host, namespace)] {
            let requests = collect(&[object, ingress("other", "used.apps.home.example", json!({}))]);
            let outcome = (!requests.by_secret.is_empty(), requests.refusals.is_empty());
            assert_eq!(outcome, (is_granted, is_granted), "{namespace} {host}");
        }
    }
}

#[test]
fn wildcard_replaces_the_hosts_that_it_matches() {
    let hosts = ["*.home.example", "a.b.home.example", "home.example", "www.home.example"];
    let requests = collect(&hosts.map(|host| annotated("infra", host)));
    assert_eq!(Vec::from_iter(requests.by_secret.into_values().flat_map(|request| request.hosts)), hosts[..3]);
}

#[test]
fn reads_hmac_key_in_both_base64_alphabets() {
    for (key, is_valid) in [("-_8\n", true), ("+/8=", true), ("\n", false), ("key: -_8", false)] {
        let config = Config::new("admin@a.test", "https://ca.invalid/dir").expect("a config");
        assert_eq!(config.with_external_account("id", key).is_ok(), is_valid, "{key}");
    }
}

#[test]
fn only_the_oldest_routed_claim_gets_a_certificate() {
    let unserved = |namespace: &str| ingress(namespace, "a.test", json!({"kubernetes.io/ingress.class": "x"}));
    let mut unrouted = annotated("shop", "b.test");
    unrouted["spec"]["tls"][0]["hosts"] = json!(["a.test"]);
    for (mut older, mut newer, expected) in [
        (annotated("shop", "a.test"), annotated("other", "a.test"), "shop"),
        (annotated("shop", "a.test"), unserved("other"), "shop"),
        (annotated("shop", "a.test"), route("*.test", "infra"), "shop"),
        (gateway("shop", "a.test", "shop"), annotated("other", "a.test"), "shop"),
        (unserved("shop"), annotated("other", "a.test"), ""),
        (unrouted, annotated("other", "a.test"), ""),
    ] {
        older["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        newer["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:01Z");
        let objects = [newer, older];
        let granted: String = collect(&objects).by_secret.keys().map(|key| key.namespace.as_str()).collect();
        assert_eq!(granted, expected, "{objects:?}");
    }
}

#[test]
fn edited_older_object_neither_gets_nor_blocks_a_certificate() {
    let annotations = json!({"minik8s.io/host-owners": r#"{"shop": ["a.test"]}"#});
    let classes = [from_value(json!({"metadata": {"name": "minik8s", "annotations": annotations}})).expect("a class")];
    for mut older in [annotated("other", "a.test"), gateway("other", "a.test", "other"), route("*.test", "infra")] {
        let mut owner = annotated("shop", "a.test");
        older["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        owner["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:01Z");
        let requests = collect_with_classes(&[older, owner], &classes);
        assert_eq!(Vec::from_iter(requests.by_secret.into_keys()), [Key::new("shop", "tls")]);
    }
}

#[test]
fn merges_hosts_of_a_secret_and_explains_refusals() {
    let other_class = json!({REQUEST_ANNOTATION: "true", "kubernetes.io/ingress.class": "x"});
    for (second, hosts, refusal) in [
        (gateway("shop", "b.test", "shop"), "a.test b.test", ""),
        (ingress("shop", "b.test", json!({REQUEST_ANNOTATION: "false"})), "a.test", ""),
        (ingress("shop", "b.test", json!({REQUEST_ANNOTATION: "yes"})), "a.test", "true or false"),
        (ingress("shop", "b.test", other_class), "a.test", "class"),
        (ingress("shop", "b.test", json!({"cert-manager.io/issuer": "x"})), "", "cert-manager"),
        (annotated("shop", "*.b.test"), "a.test", "wildcard"),
        (gateway("shop", "", "shop"), "a.test", "no host"),
        (gateway("shop", "B.test.", "shop"), "a.test", "DNS name"),
        (gateway("other", "b.test", "shop"), "a.test", "another namespace"),
    ] {
        let Requests { by_secret, refusals } = collect(&[annotated("shop", "a.test"), second.clone()]);
        assert_eq!(Vec::from_iter(by_secret.into_values().flat_map(|request| request.hosts)).join(" "), hosts);
        let messages: String = refusals.into_iter().map(|(_, note)| note.message).collect();
        assert!(messages.contains(refusal) && messages.is_empty() == refusal.is_empty(), "{second}: {messages}");
    }
}

#[test]
fn orders_what_is_missing_due_or_incomplete() {
    let request = request("shop", "a.test");
    let issued = |hosts: &str, renew_at| {
        SecretState::Issued(Certificate {
            hosts: hosts.split(' ').map(str::to_owned).collect(),
            id: None,
            renew_at,
            not_after: 0,
        })
    };
    for (state, expected) in [
        (SecretState::Unissued, (true, None, 0)),
        (SecretState::Foreign, (false, None, 1)),
        (issued("a.test b.test", NOW + 1), (false, Some(NOW + 1), 0)),
        (issued("a.test", NOW), (true, None, 0)),
        (issued("b.test", NOW + 1), (true, None, 0)),
    ] {
        let plan = plan(&[(&request, state.clone())], &Backoff::default(), NOW);
        assert_eq!((plan.order.is_some(), plan.wake_at, plan.warnings.len()), expected, "{state:?}");
    }
}

#[test]
fn interrupted_orders_back_off_across_restarts() {
    let (request, mut backoff, mut now) = (request("shop", "a.test"), Backoff::default(), NOW);
    for minutes in [1, 4, 16, 60, 240, 240] {
        assert_eq!(backoff.delay(&request, now), None);
        backoff.begin(&request, now);
        backoff = from_value(json!(backoff)).expect("a backoff");
        assert_eq!(backoff.delay(&request, now).map(|(until, _)| until - now), Some(minutes * 60));
        now += minutes * 60;
    }
    backoff.fail(&request, "rate\nlimited", WEEK, now);
    assert_eq!(backoff.delay(&request, now), Some((now + WEEK, "rate limited")));
}

#[test]
fn limits_duplicates_but_not_renewals() {
    for (interval, is_delayed) in [(1, true), (600, false)] {
        let (request, mut backoff, mut now) = (request("shop", "a.test"), Backoff::default(), NOW);
        for _ in 0..3 {
            assert_eq!(backoff.delay(&request, now), None);
            backoff.begin(&request, now);
            backoff.count_issued(&request, now + 600, now);
            backoff.succeed(&request);
            now += interval;
        }
        assert_eq!(backoff.delay(&request, now).is_some(), is_delayed);
    }
}

#[test]
fn limits_hourly_orders_per_namespace_and_cluster() {
    let mut backoff = Backoff::default();
    for (namespace, now, expected) in
        [("a", NOW, 30), ("b", NOW, 30), ("c", NOW, 30), ("d", NOW, 0), ("a", NOW + 3600, 30)]
    {
        let mut orders = 0;
        for request in (0..40).map(|number| request(namespace, &format!("h{number}.test"))) {
            if backoff.delay(&request, now).is_none() {
                backoff.begin(&request, now);
                orders += 1;
            }
        }
        assert_eq!(orders, expected, "{namespace}");
    }
}

#[test]
fn reads_only_its_own_intact_secrets() {
    let [key, other_key] = [(); 2].map(|()| rcgen::KeyPair::generate().expect("a key"));
    let mut params = rcgen::CertificateParams::new(vec!["a.test".to_owned()]).expect("parameters");
    (params.not_before, params.not_after) = (rcgen::date_time_ymd(1970, 1, 1), rcgen::date_time_ymd(1970, 1, 4));
    let chain = ByteString(params.self_signed(&key).expect("a certificate").pem().into_bytes());
    let certificate =
        Certificate { hosts: ["a.test".to_owned()].into(), id: None, renew_at: 36 * 3600, not_after: 3 * 86_400 };
    let labels = json!({ISSUER_LABEL: "ours"});
    for (metadata, key, expected) in [
        (json!({"labels": labels}), &key, SecretState::Issued(certificate)),
        (json!({"labels": labels}), &other_key, SecretState::Unissued),
        (json!({"labels": {ISSUER_LABEL: "staging"}}), &key, SecretState::Unissued),
        (
            json!({"labels": labels, "annotations": {"cert-manager.io/certificate-name": "a"}}),
            &key,
            SecretState::Foreign,
        ),
        (json!({}), &key, SecretState::Foreign),
    ] {
        let data = json!({"tls.crt": chain, "tls.key": ByteString(key.serialize_pem().into_bytes())});
        let secret: Secret = from_value(json!({"metadata": metadata, "data": data})).expect("a Secret");
        assert_eq!(SecretState::of(&secret, "ours"), expected, "{metadata}");
    }
}

#[test]
fn parses_and_bounds_retry_after() {
    for (value, expected) in
        [("120", Some(120)), ("Thu, 01 Jan 1970 00:10:00 GMT", Some(500)), ("99999999999", Some(WEEK)), ("soon", None)]
    {
        assert_eq!(parse_retry_after(value, 100), expected, "{value}");
    }
}

#[tokio::test]
async fn keeps_retry_after_of_error_responses() {
    utils::tls::install_provider();
    let config = Config::new("admin@a.test", "https://ca.invalid/dir").expect("a config");
    for (status, body, is_problem) in [(429_u16, r#"{"detail": "slow down"}"#, true), (503, "<html>", false)] {
        let retry_after = Arc::new(AtomicI64::new(0));
        let transport = Transport::new(&config, Arc::clone(&retry_after)).expect("a transport");
        let response = http::Response::builder().status(status).header("retry-after", "7200");
        let result = transport.receive(http::Method::POST, response.body(body.into()).expect("a response")).await;
        assert_eq!((result.is_ok(), retry_after.load(Ordering::Relaxed)), (is_problem, 7200));
    }
}
