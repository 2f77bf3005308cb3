//! The starting point of every client, so that all resolve names and select proxies in the same way.
//!
//! The resolvers of reqwest and the C library wait for a name server that ignores AAAA queries. reqwest's `hickory-dns`
//! also turns to public name servers if it cannot read `/etc/resolv.conf`.

mod getent;
mod proxy;
mod resolver;

use std::{
    io,
    net::{IpAddr, SocketAddr, SocketAddrV6},
    thread,
};

pub use proxy::Proxies;
use tokio::net::TcpStream;

pub fn builder() -> reqwest::ClientBuilder {
    builder_with(Proxies::from_env())
}

pub fn builder_with(proxies: &'static Proxies) -> reqwest::ClientBuilder {
    proxies.configure(reqwest::Client::builder().dns_resolver(resolver::HostResolver))
}

/// Connects to a name or an IP address, for a client that does not use reqwest.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    TcpStream::connect(resolve(host, port).await?.as_slice()).await
}

/// Returns the addresses of a name or an IP address, in the order in which to try them.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Some(address) = parse_literal(host, port) {
        return Ok(vec![address]);
    }
    let found = resolver::resolve(host.to_owned()).await.map_err(io::Error::other)?;
    let mut addresses: Vec<SocketAddr> = found.into_iter().map(|found| SocketAddr::new(found.ip(), port)).collect();
    // IPv6 is more often without a working route.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    Ok(addresses)
}

/// [`resolve`] for code that blocks.
pub fn resolve_blocking(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let run = || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(resolve(host, port));
    // The calling thread may belong to a runtime, and then cannot run another.
    thread::scope(|scope| {
        let lookup = thread::Builder::new().spawn_scoped(scope, run)?;
        lookup.join().unwrap_or_else(|_| Err(io::Error::other("the lookup panicked")))
    })
}

/// Parses an IP address, which may be in brackets and have a zone, as in `[fe80::1%eth0]`.
fn parse_literal(host: &str, port: u16) -> Option<SocketAddr> {
    let host = host.trim_matches(['[', ']']);
    let Some((ip, zone)) = host.split_once('%') else { return Some((host.parse::<IpAddr>().ok()?, port).into()) };
    let interface = zone.parse().ok().or_else(|| nix::net::if_::if_nametoindex(zone).ok())?;
    Some(SocketAddrV6::new(ip.parse().ok()?, port, 0, interface).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_need_no_name_server() {
        for (host, expected) in [
            ("192.0.2.1", "192.0.2.1:80"),
            ("[fd00::1]", "[fd00::1]:80"),
            ("fe80::1%lo", "[fe80::1%1]:80"),
            ("fe80::1%7", "[fe80::1%7]:80"),
            ("localhost", "127.0.0.1:80"),
        ] {
            assert_eq!(resolve_blocking(host, 80).unwrap()[0].to_string(), expected);
        }
    }
}
