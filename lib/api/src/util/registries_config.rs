//! The content of `registries.yaml`, in the format of k3s. Pure.
//!
//! ```yaml
//! mirrors:
//!   docker.io:
//!     endpoint: ["http://10.0.0.9:5000"]
//!     rewrite: {"^library/(.*)": "mirror/$1"}
//! configs:
//!   "10.0.0.9:5000":
//!     auth: {username: u, password: p}
//!     tls: {ca_file: /etc/ca.crt, insecure_skip_verify: false}
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

/// The wildcard registry name.
pub const WILDCARD: &str = "*";
/// Docker Hub's name in images, and the host of its API.
pub const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RegistriesConfig {
    pub mirrors: BTreeMap<String, Mirror>,
    pub configs: BTreeMap<String, HostConfig>,
    /// The deprecated form of `configs.<host>.auth`. `configs` takes precedence.
    pub auths: BTreeMap<String, AuthConfig>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Mirror {
    pub endpoint: Vec<String>,
    /// Replacements for the repository name, by regular expression.
    pub rewrite: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HostConfig {
    pub auth: Option<AuthConfig>,
    pub tls: Tls,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuthConfig {
    pub username: String,
    pub password: String,
    /// base64 of `username:password`.
    pub auth: String,
    pub identity_token: String,
}

impl fmt::Debug for AuthConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AuthConfig({:?}, ..)", self.username)
    }
}

/// TLS verification and client certificate for an endpoint. An empty path counts as unset, as in k3s.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub insecure_skip_verify: bool,
}

impl RegistriesConfig {
    /// Normalizes the keys to `host:port`; some files use URLs.
    pub fn normalized(self) -> RegistriesConfig {
        RegistriesConfig { mirrors: by_host(self.mirrors), configs: by_host(self.configs), auths: by_host(self.auths) }
    }

    pub fn mirror(&self, registry: &str) -> Option<&Mirror> {
        self.mirrors.get(registry).or_else(|| self.mirrors.get(WILDCARD))
    }

    /// Returns the keys of `configs` and `auths` whose credentials a pull from this registry may send.
    pub fn credential_keys(&self, registry: &str) -> BTreeSet<String> {
        let endpoints = self.mirror(registry).into_iter().flat_map(|mirror| &mirror.endpoint);
        let mirrors: Vec<MirrorUrl> = endpoints.filter_map(|endpoint| MirrorUrl::parse(endpoint).ok()).collect();
        let hosts = mirrors.iter().map(|url| url.host.as_str()).chain([api_host(registry)]);
        let wildcard = (!mirrors.is_empty()).then_some(WILDCARD);
        hosts.flat_map(config_keys).chain(wildcard).map(str::to_owned).collect()
    }
}

/// Returns the host that serves a registry's API.
pub fn api_host(registry: &str) -> &str {
    if registry == DOCKER_HUB { DOCKER_HUB_HOST } else { registry }
}

/// Returns the keys under which a host may be configured, in order of precedence.
pub fn config_keys(host: &str) -> impl Iterator<Item = &str> {
    std::iter::once(host).chain((host == DOCKER_HUB_HOST).then_some(DOCKER_HUB))
}

/// Splits an image's name into its registry and the rest. It validates neither.
pub fn split_registry(name: &str) -> (&str, &str) {
    match name.split_once('/') {
        Some(("index.docker.io", rest)) => (DOCKER_HUB, rest),
        Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => (first, rest),
        _ => (DOCKER_HUB, name),
    }
}

fn by_host<T>(named: BTreeMap<String, T>) -> BTreeMap<String, T> {
    let host = |name: String| match name.split_once("://") {
        Some((_, rest)) => rest.split('/').next().unwrap_or(rest).to_owned(),
        None => name,
    };
    named.into_iter().map(|(name, value)| (host(name), value)).collect()
}

pub struct MirrorUrl {
    /// `None` without a scheme.
    pub plain_http: Option<bool>,
    /// With the port, if any.
    pub host: String,
    /// Without leading or trailing slashes.
    pub path: String,
}

impl MirrorUrl {
    /// Parses `[scheme://]host[:port][/path]`.
    pub fn parse(endpoint: &str) -> Result<MirrorUrl, &'static str> {
        let (plain_http, rest) = match endpoint.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (Some(true), rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (Some(false), rest),
            Some(_) => return Err("the scheme is neither http nor https"),
            None => (None, endpoint),
        };
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        if host.is_empty() || host.contains(['@', '?', '#', ' ']) {
            return Err("the host name is missing or invalid");
        }
        Ok(MirrorUrl { plain_http, host: api_host(host).to_owned(), path: path.trim_matches('/').to_owned() })
    }
}
