//! Translates ingress-nginx annotations into Gateway API filters. Pure.

use http::uri::PathAndQuery;
use ingress_config::{Annotations, Redirect};
use serde_json::{Value, json};

use crate::routing::filters::Filters;

/// Returns the filters for a path. An empty path, as for the default backend, is not rewritten.
pub fn filters(annotations: &Annotations, path: &str) -> Filters {
    if annotations.is_refused() {
        return Filters::unsupported();
    }
    let host =
        annotations.upstream_vhost.as_ref().map(|host| json!({"type": "URLRewrite", "urlRewrite": {"hostname": host}}));
    let cors = annotations.cors.as_ref().map(|cors| {
        json!({"type": "CORS", "cors": {
            "allowOrigins": cors.origins, "allowMethods": cors.methods, "allowHeaders": cors.headers,
            "exposeHeaders": cors.exposed_headers, "allowCredentials": cors.allows_credentials, "maxAge": cors.max_age_seconds,
        }})
    });
    let specs: Vec<Value> = [annotations.redirect.as_ref().map(redirect), host, cors].into_iter().flatten().collect();
    let mut filters = Filters::parse(&specs, |_| None).with_forwarded_prefix(annotations.forwarded_prefix.clone());
    if annotations.redirect.as_ref().is_some_and(|redirect| !redirect.keeps_path) {
        filters = filters.without_redirect_query();
    }
    match &annotations.rewrite_target {
        Some(new) if !path.is_empty() && new != path => filters.with_rewrite(new),
        _ => filters,
    }
}

/// Returns the `app-root` redirect for `/`.
pub fn app_root(annotations: &Annotations) -> Option<Filters> {
    let to = annotations.app_root.as_ref().filter(|_| !annotations.is_refused())?.parse().ok()?;
    Some(Filters::parse(&[redirect(&Redirect { to, keeps_path: false, code: 302 })], |_| None))
}

/// Returns the redirect of `from-to-www-redirect`.
pub fn host_redirect(host: &str) -> Filters {
    let redirect = json!({"type": "RequestRedirect", "requestRedirect": {"hostname": host, "statusCode": 308}});
    Filters::parse(&[redirect], |_| None)
}

/// Builds the JSON of a `RequestRedirect` filter.
fn redirect(Redirect { to, keeps_path, code }: &Redirect) -> Value {
    let path = to.path_and_query().filter(|_| !keeps_path).map(PathAndQuery::as_str);
    let path = path.map(|path| json!({"type": "ReplaceFullPath", "replaceFullPath": path}));
    json!({"type": "RequestRedirect", "requestRedirect": {
        "scheme": to.scheme_str(), "hostname": to.host(), "port": to.port_u16(), "path": path, "statusCode": code,
    }})
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use http::{Request, header};
    use k8s_openapi::api::networking::v1::Ingress;
    use serde_json::from_value;

    use super::*;
    use crate::routing::{filters::RequestContext, table::Path};

    fn parse(name: &str, value: &str) -> Annotations {
        let annotations = json!({(format!("nginx.ingress.kubernetes.io/{name}")): value});
        Annotations::of(&from_value::<Ingress>(json!({"metadata": {"annotations": annotations}})).expect("an ingress"))
    }

    #[test]
    fn annotations_modify_requests_and_responses() {
        for (name, is_unsupported) in [("auth-url", true), ("auth-type", true), ("proxy-body-size", false)] {
            assert_eq!(filters(&parse(name, "x"), "/").is_unsupported, is_unsupported, "{name}");
        }
        let (mut parts, ()) = Request::new(()).into_parts();
        filters(&parse("upstream-vhost", "b.org"), "/").apply_to_request(&mut parts, &Path::Prefix("/".to_owned()));
        assert_eq!(parts.headers[header::HOST], "b.org");
        parts.uri = "/x?q=1".parse().expect("a path");
        filters(&parse("rewrite-target", "/i.php?p=1"), "/")
            .apply_to_request(&mut parts, &Path::Prefix("/".to_owned()));
        assert_eq!(parts.uri, "/i.php?p=1&q=1");
        let origin = "https://c.org".parse().expect("an origin");
        filters(&parse("enable-cors", "true"), "/").apply_to_response(Some(&origin), &mut parts.headers);
        let actual = ["origin", "credentials"].map(|name| parts.headers.get(format!("access-control-allow-{name}")));
        assert_eq!(actual, [Some(&origin), None]);
    }

    #[test]
    fn redirect_annotations_set_location() {
        let (parts, ()) = Request::get("/x?y").body(()).expect("a request").into_parts();
        let matched = Path::Prefix("/".to_owned());
        let context = RequestContext {
            parts: &parts,
            host: "a.org",
            port: 80,
            https_port: 443,
            is_secure: false,
            matched: &matched,
        };
        for (name, to, expected) in [
            ("permanent-redirect", "https://b.org/new", Some((301, "https://b.org/new"))),
            ("temporal-redirect", "https://b.org/login?for=shop", Some((302, "https://b.org/login?for=shop"))),
            ("temporal-redirect", "https://b.org?for=shop", Some((302, "https://b.org/?for=shop"))),
            ("temporal-redirect", "https://b.org:8443$request_uri", Some((302, "https://b.org:8443/x?y"))),
            ("app-root", "/app", Some((302, "http://a.org/app?y"))),
            ("rewrite-target", "/new", None),
        ] {
            let annotations = parse(name, to);
            let response =
                app_root(&annotations).unwrap_or_else(|| filters(&annotations, "/")).local_response(&context);
            let actual =
                response.as_ref().map(|response| (response.status().as_u16(), &response.headers()[header::LOCATION]));
            assert_eq!(actual.map(|(code, to)| (code, to.to_str().expect("a text"))), expected, "{name}");
        }
    }
}
