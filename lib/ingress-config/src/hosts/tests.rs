use api::net::gateway::{CONTROLLER, GatewayGraph, Objects};
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, from_value};

use super::*;

fn classes(annotations: Value) -> Vec<Arc<IngressClass>> {
    from_value(json!([{"metadata": {"name": "minik8s", "annotations": annotations}}])).expect("classes")
}

/// Parses `NAMESPACE=HOST` pairs.
fn parse(text: &str) -> Vec<Claim<'_>> {
    let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(namespace, host)| Claim { namespace, host: host.to_owned() }).collect()
}

fn granted(annotations: Value, text: &str) -> String {
    let claims = parse(text);
    let owners = HostOwners::recorded(&classes(annotations)).updated(&claims);
    claims.iter().filter(|claim| owners.grants(claim.namespace, &claim.host)).map(|claim| claim.namespace).collect()
}

#[test]
fn first_of_overlapping_claims_wins() {
    for (claims, expected) in [
        ("a=x.org b=x.org", "a"),
        ("a=x.org b=y.org c=w.x.org", "abc"),
        ("a=x.org b=*.org", "a"),
        ("a=*.org b=x.org", "a"),
        ("a=*.org b=w.x.org c=org", "abc"),
        ("a=w.x.org b=*.org c=**.org", "ab"),
        ("a=**.org b=w.x.org c=*.x.org d=*.org", "a"),
        ("a=*.org b=**.org", "a"),
        ("a=*.org a=x.org", "aa"),
        ("a=_ b=x.org c=_", "ab"),
    ] {
        assert_eq!(granted(json!({OWNERS_ANNOTATION: "{}"}), claims), expected, "{claims}");
    }
}

#[test]
fn recorded_owner_keeps_its_host_while_it_names_it() {
    let record = || json!({OWNERS_ANNOTATION: r#"{"b": ["x.org"]}"#});
    assert_eq!(granted(record(), "a=x.org c=*.org b=x.org"), "b");
    assert_eq!(granted(record(), "a=x.org b=y.org"), "ab");
    assert_eq!(granted(json!({}), "a=x.org b=x.org"), "ab", "without a record, no host has an owner");
}

#[test]
fn administrator_shares_hosts() {
    for (name, value, claims, expected) in [
        (SHARED_HOSTS_ANNOTATION, "y.org, X.org.", "a=x.org b=x.org c=z.org d=z.org", "abc"),
        (SHARED_HOSTS_ANNOTATION, "*.org", "a=**.org b=w.x.org c=w.x.org d=org e=org", "abcd"),
        (SHARED_HOSTS_ANNOTATION, "_", "a=_ b=_", "ab"),
        (SHARED_HOSTS_ANNOTATION, "*", "a=_ b=_ c=x.org d=x.org", "abcd"),
        (CATCH_ALL_ANNOTATION, "b", "a=x.org b=*.org c=y.org d=x.org e=*.org b=x.org", "abc"),
    ] {
        assert_eq!(granted(json!({OWNERS_ANNOTATION: "{}", name: value}), claims), expected, "{value}: {claims}");
    }
}

#[test]
fn unsharing_returns_a_host_to_its_owner() {
    // Each step has the shared hosts, the claims by the age of their objects, and the namespaces that are served.
    let alone = |claim| ("", claim, "a");
    for steps in [
        vec![alone("a=x.org"), ("x.org", "a=x.org b=*.org", "ab"), ("", "a=x.org b=*.org", "a")],
        vec![alone("a=x.org"), ("x.org", "b=*.org a=x.org", "ba"), ("", "b=*.org a=x.org", "a")],
        vec![alone("a=x.org"), ("x.org", "b=x.org a=x.org", "ba"), ("", "b=x.org a=x.org", "a")],
        vec![alone("a=*.org"), ("x.org", "b=x.org a=*.org", "ba"), ("", "b=x.org a=*.org", "a")],
        vec![alone("a=*.org"), ("*.org", "b=x.org c=**.org a=*.org", "bca"), ("", "b=x.org c=**.org a=*.org", "a")],
        vec![alone("a=**.org"), ("*", "b=*.x.org a=**.org", "ba"), ("", "b=*.x.org a=**.org", "a")],
        vec![alone("a=*.x.org"), ("*.x.org", "b=**.org a=*.x.org", "ba"), ("", "b=**.org a=*.x.org", "a")],
        vec![alone("a=_"), ("_", "b=_ a=_", "ba"), ("", "b=_ a=_", "a")],
        // The host is first named while it is shared.
        vec![("x.org", "a=x.org", "a"), ("x.org", "b=x.org a=x.org", "ba"), ("", "b=x.org a=x.org", "a")],
        // The owner gives the host up while it is shared.
        vec![alone("a=x.org"), ("x.org", "b=x.org", "b"), ("", "a=x.org b=x.org", "b")],
        // A wildcard that depends on a shared host is itself shared for a while.
        vec![
            ("x.org", "a=x.org b=*.org", "ab"),
            ("*.org", "c=*.org a=x.org b=*.org", "cab"),
            ("x.org", "c=*.org a=x.org b=*.org", "ab"),
        ],
    ] {
        let mut record = "{}".to_owned();
        for (shared, claims, expected) in &steps {
            // Nodes decide both before and after the controller has updated the record.
            for _ in 0..2 {
                let annotations = json!({OWNERS_ANNOTATION: record, SHARED_HOSTS_ANNOTATION: shared});
                assert_eq!(granted(annotations.clone(), claims), *expected, "{steps:?}: {annotations}");
                record = HostOwners::recorded(&classes(annotations)).updated(&parse(claims)).to_record();
            }
        }
    }
}

#[test]
fn overlap_proposes_the_narrower_host() {
    for (owned, claimed, entry) in [
        ("x.org", "x.org", "x.org"),
        ("x.org", "*.org", "x.org"),
        ("*.org", "x.org", "x.org"),
        ("**.x.org", "**.org", "*.x.org"),
        ("**.org", "*.x.org", "*.x.org"),
        ("_", "_", "_"),
    ] {
        let owners = HostOwners::recorded(&classes(json!({OWNERS_ANNOTATION: json!({"a": [owned]}).to_string()})));
        let expected = Overlap { namespace: "a", host: owned.to_owned(), entry: entry.to_owned() };
        assert_eq!(owners.overlap("b", claimed), Some(expected));
    }
}

#[test]
fn adoption_keeps_every_existing_claim() {
    for (text, hosts, catch_alls) in [
        ("a=x.org b=y.org a=*.x.org", "", ""),
        ("a=x.org b=x.org", "x.org", ""),
        ("a=x.org b=*.org", "", "b"),
        ("a=x.org b=_ c=_", "_", "b,c"),
        ("a=**.org b=*.org c=*.x.org", "", "a,b"),
        ("a=**.org b=**.org", "*.org", "a,b"),
    ] {
        let mut sharing = Sharing::default();
        sharing.adopt(&parse(text), &[], &[]);
        let mut annotations = sharing.to_annotations();
        let list = |name| annotations.get(name).map_or("", String::as_str);
        assert_eq!((list(SHARED_HOSTS_ANNOTATION), list(CATCH_ALL_ANNOTATION)), (hosts, catch_alls), "{text}");
        annotations.insert(OWNERS_ANNOTATION, "{}".to_owned());
        assert_eq!(granted(json!(annotations), text).len(), parse(text).len(), "{text}");
    }
}

#[test]
fn adoption_keeps_certificates_that_other_namespaces_may_use() {
    let ingress = |namespace: &str, secret: &str| {
        let host = format!("{namespace}.org");
        json!({"metadata": {"namespace": namespace},
            "spec": {"rules": [{"host": host}], "tls": [{"hosts": [host], "secretName": secret}]}})
    };
    for (secret, expected) in [("own", 0_usize), ("", 1)] {
        let ingresses: Vec<Arc<Ingress>> = from_value(json!([ingress("a", "s"), ingress("b", secret)])).expect("valid");
        let mut sharing = Sharing::default();
        sharing.adopt(&[], &ingresses, &[]);
        assert_eq!(sharing.certificate_namespaces.len(), expected);
    }
}

#[test]
fn adoption_keeps_certificate_of_gateway_without_hostname() {
    for (hostname, port, borrower, expected) in [
        (None, 443, "a", true),
        (None, 443, "infra", false),
        (None, 8443, "a", false),
        (Some("g.org"), 443, "a", false),
    ] {
        let listener = json!({"name": "https", "port": port, "protocol": "HTTPS", "hostname": hostname,
            "tls": {"mode": "Terminate", "certificateRefs": [{"name": "wildcard"}]}});
        let mut objects = Objects::new();
        for (plural, namespace, spec) in [
            ("gatewayclasses", "", json!({"controllerName": CONTROLLER})),
            ("gateways", "infra", json!({"gatewayClassName": "x", "listeners": [listener]})),
        ] {
            let object = json!({"metadata": {"namespace": namespace, "name": "x"}, "spec": spec});
            objects.insert(plural.to_owned(), [((namespace.to_owned(), "x".to_owned()), Arc::new(object))].into());
        }
        let ingress = json!({"metadata": {"namespace": borrower}, "spec": {"rules": [{"host": "a.org"}]}});
        let graph = GatewayGraph { objects: &objects, namespaces: &[] };
        let mut sharing = Sharing::default();
        sharing.adopt_gateway_certificates(graph, &[from_value(ingress).expect("an Ingress")], &[]);
        assert_eq!(sharing.lends_certificates("infra"), expected, "{hostname:?} {port} {borrower}");
    }
}

#[test]
fn one_namespace_cannot_fill_the_record() {
    let mut claims: Vec<Claim<'_>> =
        (0..1000).map(|index| Claim { namespace: "a", host: format!("{index:0>200}.com") }).collect();
    claims.extend(parse("b=x.org"));
    let record = HostOwners::recorded(&classes(json!({OWNERS_ANNOTATION: "{}"}))).updated(&claims).to_record();
    assert!(record.len() <= MAX_RECORD_BYTES + "{}".len());
    assert!(HostOwners::recorded(&classes(json!({OWNERS_ANNOTATION: record}))).owns("b", "x.org"));
}

#[test]
fn every_way_to_name_a_host_is_a_claim() {
    let nginx = |name: &str| format!("nginx.ingress.kubernetes.io/{name}");
    let ingresses = json!([
        {"metadata": {"namespace": "i",
                "annotations": {nginx("server-alias"): "Alias.org", nginx("from-to-www-redirect"): "true"}},
            "spec": {"defaultBackend": {}, "rules": [{"host": "rule.org"}], "tls": [{"hosts": ["TLS.org.", "*.org"]}]}},
        {"metadata": {"namespace": "i", "annotations": {nginx("canary"): "true"}}, "spec": {"rules": [{"host": "c"}]}},
        {"metadata": {"namespace": "i"}, "spec": {"ingressClassName": "other", "rules": [{"host": "other"}]}},
    ]);
    let ingresses: Vec<Arc<Ingress>> = from_value(ingresses).expect("Ingresses");
    let listeners = json!([
        {"name": "any", "port": 80, "protocol": "HTTP", "allowedRoutes": {"namespaces": {"from": "All"}}},
        {"name": "named", "port": 443, "protocol": "HTTPS", "hostname": "*.listener.org"},
        {"name": "elsewhere", "port": 8080, "protocol": "HTTP", "hostname": "elsewhere.org"},
    ]);
    let from_all = json!({"namespaces": {"from": "All"}});
    let of_set = json!({"port": 80, "protocol": "HTTP", "hostname": "set.org"});
    let mut objects = Objects::new();
    for (plural, namespace, spec) in [
        ("gatewayclasses", "", json!({"controllerName": CONTROLLER})),
        ("gateways", "g", json!({"gatewayClassName": "x", "listeners": listeners, "allowedListeners": from_all})),
        ("listenersets", "s", json!({"parentRef": {"namespace": "g", "name": "x"}, "listeners": [of_set]})),
        ("httproutes", "r", json!({"parentRefs": [{"namespace": "g", "name": "x"}], "hostnames": ["route.org"]})),
    ] {
        let object = json!({"metadata": {"namespace": namespace, "name": "x"}, "spec": spec});
        objects.insert(plural.to_owned(), [((namespace.to_owned(), "x".to_owned()), Arc::new(object))].into());
    }
    assert_eq!(
        claims(&ingresses, &[], GatewayGraph { objects: &objects, namespaces: &[] }),
        parse("g=**.listener.org g=route.org g=set.org i=_ i=alias.org i=rule.org i=tls.org i=www.rule.org")
    );
}

#[test]
fn gateway_passes_on_no_host_of_an_ingress() {
    let classes = classes(json!({OWNERS_ANNOTATION: "{}", SHARED_HOSTS_ANNOTATION: "shared.org"}));
    let rules = json!([{"host": "a.x.org"}, {"host": "*.y.org"}, {"host": "shared.org"}, {}]);
    let ingress = from_value(json!({"metadata": {"namespace": "g"}, "spec": {"rules": rules}})).expect("an Ingress");
    let owners = HostOwners::recorded(&classes).with_ingresses(&[ingress], &classes);
    for (namespace, host, is_withheld) in [
        ("s", "a.x.org", true),
        ("s", "**.x.org", true),
        ("s", "a.y.org", true),
        ("s", "**.y.org", true),
        ("s", "b.x.org", false),
        ("s", "shared.org", false),
        ("s", ANY_HOST, false),
        ("g", "a.x.org", false),
    ] {
        assert_eq!(owners.withholds("g", namespace, host), is_withheld, "{namespace} {host}");
    }
}
