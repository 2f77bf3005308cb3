//! Tests with shell scripts as plugins.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

const API_VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";
/// Records the request, and prints the response.
const SCRIPT: &str = r#"cat >>"$DIR/requests"; printf %s "$RESPONSE""#;

/// Returns a directory in which the plugins `sh` and `sh2` are the shell.
fn bin_dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for name in ["sh", "sh2"] {
        std::os::unix::fs::symlink("/bin/sh", dir.path().join(name)).unwrap();
    }
    dir
}

/// Returns `object` with the field `key` set to `value`.
fn with(mut object: Value, key: &str, value: Value) -> Value {
    object[key] = value;
    object
}

fn response() -> Value {
    json!({"apiVersion": API_VERSION, "kind": "CredentialProviderResponse", "cacheKeyType": "Registry", "auth": {
        "*.example.com": {"username": "all", "password": "hunter2"},
        "a.example.com/team": {"username": "team", "password": "hunter2"},
        "other.org": {"username": "other", "password": "hunter2"},
    }})
}

fn provider(dir: &TempDir, script: &str, response: &Value) -> Value {
    json!({"name": "sh", "apiVersion": API_VERSION, "matchImages": ["*.example.com"], "defaultCacheDuration": "12h",
        "args": ["-c", script],
        "env": [{"name": "DIR", "value": dir.path()}, {"name": "RESPONSE", "value": response.to_string()}]})
}

fn config(providers: &[Value]) -> Value {
    json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": providers})
}

fn load(dir: &TempDir, config: &Value) -> Result<CredentialProviders, String> {
    let file = dir.path().join("config.json");
    fs::write(&file, config.to_string()).unwrap();
    CredentialProviders::load(&file, dir.path())
}

fn requests(dir: &TempDir) -> Vec<Value> {
    let text = fs::read_to_string(dir.path().join("requests")).unwrap_or_default();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the user names of an image's credentials, and the failures.
async fn lookup(providers: &CredentialProviders, image: &str) -> (Vec<String>, Vec<String>) {
    let (secrets, failures) = providers.credentials(&Reference::parse(image).unwrap()).await;
    let username = |secret: PullSecret| match secret {
        PullSecret { uid: None, auth: Auth::Basic { username, .. } } => username,
        other => panic!("{other:?}"),
    };
    (secrets.into_iter().map(username).collect(), failures)
}

#[tokio::test]
async fn runs_plugin_once_for_matching_images() {
    let dir = bin_dir();
    let providers = load(&dir, &config(&[provider(&dir, SCRIPT, &response())])).unwrap();
    assert_eq!(lookup(&providers, "other.org/x").await, (vec![], vec![]));
    let image = "a.example.com/team/web:1";
    let (first, second) = tokio::join!(lookup(&providers, image), lookup(&providers, image));
    assert_eq!(first, (vec!["team".to_owned(), "all".to_owned()], vec![]));
    assert_eq!(first, second);
    assert_eq!(lookup(&providers, "a.example.com/x").await.0, ["all"]);
    let request =
        json!({"apiVersion": API_VERSION, "kind": "CredentialProviderRequest", "image": "a.example.com/team/web"});
    assert_eq!(requests(&dir), [request]);
}

#[tokio::test]
async fn cache_duration_of_response_overrides_the_default() {
    for (default, returned, runs) in
        [("0s", Value::Null, 2), ("0s", json!("6h0m0s"), 1), ("12h", json!("0s"), 2), ("12h", json!("-1m"), 2)]
    {
        let dir = bin_dir();
        let provider = provider(&dir, SCRIPT, &with(response(), "cacheDuration", returned.clone()));
        let providers = load(&dir, &config(&[with(provider, "defaultCacheDuration", json!(default))])).unwrap();
        for _ in 0..2 {
            assert_eq!(lookup(&providers, "a.example.com/x").await.0, ["all"]);
        }
        assert_eq!(requests(&dir).len(), runs, "{default} {returned}");
    }
}

#[tokio::test]
async fn failed_plugin_is_reported_without_its_output_and_others_still_run() {
    for (script, returned, expected) in [
        ("echo hunter2 >&2; exit 3", response(), "failed with exit status: 3"),
        ("echo hunter2", response(), "not a CredentialProviderResponse in JSON"),
        ("head -c 2000000 /dev/zero", response(), "not a CredentialProviderResponse in JSON"),
        (SCRIPT, with(response(), "kind", json!("hunter2")), "kind must be"),
        (SCRIPT, with(response(), "apiVersion", json!("v1")), "apiVersion must be"),
        (SCRIPT, with(response(), "cacheKeyType", json!("")), "cacheKeyType must be"),
        (SCRIPT, with(response(), "cacheDuration", json!("long")), "cacheDuration must be"),
    ] {
        let dir = bin_dir();
        let working = with(provider(&dir, SCRIPT, &response()), "name", json!("sh2"));
        let providers = load(&dir, &config(&[provider(&dir, script, &returned), working])).unwrap();
        let (users, failures) = lookup(&providers, "a.example.com/x").await;
        assert_eq!((users.len(), failures.len()), (1, 1), "{failures:?}");
        let failure = &failures[0];
        assert!(failure.starts_with("credential provider sh ") && failure.contains(expected), "{failure}");
        assert!(!failure.contains("hunter2"), "{failure}");
    }
}

#[tokio::test]
async fn hanging_plugin_times_out() {
    let dir = bin_dir();
    let mut providers = load(&dir, &config(&[provider(&dir, "exec sleep 600", &response())])).unwrap();
    providers.0[0].timeout = Duration::from_millis(50);
    assert_eq!(lookup(&providers, "a.example.com/x").await.1, ["credential provider sh did not finish within 50ms"]);
}

#[test]
fn invalid_configuration_names_the_field() {
    let dir = bin_dir();
    let valid = provider(&dir, SCRIPT, &response());
    let changed = |key: &str, value: Value| config(&[with(valid.clone(), key, value)]);
    for (file, expected) in [
        (with(config(&[]), "kind", json!("KubeletConfiguration")), "kind: "),
        (with(config(&[]), "apiVersion", json!("v1")), "apiVersion: must be kubelet.config.k8s.io/v1"),
        (config(&[]), "providers: at least one"),
        (config(&[valid.clone(), valid.clone()]), "providers[1].name: "),
        (changed("name", json!("../sh")), "providers[0].name: "),
        (changed("name", json!("absent")), "has no executable absent"),
        (changed("name", json!("config.json")), "has no executable config.json"),
        (changed("apiVersion", json!("v1")), "providers[0].apiVersion: "),
        (changed("matchImages", json!([])), "providers[0].matchImages: "),
        (changed("matchImages", json!(["a.io", "a.io:*"])), "providers[0].matchImages[1]: "),
        (changed("defaultCacheDuration", Value::Null), "providers[0].defaultCacheDuration: "),
        (changed("defaultCacheDuration", json!("-1s")), "providers[0].defaultCacheDuration: "),
        (changed("env", json!([{"value": "x"}])), "providers[0].env[0].name: "),
        (changed("tokenAttributes", json!({"requireServiceAccount": true})), "providers[0].tokenAttributes: "),
        (changed("matchImage", json!(["a.io"])), "matchImage"),
    ] {
        let error = load(&dir, &file).unwrap_err();
        assert!(error.starts_with("--image-credential-provider-") && error.contains(expected), "{error}");
    }
}

#[test]
fn directory_is_read_in_the_order_of_names() {
    let dir = bin_dir();
    for (file, name) in [("2.yaml", "sh"), ("1.json", "sh2"), ("3.bak", "absent")] {
        let provider = with(provider(&dir, SCRIPT, &response()), "name", json!(name));
        fs::write(dir.path().join(file), config(&[provider]).to_string()).unwrap();
    }
    let providers = CredentialProviders::load(dir.path(), dir.path()).unwrap();
    assert_eq!(format!("{providers:?}"), r#"["sh2", "sh"]"#);
}
