use axum::response::IntoResponse;

use super::*;

const MANIFEST_TYPE: (&str, &str) = ("content-type", MANIFEST_TYPES[0]);

async fn send(registry: &Registry, line: &str, headers: &[(&'static str, &str)], body: &str) -> Response {
    let (method, uri) = line.split_once(' ').expect("a method and a path");
    let request = Request::builder().method(method).uri(uri).header("host", "localhost:5001");
    let mut request = request.body(Body::from(body.to_owned())).expect("a request");
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().expect("a header value"));
    }
    registry.handle(request).await.into_response()
}

async fn text(response: Response) -> String {
    let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.expect("a body");
    String::from_utf8_lossy(&bytes).into_owned()
}

fn digest(content: &str) -> Digest {
    ring::digest::digest(&ring::digest::SHA256, content.as_bytes()).into()
}

fn manifest(layer: &str) -> String {
    json!({ "schemaVersion": 2, "layers": [{ "digest": digest(layer).to_string() }] }).to_string()
}

#[tokio::test]
async fn serves_a_chunked_push_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let registry = Registry::open(dir.path()).expect("a registry");
    let started = send(&registry, "POST /v2/team/app/blobs/uploads/", &[], "").await;
    let location = started.headers()["location"].to_str().expect("a location");
    let patch = format!("PATCH {location}");
    assert_eq!(send(&registry, &patch, &[("content-range", "0-2")], "lay").await.headers()["range"], "0-2");
    assert_eq!(send(&registry, &patch, &[("content-range", "0-2")], "lay").await.status(), 416);
    let put = format!("PUT {location}?digest=sha256%3A{}", digest("layer").hex());
    assert_eq!(send(&registry, &put, &[], "er").await.status(), 201);
    let manifest = manifest("layer");
    assert_eq!(send(&registry, "PUT /v2/team/app/manifests/v1", &[MANIFEST_TYPE], &manifest).await.status(), 201);

    let registry = Registry::open(dir.path()).expect("a registry");
    for (path, expected) in [
        ("team/app/manifests/v1".to_owned(), manifest.as_str()),
        (format!("team/app/manifests/{}", digest(&manifest)), &manifest),
        (format!("team/app/blobs/{}", digest("layer")), "layer"),
        ("team/app/tags/list".to_owned(), r#"{"name":"team/app","tags":["v1"]}"#),
        ("_catalog".to_owned(), r#"{"repositories":["team/app"]}"#),
    ] {
        assert_eq!(text(send(&registry, &format!("GET /v2/{path}"), &[], "").await).await, expected);
    }
}

#[tokio::test]
async fn rejects_invalid_requests_and_stores_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let registry = Registry::open(dir.path()).expect("a registry");
    let wrong_digest = format!("POST /v2/app/blobs/uploads/?digest={}", digest("other"));
    for (line, header, code) in [
        ("GET /v2/", ("host", "rebound.example:5001"), "DENIED"),
        ("POST /v2/app/blobs/uploads/", ("origin", "https://page.example"), "DENIED"),
        ("GET /v2/../tags/list", MANIFEST_TYPE, "NAME_INVALID"),
        ("PUT /v2/app/manifests/..", MANIFEST_TYPE, "NAME_INVALID"),
        ("GET /v2/app/blobs/sha256:..", MANIFEST_TYPE, "DIGEST_INVALID"),
        (&wrong_digest, MANIFEST_TYPE, "DIGEST_INVALID"),
        ("PUT /v2/app/manifests/v1", ("content-type", "text/html"), "MANIFEST_INVALID"),
        ("PUT /v2/app/manifests/v1", MANIFEST_TYPE, "MANIFEST_BLOB_UNKNOWN"),
        ("GET /v2/app/manifests/v1", MANIFEST_TYPE, "MANIFEST_UNKNOWN"),
        ("PATCH /v2/app/blobs/uploads/1", MANIFEST_TYPE, "BLOB_UPLOAD_UNKNOWN"),
    ] {
        let body = text(send(&registry, line, &[header], &manifest("layer")).await).await;
        assert!(body.contains(code), "{line}: {body}");
    }
    for name in ["blobs", "manifests", "tags", "uploads"] {
        assert_eq!(std::fs::read_dir(dir.path().join(name)).expect("a directory").count(), 0, "{name}");
    }
}

/// A registry with one image, as `app:a`, `app:b`, `app:c` and `other:a`.
async fn with_image(dir: &Path) -> Registry {
    let registry = Registry::open(dir).expect("a registry");
    send(&registry, &format!("POST /v2/app/blobs/uploads/?digest={}", digest("layer")), &[], "layer").await;
    for path in ["app/manifests/a", "app/manifests/b", "app/manifests/c", "other/manifests/a"] {
        send(&registry, &format!("PUT /v2/{path}"), &[MANIFEST_TYPE], &manifest("layer")).await;
    }
    registry
}

#[tokio::test]
async fn serves_byte_ranges() {
    let dir = tempfile::tempdir().expect("a directory");
    let registry = with_image(dir.path()).await;
    for (range, status, content_range, body) in [
        ("bytes=1-2", 206, Some("bytes 1-2/5"), "ay"),
        ("bytes=3-", 206, Some("bytes 3-4/5"), "er"),
        ("bytes=3-99", 206, Some("bytes 3-4/5"), "er"),
        ("bytes=-1", 206, Some("bytes 4-4/5"), "r"),
        ("bytes=5-", 416, Some("bytes */5"), ""),
        ("bytes=0-1,3-4", 200, None, "layer"),
    ] {
        let response =
            send(&registry, &format!("GET /v2/app/blobs/{}", digest("layer")), &[("range", range)], "").await;
        assert_eq!(response.status(), status, "{range}");
        assert_eq!(route::header_text(response.headers(), header::CONTENT_RANGE), content_range);
        assert_eq!(text(response).await, body);
    }
}

#[tokio::test]
async fn lists_tags_in_pages() {
    let dir = tempfile::tempdir().expect("a directory");
    let registry = with_image(dir.path()).await;
    for (query, link, expected) in [
        ("n=2", Some(r#"</v2/app/tags/list?n=2&last=b>; rel="next""#), r#"["a","b"]"#),
        ("n=2&last=b", None, r#"["c"]"#),
        ("n=0", None, "[]"),
        ("n=-1", None, "PAGINATION_NUMBER_INVALID"),
    ] {
        let response = send(&registry, &format!("GET /v2/app/tags/list?{query}"), &[], "").await;
        assert_eq!(route::header_text(response.headers(), header::LINK), link);
        assert!(text(response).await.contains(expected), "{query}");
    }
}

#[tokio::test]
async fn deletes_tags_and_manifests_from_one_repository() {
    let dir = tempfile::tempdir().expect("a directory");
    let registry = with_image(dir.path()).await;
    let manifest = manifest("layer");
    for (line, status) in [
        ("DELETE /v2/app/manifests/a", 202),
        ("DELETE /v2/app/manifests/a", 404),
        ("GET /v2/app/manifests/b", 200),
        ("DELETE /v2/app/manifests/DIGEST", 202),
        ("GET /v2/app/manifests/DIGEST", 404),
        ("GET /v2/other/manifests/a", 200),
        ("PUT /v2/app/manifests/a", 201),
        ("GET /v2/app/manifests/DIGEST", 200),
        ("GET /v2/app/manifests/b", 404),
    ] {
        let line = line.replace("DIGEST", &digest(&manifest).to_string());
        assert_eq!(send(&registry, &line, &[MANIFEST_TYPE], &manifest).await.status(), status, "{line}");
    }
}
