//! Fuzzes request lines. What is authorized must be what the method and the path say.

use ::fuzz::Target;
use http::Uri;

use super::{tests::CATALOG, *};
use crate::request::query::encode;

#[test]
fn fuzzed_paths_are_authorized_as_they_are_served() {
    ::fuzz::run(&[Target { name: "request paths", corpus, read }]);
}

fn corpus() -> Vec<Vec<u8>> {
    let paths = [
        "/api/v1/namespaces/a/pods/b/exec?command=sh",
        "/api/v1/namespaces/a/services/https:b:443/proxy/c/d",
        "/api/v1/namespaces/a/finalize",
        "/api/v1/watch/namespaces/a/pods/b",
        "/api/v1/nodes?watch=1&fieldSelector=metadata.name%3Da",
        "/apis/apps/v1/namespaces/a/deployments/x%3Ay/scale",
        "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
        "/apis/remote.test/v1/namespaces/a/things/b%2Fc",
        "/minik8s/v1/servers/https%3A%2F%2F[::1]:6443",
        "/readyz/cache/pods",
    ];
    paths.map(Vec::from).into()
}

fn read(input: &[u8]) {
    let Ok(uri) = Uri::try_from(input) else { return };
    let query = Query::parse(uri.query());
    for path in [uri.path(), &uri.path().replacen("/v1/", "/v1/watch/", 1)] {
        for method in [Method::GET, Method::OPTIONS, Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
            match parse(&CATALOG, &method, path, &query) {
                Ok(Route::Resource(info) | Route::Review(info)) => check_resource(&method, &info),
                Ok(Route::Remote(info)) => {
                    assert_eq!(info.verb.is_read(), method.is_safe(), "{method}: {info:?}");
                    let fields = [&info.namespace, &info.resource, &info.name, &info.subresource];
                    assert!(fields.iter().all(|field| !field.contains('/')), "the server splits {info:?} further");
                }
                Ok(_) => {}
                Err(status) => assert!([404, 405].contains(&status.code), "{method} {path}: {status:?}"),
            }
        }
    }
}

/// Checks that the request has a canonical path that means the same.
fn check_resource(method: &Method, info: &RequestInfo) {
    assert_eq!(info.verb.is_read(), method.is_safe(), "{method}: {info:?}");
    assert!(info.kind.namespaced() || info.namespace.is_empty(), "{info:?}");
    let api_version = info.kind.api_version();
    let root = if api_version.contains('/') { "apis" } else { "api" };
    let scope =
        if info.namespace.is_empty() { String::new() } else { format!("/namespaces/{}", encode(&info.namespace)) };
    let path =
        format!("/{root}/{api_version}{scope}/{}/{}/{}", info.kind.plural, encode(&info.name), info.subresource());
    let query = Query::parse((info.verb == Verb::Watch).then_some("watch"));
    match parse(&CATALOG, method, &path, &query) {
        Ok(Route::Resource(canonical) | Route::Review(canonical)) => assert_eq!(canonical, *info),
        other => panic!("{info:?} is {other:?} at {path}"),
    }
}
