//! `registries.yaml` in k3s' form: which endpoints stand in for a registry, and how to talk to each.

mod cluster;
mod reload;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

pub use api::util::registries_config::Tls;
use api::util::registries_config::{Mirror, MirrorUrl, RegistriesConfig, WILDCARD, config_keys};
use regex::Regex;

use super::{Auth, ImageError, Reference, pattern::split_port};
pub use cluster::ClusterFiles;
pub(super) use cluster::ClusterRegistries;
pub(super) use reload::RegistriesFile;

/// The whole file; the default is no mirrors, every registry at its own name, by HTTPS unless it is on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registries {
    config: RegistriesConfig,
    cluster_files: ClusterFiles,
    /// The file, if it can be read again. A pipe cannot.
    path: Option<PathBuf>,
    origin: Origin,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Origin {
    /// A flag names the file.
    #[default]
    Named,
    /// The default file, which may be removed.
    DefaultFile,
    /// The default file is missing, or has not been valid yet.
    Unread,
}

/// A registry or mirror to pull from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// `host` or `host:port`.
    pub host: String,
    pub plain_http: bool,
    /// Whether this is the HTTP fallback of an HTTPS endpoint.
    pub is_http_fallback: bool,
    /// The path that precedes repositories, usually `/v2`.
    pub api_root: String,
    /// The repository there, after rewrites.
    pub repository: String,
    /// The registry that a mirror stands in for, sent as the query parameter `ns`.
    pub namespace: Option<String>,
    pub auth: Option<Auth>,
    pub tls: Tls,
    /// The files of `tls` that are not on this node.
    pub cluster_files: ClusterFiles,
}

impl Endpoint {
    /// Returns the repository's URL, with a trailing slash.
    pub fn url(&self) -> String {
        let scheme = if self.plain_http { "http" } else { "https" };
        format!("{scheme}://{}{}/{}/", self.host, self.api_root, self.repository)
    }

    /// Returns whether to try this endpoint, given the hosts that have answered a TLS handshake in plain HTTP. After
    /// any other failure, such as a bad certificate, a fallback would expose the credentials.
    pub fn is_allowed(&self, hosts_without_tls: &[&str]) -> bool {
        !self.is_http_fallback || hosts_without_tls.contains(&self.host.as_str())
    }
}

impl Registries {
    /// The file that a node reads if no flag names one.
    pub const DEFAULT_FILE: &str = "/etc/minik8s/registries.yaml";

    /// Like [`Registries::load`], for a file that may be missing. If it is invalid, pulls fail until it is repaired.
    pub fn load_default(path: &Path) -> Registries {
        let unread = Registries { path: Some(path.to_owned()), origin: Origin::Unread, ..Registries::default() };
        let file = RegistriesFile::new(unread.clone());
        file.current().map_or(unread, std::sync::Arc::unwrap_or_clone)
    }

    pub fn load(path: &Path) -> Result<Registries, ImageError> {
        let text = input::read(path).map_err(ImageError::io("read registries file", path))?;
        let registries = Self::parse(&text).map_err(|message| ImageError::Store {
            operation: "parse registries file",
            path: path.display().to_string(),
            message,
        })?;
        Ok(Registries { path: path.is_file().then(|| path.to_owned()), ..registries })
    }

    pub fn parse(text: &str) -> Result<Registries, String> {
        let document = input::document(text).map_err(|error| error.to_string())?;
        let file: RegistriesConfig = document.deserialize().map_err(|error| error.to_string())?;
        for (name, mirror) in &file.mirrors {
            // An endpoint may contain a password, so errors give its position only.
            for (index, endpoint) in mirror.endpoint.iter().enumerate() {
                let located = |reason| document.locate(&format!("mirrors.{name}.endpoint[{index}]: {reason}"));
                MirrorUrl::parse(endpoint).map_err(located)?;
            }
            if let Some(pattern) = mirror.rewrite.keys().find(|pattern| Regex::new(pattern).is_err()) {
                return Err(document.locate(&format!("mirrors.{name}.rewrite.{pattern}: not a regular expression")));
            }
        }
        Ok(Registries { config: file.normalized(), ..Registries::default() })
    }

    /// Returns the endpoints for an image: its mirrors in order (or those of `*`), then the registry itself.
    pub fn endpoints(&self, image: &Reference) -> Vec<Endpoint> {
        let mut out: Vec<Endpoint> = Vec::new();
        if let Some(mirror) = self.config.mirror(&image.registry) {
            let repository = rewritten(mirror, &image.repository);
            let urls = mirror.endpoint.iter().filter_map(|endpoint| MirrorUrl::parse(endpoint).ok());
            for endpoint in urls.flat_map(|url| self.mirror_endpoints(&url, image, &repository)) {
                if !out.contains(&endpoint) {
                    out.push(endpoint);
                }
            }
        }
        let is_registry = |e: &Endpoint| {
            e.host == image.registry_host() && e.api_root == API_ROOT && e.repository == image.repository
        };
        if !out.iter().any(is_registry) {
            out.extend(self.default_endpoints(image));
        }
        out
    }

    /// Returns each way to read a mirror's URL: k3s' first, then with its path as a prefix of the repository.
    fn mirror_endpoints(&self, url: &MirrorUrl, image: &Reference, repository: &str) -> Vec<Endpoint> {
        let tls = [url.host.as_str(), image.registry.as_str(), WILDCARD].into_iter().find_map(|host| self.tls(host));
        let tls = tls.unwrap_or_default();
        let schemes = match url.plain_http {
            Some(plain_http) => vec![plain_http],
            None if !is_loopback(&url.host) || matches!(split_port(&url.host).1, None | Some("443")) => vec![false],
            None if tls == Tls::default() => vec![true, false],
            None => vec![false, true],
        };
        let behind_v2 = |prefix: &str| (API_ROOT.to_owned(), format!("{prefix}/{repository}"));
        let paths = match url.path.split_once('/') {
            _ if matches!(url.path.as_str(), "" | "v2") => vec![(API_ROOT.to_owned(), repository.to_owned())],
            Some(("v2", prefix)) => vec![behind_v2(prefix)],
            _ => vec![(format!("/{}", url.path), repository.to_owned()), behind_v2(&url.path)],
        };
        let template = Endpoint {
            host: url.host.clone(),
            namespace: (url.host != image.registry_host()).then(|| image.registry.clone()),
            auth: self.auth(&url.host).or_else(|| self.auth(WILDCARD)),
            tls,
            cluster_files: self.cluster_files.clone(),
            ..Endpoint::default()
        };
        let mut out = Vec::new();
        for &plain_http in &schemes {
            let is_http_fallback = plain_http && !schemes[0];
            for (api_root, repository) in paths.clone() {
                out.push(Endpoint { plain_http, is_http_fallback, api_root, repository, ..template.clone() });
            }
        }
        out
    }

    /// Returns the registry itself. It gets only the `ca_file` of `*`, since any pod can name any host.
    fn default_endpoints(&self, image: &Reference) -> Vec<Endpoint> {
        let host = image.registry_host();
        let wildcard = self.tls(WILDCARD).filter(|_| !self.config.mirrors.contains_key(&image.registry));
        let tls = self.tls(host).unwrap_or(Tls { ca_file: wildcard.and_then(|tls| tls.ca_file), ..Tls::default() });
        // A loopback registry may use either scheme, as in containerd.
        let schemes = match split_port(host).1 {
            _ if !is_loopback(host) => vec![false],
            port if tls != Tls::default() || port == Some("443") => vec![false, true],
            _ => vec![true],
        };
        let template = Endpoint {
            host: host.to_owned(),
            api_root: API_ROOT.to_owned(),
            repository: image.repository.clone(),
            auth: self.auth(host),
            tls,
            cluster_files: self.cluster_files.clone(),
            ..Endpoint::default()
        };
        let with_scheme = |&plain_http: &bool| Endpoint {
            plain_http,
            is_http_fallback: plain_http && !schemes[0],
            ..template.clone()
        };
        schemes.iter().map(with_scheme).collect()
    }

    /// Returns `None` only if `configs` has no entry for the host.
    fn tls(&self, host: &str) -> Option<Tls> {
        config_keys(host).find_map(|name| self.config.configs.get(name)).map(|config| config.tls.clone())
    }

    fn auth(&self, host: &str) -> Option<Auth> {
        use base64::Engine;
        let configured = |name: &str| self.config.configs.get(name)?.auth.as_ref();
        let deprecated = |name: &str| self.config.auths.get(name);
        let auth = config_keys(host).find_map(configured).or_else(|| config_keys(host).find_map(deprecated))?;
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

/// Applies the first rewrite, in pattern order, that changes the repository.
fn rewritten(mirror: &Mirror, repository: &str) -> String {
    let rewrite = |(pattern, to): (&String, &String)| {
        let rewritten = Regex::new(pattern).ok()?.replace_all(repository, to).into_owned();
        (rewritten != repository).then_some(rewritten)
    };
    mirror.rewrite.iter().find_map(rewrite).unwrap_or_else(|| repository.to_owned())
}

const API_ROOT: &str = "/v2";

pub(super) fn is_loopback(host: &str) -> bool {
    let (name, _) = split_port(host);
    name == "localhost" || name.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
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
        assert_eq!(rest, (None, false), "quay.io is verified, and does not get the wildcard's credentials");
        let text = "{mirrors: {'https://r:5000': {endpoint: ['https://m/v2']}}, configs: {'https://r:5000/': {auth: {username: u, password: p}, tls: {insecure_skip_verify: true}}}}";
        let endpoints = Registries::parse(text).unwrap().endpoints(&image("r:5000/a"));
        assert_eq!(endpoints.iter().map(|it| it.host.as_str()).collect::<Vec<_>>(), ["m", "r:5000"]);
        assert!(endpoints.iter().all(|it| it.tls.insecure_skip_verify));
        assert_eq!((endpoints[0].auth.clone(), endpoints[1].auth.clone()), (None, basic("u")));
    }

    #[test]
    fn mirror_urls_are_read_as_in_k3s_and_then_as_in_earlier_releases() {
        for (endpoints, expected) in [
            ("m.io", &["https://m.io/v2/a/"][..]),
            ("'HTTP://m.io/v2/', 'http://m.io'", &["http://m.io/v2/a/"]),
            ("m.io/v2/hub", &["https://m.io/v2/hub/a/"]),
            ("m.io/api/hub/v2", &["https://m.io/api/hub/v2/a/", "https://m.io/v2/api/hub/v2/a/"]),
            ("'localhost:5000'", &["http://localhost:5000/v2/a/", "https://localhost:5000/v2/a/"]),
            ("'localhost:5443'", &["https://localhost:5443/v2/a/", "http://localhost:5443/v2/a/"]),
            ("'https://localhost:5443'", &["https://localhost:5443/v2/a/"]),
            ("localhost, 'localhost:443'", &["https://localhost/v2/a/", "https://localhost:443/v2/a/"]),
            ("docker.io", &["https://registry-1.docker.io/v2/a/"]),
        ] {
            let text = format!(
                "mirrors: {{r.io: {{endpoint: [{endpoints}]}}}}\nconfigs: {{'localhost:5443': {{tls: {{ca_file: /ca}}}}}}"
            );
            let mut found = Registries::parse(&text).unwrap().endpoints(&image("r.io/a"));
            let last = found.pop().unwrap();
            assert_eq!((last.url().as_str(), last.namespace), ("https://r.io/v2/a/", None));
            assert_eq!(found.iter().map(Endpoint::url).collect::<Vec<_>>(), expected);
            assert!(found.iter().all(|mirror| mirror.namespace.as_deref() == Some("r.io")));
        }
    }

    #[test]
    fn loopback_registry_with_tls_settings_is_tried_by_https_first() {
        let file = Registries::parse("configs: {'localhost:5443': {tls: {ca_file: /ca}}}").unwrap();
        for (host, expected) in [
            ("localhost:5443", &[false, true][..]),
            ("localhost:443", &[false, true]),
            ("localhost:5000", &[true]),
            ("[::1]:5000", &[true]),
        ] {
            let endpoints = file.endpoints(&image(&format!("{host}/a")));
            assert_eq!(endpoints.iter().map(|it| it.plain_http).collect::<Vec<_>>(), expected, "{host}");
        }
    }

    #[test]
    fn http_fallback_is_allowed_only_for_a_host_without_tls() {
        for (endpoints, name, expected) in [
            ("", "localhost:5443/a", &[true, false][..]),
            ("", "localhost:5000/a", &[true]),
            ("'localhost:5443'", "r.io/a", &[true, false, true]),
            ("'localhost:5000'", "r.io/a", &[true, true, true]),
            ("'https://localhost:5443', 'http://localhost:5443'", "r.io/a", &[true, true, true]),
        ] {
            let text = format!(
                "mirrors: {{r.io: {{endpoint: [{endpoints}]}}}}\nconfigs: {{'localhost:5443': {{tls: {{ca_file: /ca}}}}}}"
            );
            let found = Registries::parse(&text).unwrap().endpoints(&image(name));
            let allowed: Vec<bool> = found.iter().map(|it| it.is_allowed(&["localhost:1"])).collect();
            assert_eq!(allowed, expected, "{endpoints} {name}");
            assert!(found.iter().all(|it| it.is_allowed(&["localhost:5443"])), "{endpoints} {name}");
        }
    }

    #[test]
    fn registries_without_an_entry_get_only_the_wildcard_ca_file() {
        let text = "mirrors: {b.io: {endpoint: [m.io]}}\n\
                    configs:\n  docker.io:\n  \
                    '*': {tls: {ca_file: /ca, cert_file: /crt, key_file: /key, insecure_skip_verify: true}}";
        let file = Registries::parse(text).unwrap();
        for (name, ca_file) in [("a.io/x", Some("/ca")), ("b.io/x", None), ("nginx", None)] {
            let expected = Tls { ca_file: ca_file.map(PathBuf::from), ..Tls::default() };
            assert_eq!(file.endpoints(&image(name)).pop().unwrap().tls, expected, "{name}");
        }
    }

    #[test]
    fn docker_hub_is_configured_under_either_name() {
        for name in ["docker.io", "registry-1.docker.io"] {
            for mirrors in ["{}", "{docker.io: {endpoint: ['https://docker.io']}}"] {
                let text = format!("mirrors: {mirrors}\nconfigs: {{{name}: {{auth: {{username: u}}}}}}");
                let endpoints = Registries::parse(&text).unwrap().endpoints(&image("nginx"));
                assert!(matches!(&endpoints[..], [Endpoint { auth: Some(_), namespace: None, .. }]), "{text}");
            }
        }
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
            assert_eq!(rewritten(&Mirror { endpoint: Vec::new(), rewrite }, "library/nginx"), expected, "{pattern}");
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
    fn reads_base64_auth() {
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
