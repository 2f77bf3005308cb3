//! Determines the client behind a trusted proxy, from the PROXY protocol or `X-Forwarded-*` headers. Pure.
//! <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>

use std::net::{IpAddr, SocketAddr};

use api::net::cidr::Cidr;
use http::{HeaderMap, HeaderName};

pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

const V1_SIGNATURE: &[u8] = b"PROXY ";
/// The protocol's limit, including CRLF.
const V1_MAX_LEN: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Addresses take at most 216 bytes; the rest allows for cloud load balancers' TLVs.
const V2_MAX_LEN: usize = 4096;

/// The trusted proxy ranges.
#[derive(Clone, Debug, Default)]
pub struct TrustedProxies(pub Vec<Cidr>);

/// The result of parsing the start of a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum ProxyHeader {
    /// More bytes are needed.
    Incomplete,
    /// There is no PROXY protocol header.
    Absent,
    /// The header's length and client. Health checks have no client.
    Present(usize, Option<IpAddr>),
    Malformed,
}

impl TrustedProxies {
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(ip))
    }

    /// Returns the last untrusted address in `X-Forwarded-For`. Earlier entries could be forged by that client.
    pub fn client(&self, proxy: IpAddr, headers: &HeaderMap) -> IpAddr {
        let mut client = proxy;
        for entry in list_items_reversed(headers, FORWARDED_FOR) {
            let ip = entry.parse().ok().or_else(|| entry.parse().ok().map(|with_port: SocketAddr| with_port.ip()));
            let Some(ip) = ip.filter(|_| self.contains(client)) else { break };
            client = ip.to_canonical();
        }
        client
    }
}

/// Returns whether the client used TLS, according to `X-Forwarded-Proto`.
pub fn is_secure(headers: &HeaderMap) -> Option<bool> {
    list_items_reversed(headers, FORWARDED_PROTO).next().map(|scheme| scheme.eq_ignore_ascii_case("https"))
}

/// Iterates a list header in reverse. Invalid UTF-8 affects only its own item, not those appended by proxies.
fn list_items_reversed(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let items = headers.get_all(name).into_iter().rev().flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    items.map(|item| str::from_utf8(item).unwrap_or_default().trim())
}

impl ProxyHeader {
    pub fn parse(bytes: &[u8]) -> ProxyHeader {
        if bytes.starts_with(V1_SIGNATURE) {
            parse_v1(bytes)
        } else if let Some(rest) = bytes.strip_prefix(V2_SIGNATURE) {
            parse_v2(rest)
        } else if V1_SIGNATURE.starts_with(bytes) || V2_SIGNATURE.starts_with(bytes) {
            ProxyHeader::Incomplete
        } else {
            ProxyHeader::Absent
        }
    }
}

fn parse_v1(bytes: &[u8]) -> ProxyHeader {
    let Some(end) = bytes.windows(2).take(V1_MAX_LEN - 1).position(|pair| pair == b"\r\n") else {
        return if bytes.len() < V1_MAX_LEN { ProxyHeader::Incomplete } else { ProxyHeader::Malformed };
    };
    let words: Vec<&str> = str::from_utf8(&bytes[..end]).unwrap_or_default().split(' ').collect();
    match words[..] {
        [_, "UNKNOWN", ..] => ProxyHeader::Present(end + 2, None),
        [_, "TCP4" | "TCP6", client, _, _, _] => client
            .parse()
            .map_or(ProxyHeader::Malformed, |ip: IpAddr| ProxyHeader::Present(end + 2, Some(ip.to_canonical()))),
        _ => ProxyHeader::Malformed,
    }
}

/// Parses a v2 header after its signature. The `ppp` crate would refuse a LOCAL header with a family and no addresses.
fn parse_v2(bytes: &[u8]) -> ProxyHeader {
    const LOCAL: u8 = 0x20;
    const PROXY: u8 = 0x21;
    const TCP4: u8 = 0x11;
    const TCP6: u8 = 0x21;
    let Some((&[command, family, high, low], rest)) = bytes.split_first_chunk::<4>() else {
        return ProxyHeader::Incomplete;
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    let total_length = V2_SIGNATURE.len() + 4 + length;
    if total_length > V2_MAX_LEN {
        return ProxyHeader::Malformed;
    }
    let Some(addresses) = rest.get(..length) else { return ProxyHeader::Incomplete };
    let client = match (command, family) {
        (PROXY, TCP4) => addresses.first_chunk::<4>().map(|ip| IpAddr::from(*ip)),
        (PROXY, TCP6) => addresses.first_chunk::<16>().map(|ip| IpAddr::from(*ip)),
        (PROXY | LOCAL, _) => return ProxyHeader::Present(total_length, None),
        _ => None,
    };
    client.map_or(ProxyHeader::Malformed, |ip| ProxyHeader::Present(total_length, Some(ip.to_canonical())))
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use http::HeaderValue;

    use super::*;

    #[test]
    fn parses_proxy_protocol_headers() {
        let from = |length, ip: &str| ProxyHeader::Present(length, Some(ip.parse().expect("an address")));
        let v2 = |rest: &[&[u8]]| [V2_SIGNATURE, &rest.concat()].concat();
        let ipv6 = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 7).octets();
        for (bytes, expected) in [
            (b"PROXY TCP4 192.0.2.7 10.0.0.1 5000 80\r\nGET".to_vec(), from(39, "192.0.2.7")),
            (b"PROXY TCP6 ::ffff:192.0.2.7 ::1 5000 80\r\n".to_vec(), from(41, "192.0.2.7")),
            (b"PROXY UNKNOWN\r\n".to_vec(), ProxyHeader::Present(15, None)),
            (b"PROXY TCP4 nobody 10.0.0.1 5000 80\r\n".to_vec(), ProxyHeader::Malformed),
            (b"PROXY TCP4 192.0.2.7\r\n".to_vec(), ProxyHeader::Malformed),
            ([b"PROXY UNKNOWN", &[b' '; 93][..], b"\r\n"].concat(), ProxyHeader::Malformed),
            (v2(&[&[0x21, 0x11, 0, 15], &[192, 0, 2, 7], &[0; 11], b"GET"]), from(31, "192.0.2.7")),
            (v2(&[&[0x21, 0x21, 0, 36], &ipv6, &[0; 20]]), from(52, "fd00::7")),
            (v2(&[&[0x20, 0, 0, 0]]), ProxyHeader::Present(16, None)),
            (v2(&[&[0x21, 0x11, 0, 0]]), ProxyHeader::Malformed),
            (v2(&[&[0x31, 0x11, 0, 0]]), ProxyHeader::Malformed),
            (v2(&[&[0x21, 0x11, 0xff, 0xff]]), ProxyHeader::Malformed),
            (b"PROPFIND / HTTP/1.1\r\n".to_vec(), ProxyHeader::Absent),
            (vec![0x16], ProxyHeader::Absent),
        ] {
            assert_eq!(ProxyHeader::parse(&bytes), expected, "{}", bytes.escape_ascii());
            if let ProxyHeader::Present(length, _) = expected {
                assert!(
                    (0..length).all(|part| ProxyHeader::parse(&bytes[..part]) == ProxyHeader::Incomplete),
                    "every prefix of a header is incomplete"
                );
            }
        }
    }

    #[test]
    fn client_is_last_untrusted_address() {
        let proxies = TrustedProxies(vec!["10.0.0.0/8".parse().expect("a network")]);
        for (lines, expected) in [
            (&[][..], "10.0.0.1"),
            (&["192.0.2.7"], "192.0.2.7"),
            (&["10.9.9.9, 192.0.2.7, 10.0.0.2"], "192.0.2.7"),
            (&["10.9.9.9", "192.0.2.7:5000"], "192.0.2.7"),
            (&["\u{e4}, ::ffff:192.0.2.7"], "192.0.2.7"),
            (&["192.0.2.7, unknown, 10.0.0.2"], "10.0.0.2"),
        ] {
            let line = |line: &&str| (FORWARDED_FOR, HeaderValue::from_bytes(line.as_bytes()).expect("a header"));
            let client = proxies.client([10, 0, 0, 1].into(), &lines.iter().map(line).collect());
            assert_eq!(client.to_string(), expected, "{lines:?}");
        }
        for (value, expected) in [(None, None), (Some("HTTPS"), Some(true)), (Some("https, http"), Some(false))] {
            let headers = value.map(|value| (FORWARDED_PROTO, HeaderValue::from_static(value))).into_iter().collect();
            assert_eq!(is_secure(&headers), expected, "{value:?}");
        }
    }
}
