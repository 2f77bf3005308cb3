//! Selects HTTP proxies by `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, with the rules of Go's `httpproxy`, and by
//! `ALL_PROXY`.

use std::{net::IpAddr, sync::LazyLock};

use ipnet::IpNet;
use reqwest::{ClientBuilder, Proxy, Url};

/// k3s passes variables with this prefix to containerd alone.
const IMAGE_PREFIX: &str = "CONTAINERD_";
const SCHEMES: [&str; 6] = ["http", "https", "socks4", "socks4a", "socks5", "socks5h"];

pub struct Proxies {
    http: Option<Url>,
    https: Option<Url>,
    exceptions: Vec<Exception>,
}

/// An entry of `NO_PROXY`.
enum Exception {
    All,
    Network(IpNet),
    Address {
        ip: IpAddr,
        port: Option<u16>,
    },
    /// `suffix` starts with a dot.
    Domain {
        suffix: String,
        includes_itself: bool,
        port: Option<u16>,
    },
}

impl Proxies {
    pub fn from_env() -> &'static Proxies {
        static PROXIES: LazyLock<Proxies> = LazyLock::new(|| Proxies::read(&[""], |name| std::env::var(name).ok()));
        &PROXIES
    }

    /// The proxies of image pulls, for which `CONTAINERD_HTTPS_PROXY` and the like take precedence.
    pub fn for_images() -> &'static Proxies {
        static PROXIES: LazyLock<Proxies> =
            LazyLock::new(|| Proxies::read(&[IMAGE_PREFIX, ""], |name| std::env::var(name).ok()));
        &PROXIES
    }

    /// Returns ` through the proxy URL` if the failed request took one, and otherwise nothing.
    pub fn describe_route(&self, error: &reqwest::Error) -> String {
        let proxy = error.url().and_then(|url| self.select(url));
        proxy.map(|proxy| format!(" through the proxy {}", without_credentials(proxy))).unwrap_or_default()
    }

    pub(crate) fn configure(&'static self, builder: ClientBuilder) -> ClientBuilder {
        // Otherwise reqwest would read the variables itself.
        let builder = builder.no_proxy();
        if self.http.is_none() && self.https.is_none() {
            return builder;
        }
        builder.proxy(Proxy::custom(|url| self.select(url).cloned()))
    }

    /// The first of `prefixes` with which a variable is set decides, even if it is empty. Names may be in lower case.
    fn read(prefixes: &[&str], env: impl Fn(&str) -> Option<String>) -> Proxies {
        let variable = |name: &str| {
            let with_prefix = |prefix: &&str| {
                let spellings = [name.to_owned(), name.to_lowercase()];
                let values = spellings.into_iter().filter_map(|name| env(&format!("{prefix}{name}")));
                values.reduce(|first, second| if first.is_empty() { second } else { first })
            };
            prefixes.iter().find_map(with_prefix).filter(|value| !value.is_empty())
        };
        let proxy = |name: &str| {
            let url = parse_proxy(&variable(name)?);
            if url.is_none() {
                // The value may hold a password.
                tracing::warn!("ignoring {name}, which is not a URL such as http://proxy.example.com:3128");
            }
            url
        };
        let all = proxy("ALL_PROXY");
        Proxies {
            http: proxy("HTTP_PROXY").or_else(|| all.clone()),
            https: proxy("HTTPS_PROXY").or(all),
            exceptions: variable("NO_PROXY").unwrap_or_default().split(',').filter_map(Exception::parse).collect(),
        }
    }

    fn select(&self, url: &Url) -> Option<&Url> {
        let proxy = if url.scheme() == "https" { &self.https } else { &self.http };
        let host = url.host_str()?.trim_matches(['[', ']']);
        let port = url.port_or_known_default()?;
        // The proxy would connect to its own machine.
        let is_local =
            host.rsplit('.').next() == Some("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let is_direct = is_local || self.exceptions.iter().any(|exception| exception.matches(host, port));
        proxy.as_ref().filter(|_| !is_direct)
    }
}

impl Exception {
    fn parse(entry: &str) -> Option<Exception> {
        let entry = entry.trim().to_lowercase();
        if entry == "*" {
            return Some(Exception::All);
        }
        if let Ok(network) = entry.parse() {
            return Some(Exception::Network(network));
        }
        let (host, port) = match entry.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port.parse().ok()?)),
            _ => (entry.as_str(), None),
        };
        if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
            return Some(Exception::Address { ip, port });
        }
        let parent = host.strip_prefix("*.").or_else(|| host.strip_prefix('.'));
        // As a URL, an international name gets the form that requests have.
        let domain = Url::parse(&format!("http://{}", parent.unwrap_or(host))).ok().filter(|url| url.path() == "/")?;
        Some(Exception::Domain { suffix: format!(".{}", domain.host_str()?), includes_itself: parent.is_none(), port })
    }

    fn matches(&self, host: &str, requested_port: u16) -> bool {
        let requested_ip = host.parse::<IpAddr>().ok();
        let has_port = |port: &Option<u16>| port.is_none_or(|port| port == requested_port);
        match self {
            Exception::All => true,
            Exception::Network(network) => requested_ip.is_some_and(|ip| network.contains(&ip)),
            Exception::Address { ip, port } => requested_ip == Some(*ip) && has_port(port),
            Exception::Domain { suffix, includes_itself, port } => {
                (host.ends_with(suffix) || *includes_itself && host == &suffix[1..]) && has_port(port)
            }
        }
    }
}

/// A value without a scheme is an HTTP proxy.
fn parse_proxy(value: &str) -> Option<Url> {
    let url = if value.contains("://") { Url::parse(value) } else { Url::parse(&format!("http://{value}")) };
    url.ok().filter(|url| url.has_host() && SCHEMES.contains(&url.scheme()))
}

fn without_credentials(proxy: &Url) -> String {
    let port = proxy.port().map(|port| format!(":{port}")).unwrap_or_default();
    format!("{}://{}{port}", proxy.scheme(), proxy.host_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_for(url: &str, prefixes: &[&str], env: &[(&str, &str)]) -> Option<String> {
        let variable = |name: &str| env.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        Proxies::read(prefixes, variable).select(&url.parse().unwrap()).map(without_credentials)
    }

    #[test]
    fn no_proxy_follows_the_rules_of_go() {
        for (no_proxy, host, is_direct) in [
            ("", "corp.test", false),
            ("", "localhost:5000", true),
            ("", "[::1]", true),
            ("a.test, *", "corp.test", true),
            ("corp.test", "corp.test", true),
            ("CORP.test", "registry.corp.test:5000", true),
            ("corp.test", "mycorp.test", false),
            (".corp.test", "registry.corp.test", true),
            (".corp.test", "corp.test", false),
            ("*.corp.test", "registry.corp.test", true),
            ("*.corp.test", "corp.test", false),
            ("registry.corp.test:5000", "registry.corp.test:5000", true),
            ("registry.corp.test:5000", "registry.corp.test", false),
            (".corp.test:443", "registry.corp.test", true),
            ("bücher.test", "xn--bcher-kva.test", true),
            ("10.0.0.0/8", "10.1.2.3:5000", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("10.1.2.3:5000", "10.1.2.3:5000", true),
            ("10.1.2.3:5000", "10.1.2.3", false),
            ("fd00::1", "[fd00::1]:5000", true),
            ("[fd00::1]:5000", "[fd00::1]:5000", true),
            ("[fd00::1]:5000", "[fd00::1]", false),
            ("fd00::/8", "[fd00::1]", true),
            (",:80,.,corp.test:x,corp.test/8", "corp.test", false),
        ] {
            let env = [("HTTPS_PROXY", "proxy.test:3128"), ("no_proxy", no_proxy)];
            assert_eq!(proxy_for(&format!("https://{host}"), &[""], &env).is_none(), is_direct, "{no_proxy} {host}");
        }
    }

    #[test]
    fn containerd_variables_take_precedence_for_images() {
        let plain = ("HTTPS_PROXY", "http://user:secret@plain.test:3128");
        for (env, expected) in [
            (vec![plain], Some("http://plain.test:3128")),
            (vec![("ALL_PROXY", "socks5://all.test:1080")], Some("socks5://all.test:1080")),
            (vec![("HTTP_PROXY", "plain.test")], None),
            (vec![("HTTPS_PROXY", "ftp://plain.test")], None),
            (vec![plain, ("CONTAINERD_HTTPS_PROXY", "images.test")], Some("http://images.test")),
            (vec![("CONTAINERD_https_proxy", "images.test")], Some("http://images.test")),
            (vec![plain, ("CONTAINERD_HTTPS_PROXY", "")], None),
            (vec![plain, ("CONTAINERD_NO_PROXY", "corp.test")], None),
        ] {
            assert_eq!(proxy_for("https://corp.test", &[IMAGE_PREFIX, ""], &env).as_deref(), expected, "{env:?}");
        }
        assert_eq!(proxy_for("https://corp.test", &[""], &[("CONTAINERD_HTTPS_PROXY", "images.test")]), None);
    }
}
