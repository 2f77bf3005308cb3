//! The starting point of every HTTP client, so that all resolve names and select proxies in the same way.
//!
//! The resolvers of reqwest and the C library wait for a name server that ignores AAAA queries. reqwest's `hickory-dns`
//! also turns to public name servers if it cannot read `/etc/resolv.conf`.

mod proxy;
mod resolver;

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use tokio::net::TcpStream;

pub fn builder() -> reqwest::ClientBuilder {
    let builder = reqwest::Client::builder().dns_resolver(resolver::HostResolver);
    proxy::configure(builder, |name| std::env::var(name).ok())
}

/// Connects to a name or an IP address, for a client that does not use reqwest.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return TcpStream::connect((ip, port)).await;
    }
    let found = resolver::resolve(host.to_owned()).await.map_err(io::Error::other)?;
    let mut addresses: Vec<SocketAddr> = found.into_iter().map(|found| SocketAddr::new(found.ip(), port)).collect();
    // They are tried one after another, and IPv6 is more often without a working route.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    TcpStream::connect(addresses.as_slice()).await
}
