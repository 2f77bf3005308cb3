//! The Kubernetes CIDR library.
//! <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-cidr-library>

use api::{net::cidr, validation::names};
use ipnet::IpNet;

use super::ip::parse_ip;
use crate::value::{CallResult, Cel};

fn parse_cidr(text: &str) -> Result<IpNet, String> {
    // `names::ip` returns an error for an IPv4-mapped IPv6 address.
    let parsed = cidr::parse_strict(text).filter(|network| names::ip(&network.addr().to_string()).is_empty());
    parsed.ok_or_else(|| format!("network address {text:?} parse error during conversion from string"))
}

pub fn call(name: &str, args: &[Cel]) -> CallResult {
    Ok(Some(match (name, args) {
        ("cidr", [Cel::String(text)]) => Cel::Network(parse_cidr(text)?),
        ("isCIDR", [Cel::String(text)]) => Cel::Bool(parse_cidr(text).is_ok()),
        ("containsIP", [Cel::Network(cidr), Cel::Ip(ip)]) => Cel::Bool(cidr.contains(ip)),
        ("containsIP", [Cel::Network(cidr), Cel::String(text)]) => Cel::Bool(cidr.contains(&parse_ip(text)?)),
        ("containsCIDR", [Cel::Network(cidr), Cel::Network(rhs)]) => Cel::Bool(cidr.contains(rhs)),
        ("containsCIDR", [Cel::Network(cidr), Cel::String(text)]) => Cel::Bool(cidr.contains(&parse_cidr(text)?)),
        ("ip", [Cel::Network(cidr)]) => Cel::Ip(cidr.addr()),
        ("masked", [Cel::Network(cidr)]) => Cel::Network(cidr.trunc()),
        ("prefixLength", [Cel::Network(cidr)]) => Cel::Int(cidr.prefix_len().into()),
        _ => return Ok(None),
    }))
}
