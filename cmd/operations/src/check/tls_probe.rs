//! Probes whether a TLS server accepts old protocol versions or weak ciphers. rustls cannot offer those, so this module
//! builds the ClientHello by hand (RFC 5246).

use std::{io, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Protocol versions as encoded on the wire.
pub const TLS_1_1: u16 = 0x0302;
pub const TLS_1_2: u16 = 0x0303;

/// Cipher suites with CBC, 3DES or static RSA key exchange.
const WEAK_CIPHERS: [u16; 15] = [
    0xc009, 0xc00a, 0xc013, 0xc014, 0xc023, 0xc024, 0xc027, 0xc028, 0x002f, 0x0035, 0x003c, 0x003d, 0x009c, 0x009d,
    0x000a,
];
const HANDSHAKE_RECORD_TYPE: u8 = 22;

/// Whether the server at `HOST:PORT` continues a handshake that offers at most `version` and only weak ciphers.
pub async fn accepts_weak_handshake(address: &str, version: u16) -> io::Result<bool> {
    let probe = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&client_hello(version)).await?;
        let mut record_type = [0];
        // A closed connection is a rejection, like an alert.
        let read = stream.read(&mut record_type).await.unwrap_or(0);
        Ok(read == 1 && record_type[0] == HANDSHAKE_RECORD_TYPE)
    };
    timeout(PROBE_TIMEOUT, probe).await.map_err(io::Error::from)?
}

/// Encodes a ClientHello.
fn client_hello(version: u16) -> Vec<u8> {
    let list =
        |numbers: &[u16]| length_prefixed(&numbers.iter().flat_map(|number| number.to_be_bytes()).collect::<Vec<u8>>());
    // Extension 10, supported groups: X25519, P-256 and P-384. Extension 11, point formats: uncompressed. Extension 13,
    // signature algorithms: ECDSA and RSA with SHA-256, RSA with SHA-1.
    let extensions = [
        [&[0, 10][..], &length_prefixed(&list(&[0x001d, 0x0017, 0x0018]))].concat(),
        vec![0, 11, 0, 2, 1, 0],
        [&[0, 13][..], &length_prefixed(&list(&[0x0403, 0x0804, 0x0401, 0x0201]))].concat(),
    ];
    // The random can be zero, as no session is established. It is followed by an empty session ID, the cipher suites
    // and null compression.
    let body = [
        &version.to_be_bytes()[..],
        &[0; 32],
        &[0],
        &list(&WEAK_CIPHERS),
        &[1, 0],
        &length_prefixed(&extensions.concat()),
    ]
    .concat();
    // Message type 1 (ClientHello), then a three-byte length whose first byte is zero. The record header has version
    // 3.1 (TLS 1.0).
    let message = [&[1, 0][..], &length_prefixed(&body)].concat();
    [&[HANDSHAKE_RECORD_TYPE, 3, 1][..], &length_prefixed(&message)].concat()
}

/// Prefixes `bytes` with their two-byte length.
fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes()[..], bytes].concat()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn client_hello_lengths_are_consistent() {
        let hello = client_hello(TLS_1_1);
        let length = |offset: usize| usize::from(u16::from_be_bytes([hello[offset], hello[offset + 1]]));
        assert_eq!((hello[..3].to_vec(), length(3)), (vec![22, 3, 1], hello.len() - 5));
        assert_eq!((hello[5], hello[6], length(7)), (1, 0, hello.len() - 9));
        assert_eq!(hello[9..11], TLS_1_1.to_be_bytes());
        assert_eq!(length(44), 2 * WEAK_CIPHERS.len());
        let extensions = 46 + 2 * WEAK_CIPHERS.len() + 2;
        assert_eq!(length(extensions), hello.len() - extensions - 2);
    }

    #[tokio::test]
    async fn only_a_handshake_response_counts_as_accepted() {
        for (response, want) in [(&[22, 3, 3][..], true), (&[21, 3, 3, 0, 2, 2, 70], false), (&[], false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address").to_string();
            let served = async {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                stream.read_exact(&mut vec![0; client_hello(TLS_1_1).len()]).await.expect("read the ClientHello");
                stream.write_all(response).await.expect("answered");
            };
            let (accepted, ()) = tokio::join!(accepts_weak_handshake(&address, TLS_1_1), served);
            assert_eq!(accepted.expect("probe the server"), want, "{response:?}");
        }
    }
}
