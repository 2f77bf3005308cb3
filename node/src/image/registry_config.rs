//! `registries.yaml` in k3s' form: which endpoints stand in for a registry, and how to talk to each.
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

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use regex::Regex;
use serde::Deserialize;

use super::{Auth, ImageError, Reference};

/// The whole file; the default is no mirrors, every registry at its own name, by HTTPS unless it is on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Registries {
    mirrors: BTreeMap<String, Mirror>,
    configs: BTreeMap<String, RegistryConfig>,
    /// The deprecated form of `configs.<host>.auth`. `configs` takes precedence.
    auths: BTreeMap<String, AuthConfig>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Mirror {
    endpoint: Vec<String>,
    /// Replacements for the repository name, by regular expression.
    rewrite: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RegistryConfig {
    auth: Option<AuthConfig>,
    tls: Tls,
}

#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AuthConfig {
    username: String,
    password: String,
    /// base64 of `username:password`.
    auth: String,
    identity_token: String,
}

impl std::fmt::Debug for AuthConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AuthConfig({:?}, ..)", self.username)
    }
}

/// TLS verification and client certificate for an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub insecure_skip_verify: bool,
}

/// A registry or mirror to pull from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// `host` or `host:port`.
    pub host: String,
    pub plain_http: bool,
    /// The repository there, after an endpoint's path and rewrites.
    pub repository: String,
    pub auth: Option<Auth>,
    pub tls: Tls,
}

impl Registries {
    pub fn load(path: &Path) -> Result<Registries, ImageError> {
        let text = input::read(path).map_err(ImageError::io("read registries file", path))?;
        Self::parse(&text).map_err(|message| ImageError::Store {
            operation: "parse registries file",
            path: path.display().to_string(),
            message,
        })
    }

    pub fn parse(text: &str) -> Result<Registries, String> {
        let document = input::document(text).map_err(|error| error.to_string())?;
        let file: Registries = document.deserialize().map_err(|error| error.to_string())?;
        for (name, mirror) in &file.mirrors {
            // An endpoint may contain a password, so errors give its position only.
            for (index, endpoint) in mirror.endpoint.iter().enumerate() {
                let located = |reason| document.locate(&format!("mirrors.{name}.endpoint[{index}]: {reason}"));
                split_endpoint(endpoint).map_err(located)?;
            }
            if let Some(pattern) = mirror.rewrite.keys().find(|pattern| Regex::new(pattern).is_err()) {
                return Err(document.locate(&format!("mirrors.{name}.rewrite.{pattern}: not a regular expression")));
            }
        }
        Ok(Registries { mirrors: by_host(file.mirrors), configs: by_host(file.configs), auths: by_host(file.auths) })
    }

    /// Returns the endpoints for an image: its mirrors in order (or those of `*`), then the registry itself.
    pub fn endpoints(&self, image: &Reference) -> Vec<Endpoint> {
        let mut out = Vec::new();
        if let Some(mirror) = self.mirrors.get(&image.registry).or_else(|| self.mirrors.get(WILDCARD)) {
            let repository = mirror.rewritten(&image.repository);
            for endpoint in &mirror.endpoint {
                let Ok(MirrorUrl { plain_http, host, path }) = split_endpoint(endpoint) else { continue };
                let repository = if path.is_empty() { repository.clone() } else { format!("{path}/{repository}") };
                // `*` settings apply only to configured mirrors, not to arbitrary registries.
                let mut endpoint = self.endpoint(host, plain_http, repository, &[&image.registry, WILDCARD]);
                endpoint.auth = endpoint.auth.or_else(|| self.auth(WILDCARD));
                out.push(endpoint);
            }
        }
        let host = image.registry_host();
        if !out.iter().any(|e| e.host == host && e.repository == image.repository) {
            let mut endpoint =
                self.endpoint(host.to_owned(), is_loopback(host), image.repository.clone(), &[&image.registry]);
            endpoint.auth = endpoint.auth.or_else(|| self.auth(&image.registry));
            out.push(endpoint);
        }
        out
    }

    /// Builds an endpoint with the TLS settings of its host, or else of the first of `others` that is in `configs`.
    fn endpoint(&self, host: String, plain_http: bool, repository: String, others: &[&str]) -> Endpoint {
        let mut names = std::iter::once(host.as_str()).chain(others.iter().copied());
        let tls = names.find_map(|name| Some(self.configs.get(name)?.tls.clone())).unwrap_or_default();
        Endpoint { plain_http, repository, auth: self.auth(&host), tls, host }
    }

    fn auth(&self, host: &str) -> Option<Auth> {
        use base64::Engine;
        let auth = self.configs.get(host).and_then(|config| config.auth.as_ref()).or_else(|| self.auths.get(host))?;
        if !auth.identity_token.is_empty() {
            return Some(Auth::Identity(auth.identity_token.clone()));
        }
        if !auth.username.is_empty() {
            return Some(Auth::Basic { username: auth.username.clone(), password: auth.password.clone() });
        }
        let decoded = base64::engine::general_purpose::STANDARD.decode(&auth.auth).ok()?;
        let text = String::from_utf8(decoded).ok()?;
        let (username, password) = text.split_once(':')?;
        Some(Auth::Basic { username: username.to_owned(), password: password.to_owned() })
    }
}

impl Mirror {
    /// Applies the first rewrite, in pattern order, that changes the repository.
    fn rewritten(&self, repository: &str) -> String {
        let rewrite = |(pattern, to): (&String, &String)| {
            let rewritten = Regex::new(pattern).ok()?.replace_all(repository, to).into_owned();
            (rewritten != repository).then_some(rewritten)
        };
        self.rewrite.iter().find_map(rewrite).unwrap_or_else(|| repository.to_owned())
    }
}

/// The wildcard registry name.
const WILDCARD: &str = "*";

/// Normalizes keys to `host:port`; some files use URLs.
fn by_host<T>(named: BTreeMap<String, T>) -> BTreeMap<String, T> {
    let host = |name: String| match name.split_once("://") {
        Some((_, rest)) => rest.split('/').next().unwrap_or(rest).to_owned(),
        None => name,
    };
    named.into_iter().map(|(name, value)| (host(name), value)).collect()
}

/// Loopback registries use plain HTTP, as in containerd.
fn is_loopback(host: &str) -> bool {
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    name == "localhost" || name.parse().is_ok_and(|ip: Ipv4Addr| ip.is_loopback())
}

struct MirrorUrl {
    plain_http: bool,
    /// With the port, if any.
    host: String,
    path: String,
}

/// Parses `http://host:port/path`; a trailing `/v2` is what k3s users often write.
fn split_endpoint(endpoint: &str) -> Result<MirrorUrl, &'static str> {
    let (plain_http, rest) = match endpoint.split_once("://") {
        Some(("http", rest)) => (true, rest),
        Some(("https", rest)) => (false, rest),
        Some(_) => return Err("the scheme is neither http nor https"),
        None => (false, endpoint),
    };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    if host.is_empty() || host.contains(['@', '?', '#', ' ']) {
        return Err("the host name is missing or invalid");
    }
    let path = path.trim_matches('/');
    let path = path.strip_prefix("v2").filter(|p| p.is_empty() || p.starts_with('/')).unwrap_or(path);
    Ok(MirrorUrl { plain_http, host: host.to_owned(), path: path.trim_matches('/').to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(name: &str) -> Reference {
        Reference::parse(name).unwrap()
    }

    #[test]
    fn mirrors_come_in_order_before_the_registry_itself() {
        let text = r#"
mirrors:
  docker.io:
    endpoint: ["http://10.0.0.9:5000", "https://mirror.example.com/v2/hub"]
    rewrite:
      "^library/(.*)": "base/$1"
configs:
  "10.0.0.9:5000":
    auth: {username: u, password: p}
  "mirror.example.com":
    tls: {insecure_skip_verify: true}
"#;
        let endpoints = Registries::parse(text).unwrap().endpoints(&image("nginx"));
        let summary: Vec<_> =
            endpoints.iter().map(|e| (e.host.as_str(), e.plain_http, e.repository.as_str())).collect();
        assert_eq!(
            summary,
            [
                ("10.0.0.9:5000", true, "base/nginx"),
                ("mirror.example.com", false, "hub/base/nginx"),
                ("registry-1.docker.io", false, "library/nginx"),
            ]
        );
        assert_eq!(endpoints[0].auth, Some(Auth::Basic { username: "u".into(), password: "p".into() }));
        assert!(endpoints[1].tls.insecure_skip_verify);
    }

    #[test]
    fn defaults_to_registry_and_supports_wildcard_mirror() {
        let plain = Registries::default().endpoints(&image("quay.io/a/b"));
        assert_eq!(plain.len(), 1);
        assert_eq!((plain[0].host.as_str(), plain[0].plain_http), ("quay.io", false));
        for (host, is_plain) in [("localhost:5000", true), ("127.0.0.1:5000", true), ("10.0.0.9:5000", false)] {
            assert_eq!(Registries::default().endpoints(&image(&format!("{host}/a")))[0].plain_http, is_plain, "{host}");
        }
        let wildcard = Registries::parse("mirrors: {'*': {endpoint: ['http://m:1']}}").unwrap();
        assert_eq!(wildcard.endpoints(&image("quay.io/a/b"))[0].host, "m:1");
        let self_mirror = Registries::parse("mirrors: {'r:5000': {endpoint: ['http://r:5000']}}").unwrap();
        assert_eq!(
            self_mirror.endpoints(&image("r:5000/a")).len(),
            1,
            "a plain-HTTP mirror of itself is not tried twice"
        );
    }

    #[test]
    fn honors_wildcard_and_url_keys() {
        let basic = |name: &str| Some(Auth::Basic { username: name.into(), password: "p".into() });
        let text = "{mirrors: {'*': {endpoint: ['https://m:1']}}, configs: {'*': {auth: {username: a, password: p}, tls: {insecure_skip_verify: true}}}}";
        let endpoints = Registries::parse(text).unwrap().endpoints(&image("quay.io/a/b"));
        assert_eq!((endpoints[0].auth.clone(), endpoints[0].tls.insecure_skip_verify), (basic("a"), true));
        let rest = (endpoints[1].auth.clone(), endpoints[1].tls.insecure_skip_verify);
        assert_eq!(rest, (None, false), "quay.io gets no wildcard credentials and is verified");
        let text = "{mirrors: {'https://r:5000': {endpoint: ['https://m/v2']}}, configs: {'https://r:5000/': {auth: {username: u, password: p}, tls: {insecure_skip_verify: true}}}}";
        let endpoints = Registries::parse(text).unwrap().endpoints(&image("r:5000/a"));
        assert_eq!(endpoints.iter().map(|it| it.host.as_str()).collect::<Vec<_>>(), ["m", "r:5000"]);
        assert!(endpoints.iter().all(|it| it.tls.insecure_skip_verify));
        assert_eq!((endpoints[0].auth.clone(), endpoints[1].auth.clone()), (None, basic("u")));
    }

    #[test]
    fn rewrites_are_regular_expressions() {
        for (pattern, to, expected) in [
            ("(.*)", "hub/$1", "hub/library/nginx"),
            ("^(.+)$", "cache/${1}", "cache/library/nginx"),
            ("^(library|bitnami)/(.*)", "$2", "nginx"),
            ("^rancher/(.*)", "x/$1", "library/nginx"),
        ] {
            let rewrite = [(pattern.to_owned(), to.to_owned())].into();
            assert_eq!(Mirror { endpoint: Vec::new(), rewrite }.rewritten("library/nginx"), expected, "{pattern}");
        }
    }

    #[test]
    fn deprecated_auths_apply_where_configs_has_none() {
        // Credentials that look like YAML numbers must stay as written.
        let text = "auths: {'https://a.io': {username: 007, password: 1e3}, b.io: {username: old}}\n\
                    configs: {b.io: {auth: {username: new, password: 0123}}}\n---\n";
        let file = Registries::parse(text).unwrap();
        for (name, username, password) in [("a.io/x", "007", "1e3"), ("b.io/x", "new", "0123")] {
            let expected = Auth::Basic { username: username.into(), password: password.into() };
            assert_eq!(file.endpoints(&image(name))[0].auth, Some(expected), "{name}");
        }
    }

    #[test]
    fn endpoint_error_gives_the_line_and_no_password() {
        let error = Registries::parse("mirrors:\n  docker.io:\n    endpoint:\n    - https://u:hunter2@m").unwrap_err();
        assert!(error.starts_with("line 4: mirrors.docker.io.endpoint[0]: ") && !error.contains("hunter2"), "{error}");
    }

    #[test]
    fn an_encoded_auth_is_read() {
        // `dTpw` is `u:p` in base64.
        let file = Registries::parse("configs: {quay.io: {auth: {auth: dTpw}}}").unwrap();
        let expected = Some(Auth::Basic { username: "u".into(), password: "p".into() });
        assert_eq!(file.endpoints(&image("quay.io/a"))[0].auth, expected);
    }

    #[test]
    fn rejects_invalid_file() {
        for text in [
            "mirrors: {a: {endpoint: ['ftp://x']}}",
            "mirrors: {a: {endpoint: ['http://']}}",
            "mirrors: {a: {rewrite: {'(a': c}}}",
            "mirrors: [1]",
        ] {
            assert!(Registries::parse(text).is_err(), "{text}");
        }
        assert_eq!(Registries::parse("").unwrap(), Registries::default());
    }

    #[test]
    fn unknown_key_error_lists_valid_keys() {
        for (text, typo, valid_key) in [
            ("mirror: {docker.io: {endpoint: ['http://m:1']}}", "`mirror`", "mirrors"),
            ("mirrors: {docker.io: {endpoints: ['http://m:1']}}", "`endpoints`", "endpoint"),
            ("configs: {r: {auth: {user: secret-user, password: secret}}}", "`user`", "username"),
            ("configs: {r: {tls: {insecure: true}}}", "`insecure`", "insecure_skip_verify"),
            ("configs: {r: {credentials: {}}}", "`credentials`", "auth"),
        ] {
            let error = Registries::parse(text).unwrap_err();
            assert!(error.contains(typo) && error.contains(valid_key), "{error}");
            assert!(!error.contains("secret") && !error.contains('\n'), "the file holds passwords: {error}");
        }
    }
}
