//! Selects HTTP proxies by `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`.

use reqwest::{ClientBuilder, NoProxy, Proxy};

/// Never proxied, as in Go: the proxy would connect to its own machine. reqwest has no such exception.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// Adds the proxies of the environment `env`, whose names may also be in lower case.
pub(crate) fn configure(mut builder: ClientBuilder, env: impl Fn(&str) -> Option<String>) -> ClientBuilder {
    let non_empty = |name: &str| env(name).filter(|value| !value.is_empty());
    let variable = |name: &str| non_empty(name).or_else(|| non_empty(&name.to_lowercase()));
    let exceptions = match variable("NO_PROXY") {
        Some(listed) => format!("{LOOPBACK},{listed}"),
        None => LOOPBACK.to_owned(),
    };
    let proxies = [
        variable("HTTP_PROXY").and_then(|url| Proxy::http(url).ok()),
        variable("HTTPS_PROXY").and_then(|url| Proxy::https(url).ok()),
        variable("ALL_PROXY").and_then(|url| Proxy::all(url).ok()),
    ];
    for proxy in proxies.into_iter().flatten() {
        builder = builder.proxy(proxy.no_proxy(NoProxy::from_string(&exceptions)));
    }
    builder
}
