//! The files from which Helm reads the credentials of a repository. Its arguments are in the pod's spec and in the
//! node's process list, and its image need not have a shell.

use api::json::object_mut;
use base64::{Engine, prelude::BASE64_STANDARD};
use serde::Serialize;
use serde_json::{Value, json};

/// The only repository in [`config`].
pub const NAME: &str = "private";
/// Where Helm looks for that repository's index, in its cache directory.
pub const INDEX_FILE: &str = "private-index.yaml";
/// The only chart in [`index_of`].
pub const CHART: &str = "chart";

const DOCKER_HUB_HOSTS: [&str; 3] = ["docker.io", "index.docker.io", "registry-1.docker.io"];
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

#[derive(Default, Serialize)]
pub struct Login {
    pub username: String,
    pub password: String,
}

/// An entry of Helm's `repositories.yaml`, whose keys are not uniform.
#[derive(Serialize)]
pub struct Entry<'a> {
    pub url: &'a str,
    #[serde(flatten)]
    pub login: &'a Login,
    #[serde(rename = "certFile")]
    pub cert_file: &'a str,
    #[serde(rename = "keyFile")]
    pub key_file: &'a str,
    #[serde(rename = "caFile")]
    pub ca_file: &'a str,
    pub insecure_skip_tls_verify: bool,
    pub pass_credentials_all: bool,
}

/// Whether a URL has a user, or a query that may be a token.
pub fn has_credentials(url: &str) -> bool {
    authority(url).contains('@') || url.contains('?')
}

pub fn config(entry: &Entry<'_>) -> String {
    let mut entry = json!(entry);
    entry["name"] = NAME.into();
    json!({"repositories": [entry]}).to_string()
}

/// Helm uses a repository's credentials only for the charts in its index, so a chart's URL gets an index of its own.
pub fn index_of(chart_url: &str) -> String {
    let chart = json!({"apiVersion": "v2", "name": CHART, "version": "1.0.0", "urls": [chart_url]});
    json!({"apiVersion": "v1", "entries": {CHART: [chart]}}).to_string()
}

/// Adds the login for the registry of an `oci://` reference to a Docker config.
pub fn with_login(docker_config: Option<&[u8]>, reference: &str, login: &Login) -> Result<String, String> {
    let parsed = docker_config.map_or(Some(json!({})), |text| serde_json::from_slice::<Value>(text).ok());
    let is_valid = |config: &Value| config.is_object() && (config["auths"].is_object() || config["auths"].is_null());
    let mut config =
        parsed.filter(is_valid).ok_or("spec.dockerRegistrySecret: .dockerconfigjson is not a Docker config")?;
    let host = authority(reference);
    let key = if DOCKER_HUB_HOSTS.contains(&host) { DOCKER_HUB_KEY } else { host };
    let auth = BASE64_STANDARD.encode(format!("{}:{}", login.username, login.password));
    object_mut(&mut config, "auths")[key] = json!({"auth": auth});
    Ok(config.to_string())
}

fn authority(url: &str) -> &str {
    url.split('/').nth(2).unwrap_or_default()
}
