//! Resolves names through `/etc/hosts`, the host's DNS servers, and lastly its other sources of names.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, select, select_ok};
use hickory_resolver::config::{ResolverConfig, ResolverOpts};
use hickory_resolver::lookup_ip::LookupIp;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::Name as DnsName;
use hickory_resolver::system_conf::read_system_conf;
use hickory_resolver::{ResolverBuilder, TokioResolver};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::time::{Instant, sleep, timeout_at};

use crate::getent;

/// The C library waits five seconds for a name server before it asks again. This also leaves time for that answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(7);
/// Some servers never respond for one IP family. After this, one family's addresses suffice.
const DUAL_STACK_TIMEOUT: Duration = Duration::from_millis(500);
/// A name server's head start over the next. Two dead ones still fit into the second in which a Raft peer is dialed.
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(300);

/// Rereads the resolver configuration on each lookup, because it changes with the network.
pub(crate) struct HostResolver;

impl Resolve for HostResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let found = resolve(name.as_str().to_owned());
        Box::pin(async move { Ok(Box::new(found.await?.into_iter()) as Addrs) })
    }
}

/// Returns addresses with the port 0. The future is boxed, so that other crates do not compile hickory's again.
pub(crate) fn resolve(name: String) -> BoxFuture<'static, Result<Vec<SocketAddr>, String>> {
    Box::pin(async move {
        // First try `/etc/hosts` and `localhost` alone (the default config has no name servers): the host's DNS
        // servers may be absent or unresponsive.
        if let Ok(found) = lookup(resolver_builder(ResolverConfig::default()), &name, LOOKUP_TIMEOUT).await {
            return Ok(found);
        }
        let by_dns = async {
            let (config, options) =
                read_system_conf().map_err(|error| format!("cannot use /etc/resolv.conf: {error}"))?;
            lookup_in_order(&config, &options, &name).await
        };
        let by_getent = async {
            let found = getent::lookup(&name).await;
            (!found.is_empty()).then(|| found.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect())
        };
        // A name server may ignore the names of multicast DNS, and Avahi takes seconds to deny those of a name server.
        if name.trim_end_matches('.').ends_with(".local") {
            return match select(pin!(by_dns), pin!(by_getent)).await {
                Either::Left((Ok(found), _)) | Either::Right((Some(found), _)) => Ok(found),
                Either::Left((Err(error), by_getent)) => by_getent.await.ok_or(error),
                Either::Right((None, by_dns)) => by_dns.await,
            };
        }
        match by_dns.await {
            Ok(found) => Ok(found),
            Err(error) => by_getent.await.ok_or(error),
        }
    })
}

/// Asks the name servers, of which there must be one, until one has addresses. hickory would take the fastest response,
/// such as the router's NXDOMAIN for a name that only a VPN's server knows.
async fn lookup_in_order(
    config: &ResolverConfig,
    options: &ResolverOpts,
    name: &str,
) -> Result<Vec<SocketAddr>, String> {
    let mut lookups = Vec::new();
    let mut delay = Duration::ZERO;
    for server in &config.name_servers {
        let mut config = config.clone();
        config.name_servers = vec![server.clone()];
        let builder = resolver_builder(config).with_options(options.clone());
        let delayed = async move {
            sleep(delay).await;
            lookup(builder, name, LOOKUP_TIMEOUT).await
        };
        lookups.push(delayed.boxed());
        delay += NEXT_SERVER_DELAY;
    }
    let (found, _) = select_ok(lookups).await?;
    Ok(found)
}

fn resolver_builder(config: ResolverConfig) -> ResolverBuilder<TokioRuntimeProvider> {
    TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
}

#[allow(clippy::disallowed_methods, reason = "a lookup ends in real time")]
async fn lookup(
    mut builder: ResolverBuilder<TokioRuntimeProvider>,
    name: &str,
    limit: Duration,
) -> Result<Vec<SocketAddr>, String> {
    if let Ok(ip) = name.parse() {
        return Ok(vec![SocketAddr::new(ip, 0)]);
    }
    // Given a string, hickory refuses the underscores that some hostnames have.
    let name = DnsName::from_str_relaxed(name).map_err(|_| "invalid hostname".to_owned())?;
    // Keep results cached for the whole lookup, whatever their TTL.
    builder.options_mut().positive_min_ttl = Some(limit);
    let resolver = builder.build().map_err(|error| error.to_string())?;
    let mut dual_stack_lookup = pin!(resolver.lookup_ip(name.clone()));
    // After each wait, settle for one family if its answer has arrived.
    let start = Instant::now();
    let doubling = std::iter::successors(Some(DUAL_STACK_TIMEOUT), |wait| Some(*wait * 2));
    let waits: Vec<Duration> = doubling.take_while(|wait| *wait < limit).chain([limit]).collect();
    for wait in waits {
        let found = match timeout_at(start + wait, dual_stack_lookup.as_mut()).await {
            Ok(found) => found,
            Err(_) => match cached(&resolver, &name) {
                Some(found) => Ok(found),
                None => continue,
            },
        };
        return match found {
            Ok(found) => Ok(found.iter().map(|ip| SocketAddr::new(ip, 0)).collect()),
            Err(error) if error.is_no_records_found() => Err("no such host".to_owned()),
            Err(error) => Err(format!("DNS lookup failed: {error}")),
        };
    }
    Err(format!("DNS lookup timed out after {limit:?}"))
}

/// Returns one family's addresses if they are already cached.
fn cached(resolver: &TokioResolver, name: &DnsName) -> Option<LookupIp> {
    let found = resolver.ipv4_lookup(name.clone()).now_or_never().and_then(Result::ok);
    found.or_else(|| resolver.ipv6_lookup(name.clone()).now_or_never()?.ok()).map(LookupIp::from)
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use hickory_resolver::config::{ConnectionConfig, NameServerConfig};
    use tokio::net::UdpSocket;

    use super::*;

    /// Returns a socket for a fake DNS server, and a config that uses it.
    async fn name_server() -> (UdpSocket, ResolverConfig) {
        let ip = IpAddr::from(Ipv4Addr::LOCALHOST);
        let socket = UdpSocket::bind((ip, 0)).await.unwrap();
        let mut by_udp = ConnectionConfig::udp();
        by_udp.port = socket.local_addr().unwrap().port();
        (socket, ResolverConfig::from_name_servers(vec![NameServerConfig::new(ip, true, vec![by_udp])]))
    }

    /// Responds to queries of one record type and ignores the rest.
    async fn serve(socket: &UdpSocket, record_type: u8, address: &[u8]) {
        let mut query = [0; 512];
        loop {
            let (_, from) = socket.recv_from(&mut query).await.unwrap();
            // The header is followed by the zero-terminated name, the type and the class.
            let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
            if query[end - 3] == record_type {
                // The query's ID, the flags of a successful response, one question and one answer.
                let head = [&query[..2], &[0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]].concat();
                // A pointer to the question's name, the type, class IN, a TTL of zero and the data length.
                let record = [0xc0, 12, 0, record_type, 0, 1, 0, 0, 0, 0, 0, address.len() as u8];
                let response = [&head[..], &query[12..end], &record, address].concat();
                socket.send_to(&response, from).await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn uses_one_family_when_other_times_out() {
        // 1 is the record type A, and 28 is AAAA.
        for (record_type, address) in
            [(1, IpAddr::from([192, 0, 2, 1])), (28, IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1]))]
        {
            let (socket, config) = name_server().await;
            let octets = match address {
                IpAddr::V4(ip) => ip.octets().to_vec(),
                IpAddr::V6(ip) => ip.octets().to_vec(),
            };
            let found = tokio::select! {
                found = lookup(resolver_builder(config), "registry.example.com", LOOKUP_TIMEOUT) => found,
                () = serve(&socket, record_type, &octets) => unreachable!("the fake DNS server never returns"),
            };
            assert_eq!(found, Ok(vec![SocketAddr::new(address, 0)]));
        }
    }

    #[tokio::test]
    async fn waits_for_slow_name_server() {
        let (socket, config) = name_server().await;
        let slow_server = async {
            tokio::time::sleep(Duration::from_millis(2500)).await;
            serve(&socket, 1, &[192, 0, 2, 1]).await;
        };
        let found = tokio::select! {
            found = lookup(resolver_builder(config), "registry.example.com", LOOKUP_TIMEOUT) => found,
            () = slow_server => unreachable!("the fake DNS server never returns"),
        };
        assert_eq!(found, Ok(vec![SocketAddr::from(([192, 0, 2, 1], 0))]));
    }

    #[tokio::test]
    async fn finds_name_that_a_faster_server_denies() {
        let (private, mut config) = name_server().await;
        let (public, public_config) = name_server().await;
        config.name_servers.extend(public_config.name_servers);
        let servers = async {
            let mut query = [0; 512];
            // One query for each family.
            for _ in 0..2 {
                let (length, from) = public.recv_from(&mut query).await.unwrap();
                // The flags of an NXDOMAIN response.
                query[2..4].copy_from_slice(&[0x81, 0x83]);
                public.send_to(&query[..length], from).await.unwrap();
            }
            serve(&private, 1, &[192, 0, 2, 1]).await;
        };
        let options = ResolverOpts::default();
        let found = tokio::select! {
            found = lookup_in_order(&config, &options, "registry.example.com") => found,
            () = servers => unreachable!("the fake DNS server never returns"),
        };
        assert_eq!(found, Ok(vec![SocketAddr::from(([192, 0, 2, 1], 0))]));
    }

    #[tokio::test]
    async fn unresolvable_name_fails_fast() {
        let (_silent, config) = name_server().await;
        for (name, expected) in
            [("my_nas.invalid", "no such host"), ("registry.example.com", "DNS lookup timed out after 600ms")]
        {
            let found = lookup(resolver_builder(config.clone()), name, Duration::from_millis(600)).await;
            assert_eq!(found, Err(expected.to_owned()));
        }
    }

    #[tokio::test]
    async fn resolves_localhost_without_dns_servers() {
        let found = lookup(resolver_builder(ResolverConfig::default()), "localhost", LOOKUP_TIMEOUT).await.unwrap();
        assert!(!found.is_empty() && found.iter().all(|address| address.ip().is_loopback()), "{found:?}");
        assert!(
            lookup(resolver_builder(ResolverConfig::default()), "registry.example.com", LOOKUP_TIMEOUT).await.is_err()
        );
    }
}
