//! Validates `--api-vip` against the other flags and the machine.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use netdata::{Cidr, Dual, Family, vip::Unusable};

use crate::{cli::flags::Networks, wiring::config::Config};

/// Changes nothing.
pub async fn validate(ips: Dual<IpAddr>, config: &Config, node: Option<&node::Config>) -> Result<()> {
    let node_ips = node.and_then(|node| node.node_ips).into_iter().flat_map(Dual::iter);
    let own_ips: Vec<IpAddr> = node_ips.chain(config.advertise_address).collect();
    for ip in ips.iter() {
        let flag = || format!("--api-vip {ip}");
        check_flags(ip, config.bind, &own_ips, &config.networks).with_context(flag)?;
        match netdata::vip::check(ip).await.with_context(flag)? {
            None => {}
            // An existing server may start before its network does. It logs the problem and retries.
            Some(Unusable::OffSubnet) if !config.is_first_start() => {}
            Some(reason) => return Err(reason).with_context(flag),
        }
    }
    Ok(())
}

fn check_flags(ip: IpAddr, bind: SocketAddr, own_ips: &[IpAddr], networks: &Networks) -> Result<()> {
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let is_special = ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() || is_link_local;
    ensure!(!is_special && ip == ip.to_canonical(), "must be an unused unicast address in the servers' subnet");
    ensure!(!own_ips.contains(&ip), "it moves between servers, so it cannot be --advertise-address or --node-ip");
    let mut has_ipv6 = false;
    for (flag, cidrs) in [("cluster-cidr", &networks.cluster_cidr), ("service-cidr", &networks.service_cidr)] {
        for cidr in cidrs.parse().into_iter().flat_map(Dual::<Cidr>::iter) {
            ensure!(!cidr.contains(ip), "it is within --{flag} {cidr}");
            has_ipv6 |= cidr.base().is_ipv6();
        }
    }
    ensure!(!networks.pool().is_ok_and(|pool| pool.contains(ip)), "it is within --load-balancer-pool");
    // In a cluster with IPv6, 0.0.0.0 stands for both families.
    let is_listening = bind.ip().is_unspecified() && (ip.is_ipv4() || bind.is_ipv6() || has_ipv6);
    let wildcard = SocketAddr::new(Family::of(ip).unspecified(), bind.port());
    ensure!(is_listening, "--bind {bind} does not listen on it: set --bind {wildcard}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_conflicts_with_other_flags() {
        let networks = Networks {
            cluster_cidr: "10.244.0.0/16".to_owned(),
            service_cidr: "10.96.0.0/16".to_owned(),
            cluster_dns: IpAddr::from([10, 96, 0, 10]),
            cluster_domain: apiserver::DEFAULT_CLUSTER_DOMAIN.to_owned(),
            service_node_port_range: Default::default(),
            load_balancer_pool: vec!["10.0.0.240-10.0.0.250".parse().unwrap()],
        };
        for (ip, bind, expected) in [
            ("10.0.0.100", "0.0.0.0:6443", "accepted"),
            ("fd00::100", "[::]:6443", "accepted"),
            ("fd00::100", "0.0.0.0:6443", "set --bind [::]:6443"),
            ("10.0.0.100", "10.0.0.1:443", "set --bind 0.0.0.0:443"),
            ("10.0.0.1", "0.0.0.0:6443", "--advertise-address"),
            ("10.96.0.7", "0.0.0.0:6443", "--service-cidr"),
            ("10.0.0.241", "0.0.0.0:6443", "--load-balancer-pool"),
            ("127.0.0.2", "0.0.0.0:6443", "unicast"),
            ("fe80::1", "[::]:6443", "unicast"),
        ] {
            let own_ips = [IpAddr::from([10, 0, 0, 1])];
            let result = check_flags(ip.parse().unwrap(), bind.parse().unwrap(), &own_ips, &networks);
            let outcome = result.map_or_else(|error| error.to_string(), |()| "accepted".to_owned());
            assert!(outcome.contains(expected), "{ip} with {bind}: {outcome}");
        }
    }
}
