//! Whole pulls from mock registries.

mod isolation;

use parking_lot::Mutex;
use serde_json::json;

use super::*;
use crate::{
    Auth, GcScope, Registries,
    testing::{closed_port, fake_registry, is_rerun_under, response},
};

fn digest(text: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(text)))
}

/// A registry that serves one image under every name and path.
struct Mock {
    host: String,
    /// Each request's method and path, with its query.
    requests: Arc<Mutex<Vec<String>>>,
    /// Changing it changes the image.
    version: Arc<Mutex<u32>>,
}

impl Mock {
    /// `intercept` gets the head of each request, and may replace the response.
    async fn start(intercept: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Mock {
        let (requests, version) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(0)));
        let (log, current) = (Arc::clone(&requests), Arc::clone(&version));
        let (host, _) = fake_registry(move |head| {
            let request = head.split(" HTTP/").next().unwrap();
            log.lock().push(request.to_owned());
            (intercept(head).unwrap_or_else(|| serve(request, *current.lock())), 0)
        })
        .await;
        Mock { host, requests, version }
    }

    fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut *self.requests.lock())
    }
}

fn serve(request: &str, version: u32) -> String {
    let describe = |text: &str| json!({"digest": digest(text), "size": text.len()});
    // An empty tar archive.
    let layer = "\0".repeat(1024);
    let config = json!({"config": {"User": version.to_string()}, "rootfs": {"diff_ids": [digest(&layer)]}}).to_string();
    let manifest = json!({"config": describe(&config), "layers": [describe(&layer)]}).to_string();
    let index = json!({"manifests": [describe(&manifest)]}).to_string();
    let body = [&layer, &config, &manifest].into_iter().find(|text| request.contains(&digest(text))).unwrap_or(&index);
    let headers = format!("docker-content-digest: {}\r\n", digest(body));
    response(200, &headers, if request.starts_with("HEAD") { "" } else { body.as_str() })
}

fn open(registries: &str) -> (tempfile::TempDir, ImageStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path(), Registries::parse(registries).unwrap()).unwrap();
    (dir, store)
}

async fn pull_always(store: &ImageStore, name: &str) -> Result<Image, ImageError> {
    store.pull(name, None, PullPolicy::Always).await
}

#[tokio::test]
async fn present_image_costs_one_head_request() {
    let registry = Mock::start(|_| None).await;
    let (_dir, store) = open("");
    let name = format!("{}/a:latest", registry.host);
    let first = pull_always(&store, &name).await.unwrap();
    assert!(registry.take_requests().iter().all(|request| request.starts_with("GET")));
    store.gc(&Default::default(), GcScope::Unreferenced).unwrap();
    assert_eq!(pull_always(&store, &name).await.unwrap(), first);
    assert_eq!(registry.take_requests(), ["HEAD /v2/a/manifests/latest"]);

    let other_tag = format!("{}/a:v1", registry.host);
    assert_eq!(pull_always(&store, &other_tag).await.unwrap().id, first.id);
    assert_eq!(registry.take_requests(), ["HEAD /v2/a/manifests/v1"]);
    assert_eq!(store.get(&other_tag).unwrap().reference, other_tag);

    // Naming a digest must not be enough to get another repository's image.
    pull_always(&store, &format!("{}/b:latest", registry.host)).await.unwrap();
    assert_eq!(registry.take_requests()[0], "GET /v2/b/manifests/latest");

    *registry.version.lock() = 1;
    let moved = pull_always(&store, &name).await.unwrap();
    assert_eq!(moved.config.user, "1");
    std::fs::remove_dir(&store.layer_dirs(&moved)[0]).unwrap();
    assert!(store.is_complete(&pull_always(&store, &name).await.unwrap()));
}

#[tokio::test]
async fn falls_back_to_get_if_head_gives_no_digest() {
    for status in [200, 403, 404, 405] {
        let registry = Mock::start(move |head| head.starts_with("HEAD").then(|| response(status, "", ""))).await;
        let (_dir, store) = open("");
        let name = format!("{}/a", registry.host);
        pull_always(&store, &name).await.unwrap();
        *registry.version.lock() = 1;
        assert_eq!(pull_always(&store, &name).await.unwrap().config.user, "1", "{status}");
    }
}

#[tokio::test]
async fn present_image_still_needs_credentials() {
    let registry = Mock::start(|head| (!head.contains("Bearer good")).then(|| response(403, "", ""))).await;
    let (_dir, store) = open("");
    let name = format!("{}/a", registry.host);
    let secret =
        |uid: &str, token: &str| PullSecret { uid: Some(uid.to_owned()), auth: Auth::Bearer(token.to_owned()) };
    store.pull(&name, Some(secret("1", "good-1")), PullPolicy::Always).await.unwrap();
    let denied = store.pull(&name, Some(secret("2", "bad")), PullPolicy::Always).await;
    assert!(matches!(denied, Err(ImageError::Unauthorized { .. })), "{denied:?}");
    registry.take_requests();
    store.pull(&name, Some(secret("3", "good-3")), PullPolicy::Always).await.unwrap();
    assert_eq!(registry.take_requests(), ["HEAD /v2/a/manifests/latest"]);
    let access = store.get(&name).unwrap().access;
    assert_eq!(["1", "2", "3"].map(|uid| access.allows(&[secret(uid, "rotated")])), [true, false, true]);
}

#[tokio::test]
async fn mirror_gets_the_registry_name_under_either_path() {
    let (_socket, registry) = closed_port();
    for (path, served) in [("/api/hub/v2", "/api/hub/v2/a/"), ("/v2/hub", "/v2/hub/a/"), ("/hub", "/v2/hub/a/")] {
        let expected = format!("GET {served}");
        let mirror = Mock::start(move |head| (!head.starts_with(&expected)).then(|| response(404, "", ""))).await;
        let (_dir, store) = open(&format!("mirrors: {{'*': {{endpoint: ['{}{path}']}}}}", mirror.host));
        pull_always(&store, &format!("{registry}/a")).await.expect(path);
        let (requests, query) = (mirror.take_requests(), format!("?ns={}", registry.replace(':', "%3A")));
        assert!(requests.iter().all(|request| request.ends_with(&query)), "{requests:?}");
    }
}

#[tokio::test]
async fn denial_is_not_hidden_by_failing_mirrors() {
    let registry = Mock::start(|_| Some(response(401, "", ""))).await;
    let corrupt = Mock::start(|head| head.contains("/blobs/").then(|| response(200, "", "{}"))).await;
    let (_socket, down) = closed_port();
    let (_dir, store) = open(&format!(
        "mirrors: {{'*': {{endpoint: ['https://{down}', 'http://{}']}}}}\n\
         configs: {{'{down}': {{tls: {{ca_file: /nonexistent/ca.crt}}}}}}",
        corrupt.host
    ));
    let error = pull_always(&store, &format!("{}/a", registry.host)).await.unwrap_err();
    let ImageError::Unauthorized { message, .. } = error else { panic!("{error:?}") };
    assert!(message.starts_with(&format!("{}: pull access denied", registry.host)), "{message}");
    assert!(message.contains("is corrupt") && message.contains("cannot read ca_file /nonexistent/ca.crt"), "{message}");
}

#[tokio::test]
async fn rereads_registries_file_and_keeps_the_last_valid_one() {
    let (first, second) = (Mock::start(|_| None).await, Mock::start(|_| None).await);
    let (_socket, registry) = closed_port();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("registries.yaml");
    let mirror = |mock: &Mock| format!("mirrors: {{'*': {{endpoint: ['http://{}']}}}}", mock.host);
    std::fs::write(&file, mirror(&first)).unwrap();
    let store = ImageStore::open(dir.path(), Registries::load(&file).unwrap()).unwrap();
    for (text, expected) in [
        (Some(mirror(&first)), [true, false]),
        (Some(mirror(&second)), [false, true]),
        (Some("mirrors: 7".to_owned()), [false, true]),
        (None, [false, true]),
        (Some(mirror(&first)), [true, false]),
    ] {
        match &text {
            Some(text) => std::fs::write(&file, text).unwrap(),
            None => std::fs::remove_file(&file).unwrap(),
        }
        pull_always(&store, &format!("{registry}/a")).await.unwrap();
        assert_eq!([&first, &second].map(|mock| !mock.take_requests().is_empty()), expected, "{text:?}");
    }
}

#[tokio::test]
async fn plain_http_needs_no_ca_certificates() {
    if !is_rerun_under(&["env", "-u", "SSL_CERT_DIR", "SSL_CERT_FILE=/dev/null"]) {
        return;
    }
    assert!(tls_verify::CaBundle::system().is_empty());
    let registry = Mock::start(|_| None).await;
    let (_dir, store) = open("");
    pull_always(&store, &format!("{}/a", registry.host)).await.unwrap();
}

/// A registry with an artifact of one layer, for which it serves `blob`.
async fn artifact_registry(layer: serde_json::Value, blob: String) -> Mock {
    let config = json!({"mediaType": "application/vnd.oci.empty.v1+json", "digest": digest("{}"), "size": 2});
    let manifest = json!({"config": config, "layers": [layer]}).to_string();
    Mock::start(move |head| Some(response(200, "", if head.contains("/blobs/") { &blob } else { &manifest }))).await
}

#[tokio::test]
async fn another_manifest_cannot_name_a_private_layer() {
    let (_dir, store) = open("");
    let file = json!({"digest": digest("secret"), "size": 6, "annotations": {"org.opencontainers.image.title": "f"}});
    let private = artifact_registry(file, "secret".to_owned()).await;
    let secret = PullSecret { uid: Some("1".to_owned()), auth: Auth::Bearer("token".to_owned()) };
    let image = store.pull(&format!("{}/a", private.host), Some(secret), PullPolicy::Always).await.unwrap();

    let text = format!("{} called f", digest("secret"));
    assert_eq!(image.layers, [digest(&text)]);
    for named in [digest(&text), format!("sha256:{:0<64}", short_digest(&digest(&text)))] {
        let layer = json!({"mediaType": "application/tar", "digest": named, "size": text.len()});
        let other = artifact_registry(layer, text.clone()).await;
        let result = pull_always(&store, &format!("{}/b", other.host)).await;
        assert!(matches!(result, Err(ImageError::Unpack { .. } | ImageError::Corrupt { .. })), "{named}: {result:?}");
    }
}
