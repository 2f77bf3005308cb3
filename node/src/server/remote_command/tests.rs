use super::*;

#[test]
fn messages_name_their_channel() {
    let size = |width, height| Some(ClientInput::Resize(Size { width, height }));
    for (message, expected) in [
        (&b"\0ab"[..], Some(ClientInput::Stdin(Bytes::from_static(b"ab")))),
        (b"\x04{\"Width\":80,\"Height\":24}\n", size(80, 24)),
        (b"\x04{\"Width\":80,\"Height\":24}\n{\"Width\":81,\"Height\":25}\n", size(81, 25)),
        (b"\x04nonsense", None),
        (b"\xff\0", Some(ClientInput::StdinEnd)),
        (b"\xff\x01", None),
        (b"\x01from a client", None),
        (b"", None),
    ] {
        assert_eq!(decode_message(MessageEncoding::Plain, &Bytes::from_static(message)), expected, "{message:?}");
    }
    for (message, expected) in [
        (&b"0YWI="[..], Some(ClientInput::Stdin(Bytes::from_static(b"ab")))),
        (b"0", Some(ClientInput::Stdin(Bytes::new()))),
        (b"4eyJXaWR0aCI6ODAsIkhlaWdodCI6MjR9", size(80, 24)),
        (b"0!", None),
        (b"\0YWI=", None),
        (b"", None),
    ] {
        assert_eq!(decode_message(MessageEncoding::Base64, &Bytes::from_static(message)), expected, "{message:?}");
    }
}

#[test]
fn rejects_out_of_range_terminal_sizes() {
    for (data, is_valid) in [
        ("{\"Width\":65535,\"Height\":0}", true),
        ("{\"Width\":65536,\"Height\":24}", false),
        ("{\"Width\":-1,\"Height\":24}", false),
        ("{\"Width\":80}", false),
        ("{\"Width\":1e99,\"Height\":24}", false),
    ] {
        assert_eq!(ClientInput::resize(data.as_bytes()).is_some(), is_valid, "{data}");
    }
}

/// A hand-written WebSocket client that exposes every frame.
struct Client {
    io: tokio::io::DuplexStream,
}

impl Client {
    /// Connects to a server that sends "hello", echoes stdin until it receives "end", then fails with the message "no".
    async fn connect_to_echo(protocol: &str) -> Client {
        Client::connect_to_slow_echo(protocol, Duration::ZERO).await
    }

    async fn connect_to_slow_echo(protocol: &str, start_time: Duration) -> Client {
        let (mut io, server) = tokio::io::duplex(4096);
        let echo = move |upgrade: Upgrade| async move {
            upgrade.accept(move |mut remote| async move {
                remote.wait_for_start(tokio::time::sleep(start_time)).await;
                remote.send(Channel::Stdout, b"hello").await.expect("sent");
                loop {
                    match remote.receive().await.expect("input") {
                        ClientInput::Stdin(data) if *data == *b"end" => break,
                        ClientInput::Stdin(data) => remote.send(Channel::Stdout, &data).await.expect("sent"),
                        other => panic!("{other:?}"),
                    }
                }
                remote.end("{\"status\":\"Failure\",\"message\":\"no\"}").await;
            })
        };
        let routes = axum::Router::new().route("/", axum::routing::get(echo));
        tokio::spawn(async move {
            let service = hyper_util::service::TowerToHyperService::new(routes);
            let http = hyper::server::conn::http1::Builder::new();
            http.serve_connection(TokioIo::new(server), service).with_upgrades().await
        });
        let request = format!(
            "GET / HTTP/1.1\r\nhost: n\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                 sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nsec-websocket-protocol: {protocol}\r\n\r\n"
        );
        io.write_all(request.as_bytes()).await.expect("sent");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(io.read_u8().await.expect("a response"));
        }
        let head = String::from_utf8(head).expect("text");
        assert!(head.starts_with("HTTP/1.1 101") && head.contains(protocol), "{head}");
        Client { io }
    }

    async fn send(&mut self, opcode: u8, data: &[u8]) {
        // Client frames must be masked. An all-zero mask leaves the payload unchanged.
        let mut frame = vec![0x80 | opcode];
        match u8::try_from(data.len()) {
            Ok(length @ ..126) => frame.push(0x80 | length),
            _ => {
                frame.push(0x80 | EXTENDED_LENGTH);
                frame.extend(u64::try_from(data.len()).expect("a length").to_be_bytes());
            }
        }
        frame.extend([0; 4]);
        frame.extend_from_slice(data);
        self.io.write_all(&frame).await.expect("sent");
    }

    /// Returns the next frame, replying to pings.
    async fn receive(&mut self) -> (u8, Vec<u8>) {
        loop {
            match self.frame().await {
                (PING, _) => self.send(PONG, b"").await,
                frame => return frame,
            }
        }
    }

    async fn frame(&mut self) -> (u8, Vec<u8>) {
        let opcode = self.io.read_u8().await.expect("a frame") & 0x0f;
        let length = match self.io.read_u8().await.expect("a length") {
            EXTENDED_LENGTH => self.io.read_u64().await.expect("a length"),
            length => length.into(),
        };
        let mut data = vec![0; usize::try_from(length).expect("a length")];
        self.io.read_exact(&mut data).await.expect("a frame");
        (opcode, data)
    }
}

/// The length marker that announces a 64-bit payload length.
const EXTENDED_LENGTH: u8 = 127;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE_FRAME: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

#[tokio::test]
async fn accepts_text_and_binary_messages() {
    for protocol in ["v5.channel.k8s.io", "v4.channel.k8s.io", "channel.k8s.io"] {
        let mut client = Client::connect_to_echo(protocol).await;
        assert_eq!(client.receive().await, (BINARY, b"\x01hello".to_vec()));
        client.send(TEXT, b"\0text").await;
        assert_eq!(client.receive().await, (BINARY, b"\x01text".to_vec()));
        client.send(BINARY, b"\0bytes").await;
        assert_eq!(client.receive().await, (BINARY, b"\x01bytes".to_vec()));
        client.send(TEXT, b"\0end").await;
        let status =
            if protocol.starts_with('v') { &b"\x03{\"status\":\"Failure\",\"message\":\"no\"}"[..] } else { b"\x03no" };
        assert_eq!(client.receive().await, (BINARY, status.to_vec()));
        assert_eq!(client.receive().await.0, CLOSE_FRAME);
    }
}

#[tokio::test]
async fn accepts_large_stdin_message() {
    let mut client = Client::connect_to_echo("v4.channel.k8s.io").await;
    assert_eq!(client.receive().await, (BINARY, b"\x01hello".to_vec()));
    let mut file = vec![b'x'; 20 << 20];
    // The first byte is the channel: sent on stdin (0), echoed on stdout (1).
    file[0] = 0;
    client.send(BINARY, &file).await;
    file[0] = 1;
    assert!(client.receive().await == (BINARY, file));
}

#[tokio::test]
async fn base64_protocol_uses_text_messages() {
    let mut client = Client::connect_to_echo("base64.channel.k8s.io").await;
    // After the channel digit, the payloads decode to "hello", "ab", "end" and "no".
    assert_eq!(client.receive().await, (TEXT, b"1aGVsbG8=".to_vec()));
    client.send(TEXT, b"0YWI=").await;
    assert_eq!(client.receive().await, (TEXT, b"1YWI=".to_vec()));
    client.send(TEXT, b"0ZW5k").await;
    assert_eq!(client.receive().await, (TEXT, b"3bm8=".to_vec()));
    assert_eq!(client.receive().await.0, CLOSE_FRAME);
}

/// Measures the time to first output for a client that sends its pong after `pong_delay`, or never.
async fn time_to_first_output(pong_delay: Option<Duration>) -> Duration {
    let mut client = Client::connect_to_echo("v5.channel.k8s.io").await;
    let upgraded = Instant::now();
    assert_eq!(client.frame().await.0, PING);
    if let Some(pong_delay) = pong_delay {
        tokio::time::sleep(pong_delay).await;
        client.send(PONG, b"").await;
    }
    assert_eq!(client.frame().await, (BINARY, b"\x01hello".to_vec()));
    upgraded.elapsed()
}

#[test]
fn output_delay_is_capped_for_distant_clients() {
    for (rtt, expected_millis) in [(0, 4), (1, 4), (5, 20), (50, 100), (400, 450)] {
        assert_eq!(output_delay(Duration::from_millis(rtt)), Duration::from_millis(expected_millis), "{rtt} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn delays_output_until_client_is_ready() {
    assert!(MIN_OUTPUT_DELAY <= Duration::from_millis(5), "an exec must not become slower than that");
    let quick = time_to_first_output(Some(Duration::ZERO)).await;
    // The delay began slightly before the client saw the upgrade.
    assert!(quick >= MIN_OUTPUT_DELAY - Duration::from_millis(2), "{quick:?}");
    let slow = time_to_first_output(Some(Duration::from_millis(60))).await;
    // 60 ms plus `MAX_EXTRA_DELAY`, less the same 2 ms.
    assert!(slow >= Duration::from_millis(108), "{slow:?}");
    let without_pong = time_to_first_output(None).await;
    assert!(without_pong >= super::PONG_TIMEOUT - Duration::from_millis(50), "{without_pong:?}");
    // Sending input ends the delay.
    let mut client = Client::connect_to_echo("v5.channel.k8s.io").await;
    let upgraded = Instant::now();
    assert_eq!(client.frame().await.0, PING);
    client.send(BINARY, b"\0there").await;
    assert_eq!(client.frame().await, (BINARY, b"\x01hello".to_vec()));
    assert_eq!(client.frame().await, (BINARY, b"\x01there".to_vec()));
    assert!(upgraded.elapsed() < super::PONG_TIMEOUT, "{:?}", upgraded.elapsed());
}

#[tokio::test(start_paused = true)]
async fn slow_start_does_not_delay_output_further() {
    let start_time = Duration::from_millis(20);
    let mut client = Client::connect_to_slow_echo("v5.channel.k8s.io", start_time).await;
    let upgraded = Instant::now();
    assert_eq!(client.receive().await, (BINARY, b"\x01hello".to_vec()));
    assert!(upgraded.elapsed() < start_time + MIN_OUTPUT_DELAY, "{:?}", upgraded.elapsed());
}

#[test]
fn derives_channels_from_query() {
    use Channel::{Error, Resize, Stderr, Stdin, Stdout};
    for (requested, expected) in [
        (&["stdout", "stderr"][..], &[Stdout, Stderr, Error][..]),
        (&["stdin", "stdout", "stderr"], &[Stdin, Stdout, Stderr, Error]),
        (&["stdin", "stdout", "stderr", "tty"], &[Stdin, Stdout, Error, Resize]),
        (&[], &[Error]),
    ] {
        assert_eq!(expected_channels(|name| requested.contains(&name)), expected, "{requested:?}");
    }
}

#[test]
fn protocols_come_in_one_header_or_in_many() {
    let headers = |values: &[&'static str]| -> HeaderMap {
        values.iter().map(|v| (STREAM_PROTOCOL_HEADER.parse().unwrap(), v.parse().unwrap())).collect()
    };
    assert!(offers(&headers(&["v5.channel.k8s.io, v4.channel.k8s.io"]), SPDY_PROTOCOL));
    assert!(offers(&headers(&["v5.channel.k8s.io", "v4.channel.k8s.io"]), SPDY_PROTOCOL));
    assert!(!offers(&headers(&["v3.channel.k8s.io", "v2.channel.k8s.io"]), SPDY_PROTOCOL));
    assert!(!offers(&headers(&[]), SPDY_PROTOCOL));
}

/// Decodes and concatenates hex-encoded SPDY frames.
fn frames(hex: &[&str]) -> Vec<u8> {
    crate::server::spdy::decode_hex(&hex.concat())
}

#[tokio::test]
async fn serves_recorded_kubectl_session() {
    use crate::server::spdy::KUBECTL_FRAMES;
    let (mut client, server) = tokio::io::duplex(4096);
    let mut streams = Streams::new(server);
    client.write_all(&frames(&KUBECTL_FRAMES[..4])).await.unwrap();
    streams.accept_streams(&expected_channels(|name| name != "tty")).await.unwrap();
    // Four SYN_REPLY frames. The first is for stream 1, and is longer because it carries the zlib header.
    let mut replies = [0; 32 + 3 * 26];
    client.read_exact(&mut replies).await.unwrap();
    assert_eq!(replies[..12], frames(&["800300020000001800000001"]));

    // A SYN_STREAM for an extra stream 9, then PING 11. Both are replied to before the next read.
    client.write_all(&frames(&["800300010000001500000009000000000000c229975a5404000000ffff"])).await.unwrap();
    client.write_all(&frames(&["80030006000000040000000b"])).await.unwrap();
    client.write_all(&frames(&KUBECTL_FRAMES[4..6])).await.unwrap();
    assert_eq!(streams.receive().await.unwrap(), ClientInput::Stdin(Bytes::from_static(b"hello\n")));
    assert_eq!(streams.receive().await.unwrap(), ClientInput::StdinEnd);
    streams.send(Channel::Stdout, b"ok").await.unwrap();
    // RST_STREAM (REFUSED_STREAM) for stream 9, the reply to PING 11, and DATA "ok" on stream 5 (stdout).
    let expected = frames(&["80030003000000080000000900000003", "80030006000000040000000b", "00000005000000026f6b"]);
    let mut responses = vec![0; expected.len()];
    client.read_exact(&mut responses).await.unwrap();
    assert_eq!(responses, expected);

    client.write_all(&frames(&KUBECTL_FRAMES[6..])).await.unwrap();
    Remote::Spdy(streams).end("{}").await;
    let mut end = Vec::new();
    client.read_to_end(&mut end).await.unwrap();
    // Empty DATA frames with FIN for stdin (3), stdout (5), stderr (7) and the error stream (1).
    let fins = ["0000000301000000", "0000000501000000", "0000000701000000", "0000000101000000"];
    // DATA "{}" on the error stream, the FINs, and GOAWAY with last stream 7.
    assert_eq!(end, frames(&[&["00000001000000027b7d"], &fins[..], &["80030007000000080000000700000000"]].concat()));
}

#[tokio::test]
async fn rejects_data_before_streams_are_open() {
    use crate::server::spdy::KUBECTL_FRAMES;
    let (mut client, server) = tokio::io::duplex(4096);
    let mut streams = Streams::new(server);
    client.write_all(&frames(&[KUBECTL_FRAMES[0], KUBECTL_FRAMES[1], KUBECTL_FRAMES[4]])).await.unwrap();
    assert!(streams.accept_streams(&expected_channels(|name| name != "tty")).await.is_err());
}
