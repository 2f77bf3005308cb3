use serde_json::{Value, from_value, json};

use super::*;

/// Builds an Ingress from `HOST/PATH`, in which `=` marks an `Exact` path, and space-separated annotations.
fn ingress(url: &str, annotations: &str) -> Ingress {
    let (host, path) = url.split_at(url.find('/').expect("a path"));
    let path_type = if host.ends_with('=') { "Exact" } else { "Prefix" };
    let annotation = |(name, value): (&str, &str)| {
        let prefix = if name.starts_with("router.") { "traefik.ingress.kubernetes.io/" } else { NGINX_PREFIX };
        (format!("{prefix}{name}"), value.to_owned())
    };
    let annotations: Value = annotations.split(' ').filter_map(|pair| pair.split_once('=')).map(annotation).collect();
    let paths = json!([{"path": path, "pathType": path_type, "backend": {}}]);
    let rules = json!([{"host": host.trim_end_matches('='), "http": {"paths": paths}}]);
    from_value(json!({"metadata": {"annotations": annotations}, "spec": {"rules": rules}})).expect("an Ingress")
}

/// Returns the pattern of the first Ingress's path, and whether the other outranks it.
fn judge(both: [(&str, &str); 2]) -> (Option<String>, bool) {
    let ingresses = both.map(|(url, annotations)| ingress(url, annotations));
    let settings = ingresses.each_ref().map(Annotations::of);
    let rules = Vec::from_iter(ingresses.iter().zip(&settings).flat_map(|(it, settings)| HostRule::all(it, settings)));
    let (paths, first) = (HostPaths::new(&rules), &rules[0]);
    (paths.pattern(first, &first.paths[0]), paths.outranked_by(first, &first.paths[0]).is_some())
}

#[test]
fn one_ingress_makes_patterns_of_all_paths_of_its_host() {
    for (own, other, expected) in [
        (("a/v[0-9]", ""), ("a/", "use-regex=true"), Some("/v[0-9]")),
        (("a/admin", ""), ("a/x", "rewrite-target=/"), Some("/admin")),
        (("a/admin/", ""), ("a/x", "use-regex=true"), Some("/admin(?:/|$)")),
        (("a/admin", ""), ("a=/admin", "use-regex=true"), Some("/admin/")),
        (("a=/admin", "use-regex=true"), ("a/", ""), Some("/admin")),
        (("a/admin", ""), ("a/", "rewrite-target=/"), None),
        (("a/admin", ""), ("a/x", "rewrite-target=/x"), Some("/admin")),
        (("a/admin", ""), ("a/x/", "rewrite-target=/x/"), None),
        (("a/x/", "rewrite-target=/x/"), ("a/admin", ""), Some("/x/")),
        (("a/admin", ""), ("b/", "use-regex=true"), None),
        (("a/admin", ""), ("a/", "use-regex=true canary=true"), None),
        (("a/admin", "router.middlewares=a@file"), ("a/", "use-regex=true"), None),
    ] {
        assert_eq!(judge([own, other]).0, expected.map(|text| format!("(?i)^(?:{text})")), "{own:?} {other:?}");
    }
}

#[test]
fn priority_matters_only_where_it_changes_the_order() {
    for (own, other, is_outranked) in [
        (("a/oauth2", "router.priority=100"), ("a/", "router.priority=10"), false),
        (("a/", "router.priority=10"), ("a/oauth2", "router.priority=100"), false),
        (("a/admin", "router.priority=10"), ("a/", "router.priority=100"), true),
        (("a/admin", ""), ("a/", "router.priority=100"), true),
        (("a/admin", "router.priority=1"), ("a/", ""), true),
        (("a/", ""), ("a/", "router.priority=100"), true),
        (("a=/x", ""), ("a/", ""), false),
        (("a/x", ""), ("a=/x", "router.priority=100"), false),
        (("a/x", "router.entrypoints=web"), ("a/", "router.priority=100 router.entrypoints=websecure"), false),
        (("a.b/", ""), ("*.b/", "router.priority=100"), true),
        (("a.b/", "router.priority=10"), ("*.b/docs", "router.middlewares=a@file"), true),
        (("a.b/", ""), ("*.b/docs", "router.middlewares=a@file"), false),
        (("a.b/", ""), ("*.c/", "router.priority=100"), false),
        (("a.b/", ""), ("/", "router.priority=1"), false),
        (("a.b/", ""), ("/admin", "router.priority=100"), true),
        (("a.b/shop", ""), ("/admin", "router.priority=100"), false),
    ] {
        assert_eq!(judge([own, other]).1, is_outranked, "{own:?} {other:?}");
    }
}
