//! Fuzzes the PROXY protocol and `X-Forwarded-For`.

use ::fuzz::Target;
use http::HeaderValue;

use super::*;

#[test]
fn fuzzed_headers_name_no_forged_client() {
    ::fuzz::run(&[
        Target { name: "PROXY protocol", corpus: proxy_headers, read: read_proxy_header },
        Target { name: "X-Forwarded-For", corpus: address_lists, read: read_address_list },
    ]);
}

fn proxy_headers() -> Vec<Vec<u8>> {
    vec![
        b"PROXY TCP4 192.0.2.7 10.0.0.1 5000 80\r\nGET / HTTP/1.1\r\n\r\n".to_vec(),
        b"PROXY TCP6 fd00::7 ::1 5000 80\r\n".to_vec(),
        b"PROXY UNKNOWN\r\n".to_vec(),
        [V2_SIGNATURE, &[0x21, 0x11, 0, 15], &[7; 15], b"GET"].concat(),
        [V2_SIGNATURE, &[0x21, 0x21, 0, 36], &[7; 36]].concat(),
        [V2_SIGNATURE, &[0x20, 0, 0, 0]].concat(),
    ]
}

/// The listener parses again after each read, so the first result must be final, and come within the size limit.
fn read_proxy_header(input: &[u8]) {
    let expected = ProxyHeader::parse(input);
    let mut is_decided = false;
    for length in 0..=input.len().min(V2_MAX_LEN) {
        let header = ProxyHeader::parse(&input[..length]);
        if let ProxyHeader::Present(header_length, _) = header {
            assert!(is_decided || header_length == length, "the header ends at {length}, not at {header_length}");
        }
        is_decided |= header != ProxyHeader::Incomplete;
        assert!(!is_decided || header == expected, "{header:?} after {length} bytes, but then {expected:?}");
    }
    assert!(is_decided || input.len() < V2_MAX_LEN);
}

fn address_lists() -> Vec<Vec<u8>> {
    ["10.9.9.9, 198.51.100.1:5000,10.0.0.2", "[fd00::1]:80, ::ffff:10.0.0.3", "unknown"].map(Vec::from).into()
}

/// The input is what a client sends, to which a trusted proxy adds the client's address.
fn read_address_list(input: &[u8]) {
    let proxies = TrustedProxies(vec!["10.0.0.0/8".parse().expect("a network")]);
    let proxy = IpAddr::from([10, 0, 0, 1]);
    let client = IpAddr::from([192, 0, 2, 7]);
    let headers = |lines: &[&[u8]]| -> Option<HeaderMap> {
        lines.iter().map(|line| Some((FORWARDED_FOR, HeaderValue::from_bytes(line).ok()?))).collect()
    };
    let Some(forged) = headers(&[input]) else { return };
    assert_eq!(proxies.client(client, &forged), client);
    for appended in [headers(&[input, b"192.0.2.7"]), headers(&[&[input, b", 192.0.2.7"].concat()])] {
        assert_eq!(proxies.client(proxy, &appended.expect("valid headers")), client);
    }
}
