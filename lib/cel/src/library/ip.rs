//! The Kubernetes IP address library.
//! <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-ip-address-library>

use std::net::IpAddr;

use api::validation::names;

use crate::value::{CallResult, Cel};

pub fn parse_ip(text: &str) -> Result<IpAddr, String> {
    let invalid = || format!("IP Address {text:?} parse error during conversion from string");
    if names::ip(text).is_empty() { text.parse().map_err(|_| invalid()) } else { Err(invalid()) }
}

pub fn call(name: &str, args: &[Cel]) -> CallResult {
    Ok(Some(match (name, args) {
        ("ip", [Cel::String(text)]) => Cel::Ip(parse_ip(text)?),
        ("ip.isCanonical", [Cel::String(text)]) => Cel::Bool(parse_ip(text)?.to_string() == **text),
        ("isIP", [Cel::String(text)]) => Cel::Bool(parse_ip(text).is_ok()),
        ("family", [Cel::Ip(ip)]) => Cel::Int(if ip.is_ipv4() { 4 } else { 6 }),
        ("isUnspecified", [Cel::Ip(ip)]) => Cel::Bool(ip.is_unspecified()),
        ("isLoopback", [Cel::Ip(ip)]) => Cel::Bool(ip.is_loopback()),
        ("isLinkLocalMulticast", [Cel::Ip(ip)]) => Cel::Bool(match ip {
            IpAddr::V4(ip) => ip.octets()[..3] == [224, 0, 0],
            // ff02::/16, ignoring the flag bits.
            IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
        }),
        ("isLinkLocalUnicast", [Cel::Ip(ip)]) => Cel::Bool(is_link_local(*ip)),
        ("isGlobalUnicast", [Cel::Ip(ip)]) => {
            let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
            let is_special = ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local(*ip);
            Cel::Bool(!is_special && !is_broadcast)
        }
        _ => return Ok(None),
    }))
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}
