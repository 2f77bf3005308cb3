//! Tests snippets, Middlewares and the defaults of a class through the proxy.

use api::net::middleware;
use memchr::memmem;
use serde_json::{Value, json};

use super::{
    annotation_tests::{check, ingress, start, start_with},
    *,
};

fn with_snippet(url: &str, name: &str, text: &str) -> Value {
    let mut ingress = ingress(url, "");
    ingress["metadata"]["annotations"] = json!({format!("nginx.ingress.kubernetes.io/{name}-snippet"): text});
    ingress
}

async fn check_all(address: std::net::SocketAddr, cases: &[(&str, &str, &str)]) {
    for (url, header, expected) in cases {
        check(TcpStream::connect(address).await.expect("a connection"), url, header, expected).await;
    }
}

async fn exchange(address: std::net::SocketAddr, request: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    tokio::io::AsyncWriteExt::write_all(&mut stream, request).await.expect("a write");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.expect("a response");
    response
}

#[tokio::test]
async fn snippets_change_headers() {
    let text = r#"more_set_headers "X-Frame-Options: DENY"; add_header X-Cache hit; proxy_set_header Accept-Encoding "";
        proxy_set_header X-Where $scheme://$host$request_uri; proxy_set_header X-Copy $http_x_from;
        location /closed { deny all; }"#;
    let (http, _) = start(&[with_snippet("a.test/", "configuration", text)], Value::Null).await;
    let sent = "accept-encoding: gzip\r\nx_where: forged\r\nx-from: 1";
    let cases = [
        ("a.test/b?c", sent, "x-frame-options: DENY|x-cache: hit|x-where: http://a.test/b?c|x-copy: 1|!gzip|!forged"),
        ("a.test/closed", "", " 403 |x-frame-options: DENY|!x-cache"),
    ];
    check_all(http, &cases).await;
    let response = exchange(http, b"GET / HTTP/1.0\r\nhost: a.test\r\nx-from: caf\xe9\r\n\r\n").await;
    assert!(memmem::find(&response, b"X-Copy: caf\xe9\r").is_some(), "{}", response.escape_ascii());
}

#[tokio::test]
async fn snippet_patterns_match_decoded_bytes() {
    let text = r#"location ~ "^/users/[^/]{1,8}/export$" { deny all; } location ~ ^/a[\s<%] { deny all; }
        location "/café 1" { deny all; } location ~ ^/bytes/..$ { deny all; } rewrite ^/old/(.*) /new/$1 break;"#;
    let (http, _) = start(&[with_snippet("a.test/", "configuration", text)], Value::Null).await;
    let cases = [
        ("a.test/users/a%20b%20c%20d/export", "", " 403 "),
        ("a.test/users/a/export%0A", "", " 403 "),
        ("a.test/users/a%2Fb/export", "", " 400 "),
        ("a.test/a%20", "", " 403 "),
        ("a.test/a%3c", "", " 403 "),
        ("a.test/a%25", "", " 403 "),
        ("a.test/a%21", "", "from web"),
        ("a.test/caf%C3%A9%201", "", " 403 "),
        ("a.test/bytes/%C3%A9", "", " 403 "),
        ("a.test/old/%7C%7B%5C%5E%ff%20%25%3F", "", "GET /new/%7C%7B%5C%5E%FF%20%25%3F "),
    ];
    check_all(http, &cases).await;
}

#[tokio::test]
async fn rewrite_stays_below_its_target() {
    let (http, _) = start(&[ingress("a.test/files(.*)", "rewrite-target=/bucket/public/$1")], Value::Null).await;
    let cases = [
        ("a.test/files/../private", "", " 404 "),
        ("a.test/files../private", "", " 400 "),
        ("a.test/files%2e%2e;/private", "", " 400 "),
        ("a.test/x/../filesa%2Fb", "", "GET /bucket/public/a%2Fb "),
    ];
    check_all(http, &cases).await;
}

#[tokio::test]
async fn rewrite_target_applies_to_the_default_backend() {
    let mut rewritten = ingress("a.test/files/(.*)", "rewrite-target=/bucket/public/$1");
    rewritten["spec"]["defaultBackend"] = rewritten["spec"]["rules"][0]["http"]["paths"][0]["backend"].clone();
    let (http, _) = start(&[rewritten], Value::Null).await;
    check_all(http, &[("a.test/bucket/private", "", "GET /bucket/public/ ")]).await;
}

#[tokio::test]
async fn app_root_of_a_refused_ingress_keeps_the_root_from_other_routes() {
    let ingresses = [ingress("a.test/", ""), ingress("a.test/app", "app-root=/app auth-type=unknown")];
    let (http, _) = start(&ingresses, Value::Null).await;
    check_all(http, &[("a.test/", "", " 500 "), ("a.test/other", "", "from web")]).await;
}

#[tokio::test]
async fn server_snippet_guards_every_ingress_of_its_host() {
    let text = "location ~* ^/api/metrics { allow 10.0.0.0/8; deny all; }
        location = /.well-known/caldav { return 301 /dav; }
        location /own { allow 127.0.0.1; deny all; return 200 'for $remote_addr'; }";
    let ingresses = [with_snippet("a.test/", "server", text), ingress("a.test/api", ""), ingress("b.test/", "")];
    let (http, _) = start(&ingresses, Value::Null).await;
    let cases = [
        ("a.test/api/metrics", "", " 403 "),
        ("a.test/api//%4detrics", "", " 403 "),
        ("a.test/api/x/../metrics", "", " 403 "),
        ("a.test/api/;x/metrics", "", " 400 "),
        ("a.test/api/other", "", "from web"),
        ("b.test/api/metrics", "", "from web"),
        ("a.test:8080/.well-known/caldav", "", " 301 |location: http://a.test:8080/dav"),
        ("a.test/own", "", " 200 |text/plain|for 127.0.0.1"),
    ];
    check_all(http, &cases).await;
}

#[tokio::test]
async fn rewritten_path_meets_the_guards_of_its_route() {
    let text = "rewrite ^/go/(.*) /$1 last; rewrite ^/find/(.*) /search?q=$1 break; rewrite ^/old(.*) /$1? redirect;
        location /find/secret { deny all; }";
    let ingresses =
        [with_snippet("a.test/", "configuration", text), ingress("a.test/admin", "allowlist-source-range=10.0.0.0/8")];
    let (http, _) = start(&ingresses, Value::Null).await;
    let cases = [
        ("a.test/go/open?a", "", "GET /open?a "),
        ("a.test/go/admin", "", " 403 "),
        ("a.test/go/old", "", " 302 "),
        ("a.test/find/secret", "", " 403 "),
        ("a.test/find/a&b=%0d%20?c", "", "GET /search?q=a%26b=%0D%20&c "),
        ("a.test/old/b.test?a", "", " 302 |location: http://a.test//b.test\r"),
    ];
    check_all(http, &cases).await;
}

#[tokio::test]
async fn input_headers_outlast_a_rewrite_to_another_route() {
    let text = r#"more_set_input_headers "X-User: guest"; proxy_set_header X-Key secret; rewrite ^/go/(.*) /$1 last;"#;
    let ingresses = [with_snippet("a.test/go", "configuration", text), ingress("a.test/app", "")];
    let (http, _) = start(&ingresses, Value::Null).await;
    check_all(http, &[("a.test/go/app", "x-user: admin", "GET /app |guest|!admin|!secret")]).await;
}

#[tokio::test]
async fn middlewares_apply_in_order() {
    let middlewares = json!({
        "https": {"redirectScheme": {"scheme": "https", "permanent": true}},
        "move": {"redirectRegex": {"regex": "^http://move.test/(.*)", "replacement": "http://new.test/${1}"}},
        "block": {"redirectRegex": {"regex": "^http://[^/]+/docs/", "replacement": "http://new.test/"}},
        "segment": {"stripPrefixRegex": {"regex": ["/v1/[^/]+"]}},
        "strip": {"stripPrefix": {"prefixes": ["/api"]}},
        "force": {"stripPrefix": {"prefixes": ["/api"], "forceSlash": true}},
        "cafe": {"stripPrefix": {"prefixes": ["/caf\u{e9} 1"]}},
        "zip": {"compress": {"minResponseBodyBytes": 10}},
        "tls": {"headers": {"customRequestHeaders": {"X-Forwarded-Proto": "https"}, "stsSeconds": 1,
            "sslProxyHeaders": {"X-Forwarded-Proto": "https"}}},
        "add": {"addPrefix": {"prefix": "/v1"}},
        "outer": {"headers": {"customResponseHeaders": {"x-from": "outer"}, "customRequestHeaders": {"x-to": "outer"}}},
        "inner": {"headers": {"customResponseHeaders": {"x-from": "inner"}, "customRequestHeaders": {"x-to": "inner"},
            "frameDeny": true, "stsSeconds": 1}},
        "both": {"chain": {"middlewares": [{"name": "outer"}, {"name": "inner"}]}},
        "lan": {"ipAllowList": {"sourceRange": ["10.0.0.0/8"]}},
        "local": {"ipWhiteList": {"sourceRange": ["127.0.0.1"]}},
        "login": {"basicAuth": {"secret": "users", "headerField": "X-User"}},
        "slow": {"rateLimit": {"average": 1, "period": "1h"}},
        "sso": {"forwardAuth": {"address": "http://web.n:8080/check", "authResponseHeaders": ["x-user"]}},
        "nosso": {"forwardAuth": {"address": "http://web.n:8080/deny"}},
    });
    let with = |names: &str| {
        let mut ingress = ingress(&format!("{}.test/", names.replace(',', "-")), "");
        let names: Vec<String> = names.split(',').map(|name| format!("n-{name}@kubernetescrd")).collect();
        ingress["metadata"]["annotations"] = json!({middleware::ANNOTATION: names.join(",")});
        ingress
    };
    let names = [
        "https",
        "move",
        "block",
        "add,segment",
        "strip",
        "strip,add",
        "force,add",
        "strip,cafe",
        "zip",
        "tls,https",
        "https,tls",
        "both",
        "local",
        "local,lan",
        "login",
        "slow",
        "sso",
        "nosso",
        "missing",
    ];
    let (http, _) = start_with(&names.map(with), json!({"users": {"users": "ann:{PLAIN}a"}}), &middlewares).await;
    let cases = [
        ("https.test/a?b", "", " 301 |location: https://https.test/a?b"),
        ("tls-https.test/", "", "from web|strict-transport-security: max-age=1"),
        ("https-tls.test/", "", " 301 "),
        ("move.test/a?b", "", " 302 |location: http://new.test/a?b"),
        ("move.test/a%2Fb", "", " 302 |location: http://new.test/a%2Fb"),
        ("block.test/%2fdocs%2fa", "", " 302 |location: http://new.test/a"),
        ("add-segment.test/%2f", "", "GET /v1/%2F "),
        (
            "strip-add.test/api/a%2Fb?c",
            "x-forwarded-prefix: forged",
            "GET /v1/a%2Fb?c |x-forwarded-prefix: /api|!forged",
        ),
        ("strip.test/api", "", "GET / "),
        ("strip-add.test/api", "", "GET /v1 "),
        ("force-add.test/api", "", "GET /v1/ "),
        ("strip-add.test/api/", "", "GET /v1/ "),
        ("strip-add.test//%61pi/x/../a", "", "GET /v1/a "),
        ("strip-add.test/api../secret", "", " 400 "),
        ("strip-cafe.test/api/caf%C3%A9%201/a%20b", "", "GET /a%20b |prefix: /api\r|prefix: /caf\u{e9} 1\r"),
        ("strip.test/api../secret", "", " 400 "),
        ("strip.test/%2Fapi/a", "", " 400 "),
        ("strip.test/api%2fa", "", " 400 "),
        ("strip.test/api/%2Fa", "", "GET /%2Fa "),
        ("both.test/", "", "x-from: outer|x-to: inner|x-frame-options: DENY|!strict-transport"),
        ("local.test/", "", "from web"),
        ("local-lan.test/", "", " 403 "),
        ("login.test/", "", " 401 |realm=\"traefik\""),
        ("login.test/", "authorization: Basic YW5uOmE=\r\nx_user: root", "x-user: ann|authorization: Basic|!root"),
        ("slow.test/", "", " 200 "),
        ("slow.test/", "", " 429 "),
        ("sso.test/a", "x-user: root", "GET /a |!root"),
        ("nosso.test/a", "", " 418 |GET /deny |x-forwarded-uri: /a"),
        ("nosso.test//./%61?b", "", "x-forwarded-uri: /a?b|x-original-url: http://nosso.test/a?b"),
        ("zip.test/", "accept-encoding: br", "from web|vary: accept-encoding|!content-encoding"),
        ("missing.test/", "", " 500 "),
    ];
    check_all(http, &cases).await;

    let response = exchange(http, b"GET / HTTP/1.0\r\nhost: zip.test\r\naccept-encoding: zstd\r\n\r\n").await;
    let (head, body) = response.split_at(memmem::find(&response, b"\r\n\r\n").expect("a head") + 4);
    assert!(memmem::find(head, b"Content-Encoding: zstd").is_some());
    assert!(zstd::decode_all(body).expect("zstd").starts_with(b"from web: GET / "));
}

#[tokio::test]
async fn nginx_class_redirects_hosts_with_tls() {
    let of_class = |class: &str, url: &str, annotations: &str, has_tls: bool| {
        let mut ingress = ingress(url, annotations);
        ingress["spec"]["ingressClassName"] = class.into();
        if has_tls {
            ingress["spec"]["tls"] = json!([{"hosts": [url.split('/').next()]}]);
        }
        ingress
    };
    let ingresses = [
        of_class("nginx", "a.test/", "", true),
        of_class("nginx", "a.test/other", "", false),
        of_class("nginx", "off.test/", "ssl-redirect=false", true),
        of_class("nginx", "plain.test/", "", false),
        of_class("minik8s", "own.test/", "", true),
    ];
    let (http, _) = start(&ingresses, Value::Null).await;
    let cases = [
        ("a.test/", "", " 308 |location: https://a.test/|!strict-transport"),
        ("a.test/other", "", " 308 "),
        ("off.test/", "", "from web|!strict-transport"),
        ("plain.test/", "", "from web"),
        ("own.test/", "", "from web"),
    ];
    check_all(http, &cases).await;
}

#[tokio::test]
async fn backend_gets_names_as_written_and_a_loop_ends() {
    let (http, _) = start(&[ingress("a.test/", "")], Value::Null).await;
    let response = exchange(http, b"GET / HTTP/1.0\r\nHost: a.test\r\nSOAPAction: a\r\n\r\n").await;
    let response = String::from_utf8_lossy(&response);
    assert!(response.contains("SOAPAction: a") && response.contains("X-Forwarded-For: "), "{response}");

    let hops = |count: usize| format!("cdn-loop: other{}", ", minik8s".repeat(count));
    let cases = [
        ("a.test/", &*hops(7), "from web|cdn-loop: minik8s\r"),
        ("a.test/", &*hops(8), " 508 "),
        ("a.test/", "host: b.test", " 400 "),
    ];
    check_all(http, &cases).await;
}
