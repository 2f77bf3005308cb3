//! Fuzzes what a pod answers to a probe.

use ::fuzz::Target;
use k8s_openapi::api::core::v1::Container;
use serde_json::json;
use tokio::runtime::Builder;

use super::*;

/// What the kubelet reads of a body.
const BODY_BYTES: usize = 10 << 10;

#[test]
fn fuzzed_responses_are_read_within_bounds() {
    ::fuzz::run(&[
        Target { name: "probe responses", corpus: responses, read: read_response },
        Target { name: "probe bodies", corpus: responses, read: read_framed_body },
        Target { name: "probe redirects", corpus: locations, read: read_location },
    ]);
}

/// Returns the status, location and body, read in pieces of this size.
fn parse(input: &[u8], read_size: usize) -> Option<(u16, Option<String>, Option<Vec<u8>>)> {
    let mut stream = BufReader::with_capacity(read_size, input);
    Builder::new_current_thread().build().expect("a runtime").block_on(async {
        let head = response::read_head(&mut stream).await.ok()?;
        Some((head.status, head.location, response::read_body(&mut stream, head.framing).await.ok()))
    })
}

fn responses() -> Vec<Vec<u8>> {
    let responses = [
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\nA: b\r\n c\r\n\r\nok",
        "HTTP/1.1 500\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nno\r\nA\r\n0123456789\r\n0\r\n\r\n",
        "HTTP/1.0  302 Found\nLocation: /a\n\nmoved",
    ];
    responses.map(Vec::from).into()
}

fn read_response(input: &[u8]) {
    let whole = parse(input, input.len().max(1));
    assert_eq!(parse(input, 1), whole);
    if let Some((_, _, Some(body))) = whole {
        assert!(body.len() <= BODY_BYTES);
    }
}

/// Sends the input as a body, in each framing.
fn read_framed_body(body: &[u8]) {
    let chunk = |data: &[u8]| [format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat();
    let chunks: Vec<u8> = body.split_inclusive(|byte| *byte == b'\n').chain([&b""[..]]).flat_map(chunk).collect();
    let length = format!("Content-Length: {}", body.len());
    for (header, framed) in [(length.as_str(), body), ("Transfer-Encoding: chunked", &chunks), ("A: b", body)] {
        let sent = [format!("HTTP/1.1 200 OK\r\n{header}\r\n\r\n").as_bytes(), framed].concat();
        assert_eq!(parse(&sent, 64), Some((200, None, Some(body[..body.len().min(BODY_BYTES)].to_vec()))), "{header}");
    }
}

fn locations() -> Vec<Vec<u8>> {
    ["../a b?c=d e#f", "https://user@pod.test:8443/a", "//other.test/a", "http:a\\b"].map(Vec::from).into()
}

/// A redirect must neither lead the node to another host, nor add to the request. Nothing is sent.
fn read_location(input: &[u8]) {
    let action = serde_json::from_value(json!({"host": "pod.test", "port": 80, "path": "/a/b"})).expect("an action");
    let request = Request::new(&action, &Container::default(), None, "kube-probe").expect("a request");
    let Ok(Some(next)) = request.redirected(&String::from_utf8_lossy(input)) else { return };
    assert_eq!(next.address.host, request.address.host);
    let [before, after] = [request, next].map(|request| request.encode().expect("a message"));
    let count = |message: &str| message.matches(|next: char| next == ' ' || next.is_control()).count();
    assert!(after.starts_with("GET /") && count(&after) == count(&before), "{after:?}");
}
