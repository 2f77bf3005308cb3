//! Port forwarding: connects each client connection to a port on the pod's loopback interface. [`protocol`] has the
//! wire formats.

mod protocol;

use std::{
    collections::HashMap,
    fs::File,
    io,
    net::{Ipv4Addr, Ipv6Addr, TcpStream as Socket},
    path::PathBuf,
    thread,
};

use axum::{
    extract::{
        FromRequestParts, Path, Request, State,
        ws::{WebSocket, WebSocketUpgrade},
    },
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::{Bytes, BytesMut};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use nix::sched::{CloneFlags, setns};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{mpsc, oneshot},
    task::{AbortHandle, JoinSet},
};

use self::protocol::{BLOCK_SIZE, ClientEvent, Connection, ForwardTransport, Outgoing};
use super::{KubeletState, query, spdy::Fin};

const SPDY: &str = "SPDY/3.1";
const PROTOCOL: &str = "portforward.k8s.io";
const STREAM_PROTOCOL_HEADER: &str = "x-stream-protocol-version";
/// SPDY inside of a WebSocket.
const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
/// WebSocket subprotocols in which the first byte of each message is the channel.
const CHANNEL_PROTOCOLS: [&str; 2] = ["v4.channel.k8s.io", "channel.k8s.io"];

/// Chunks buffered for a slow reader before backpressure applies.
const CHUNK_CAPACITY: usize = 32;
/// Connections that one client may have open.
const MAX_CONNECTIONS: usize = 512;

pub(super) async fn handle(
    State(kubelet): State<KubeletState>,
    Path((namespace, pod)): Path<(String, String)>,
    request: Request,
) -> Response {
    let name = format!("{namespace}/{pod}");
    let Some(found) = kubelet.pods.get(&namespace, &pod) else {
        return (StatusCode::NOT_FOUND, format!("pod {name} is not on this node")).into_response();
    };
    let uid = found.metadata.uid.as_deref().unwrap_or_default();
    let sandboxes = kubelet.runtime.sandboxes().await.unwrap_or_default();
    let Some(sandbox) = sandboxes.into_iter().find(|sandbox| sandbox.uid == uid) else {
        return (StatusCode::BAD_REQUEST, format!("pod {name} is not running")).into_response();
    };
    accept(request, ForwardTarget { netns: sandbox.netns, name }).await
}

async fn accept(request: Request, target: ForwardTarget) -> Response {
    let refuse = |reason: &str| (StatusCode::BAD_REQUEST, reason.to_owned()).into_response();
    let (mut parts, _) = request.into_parts();
    if parts.headers.get(header::UPGRADE).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(SPDY.as_bytes())) {
        if !offers_port_forward_protocol(&parts.headers) {
            return refuse("x-stream-protocol-version must name portforward.k8s.io");
        }
        let Some(upgrade) = parts.extensions.remove::<OnUpgrade>() else {
            return refuse("this connection cannot be upgraded");
        };
        tokio::spawn(async move {
            match upgrade.await {
                Ok(io) => serve(ForwardTransport::spdy(TokioIo::new(io)), target).await,
                Err(error) => tracing::debug!(%error, "an upgrade failed"),
            }
        });
        let headers = [(header::CONNECTION, "Upgrade"), (header::UPGRADE, SPDY)];
        return (StatusCode::SWITCHING_PROTOCOLS, headers, [(STREAM_PROTOCOL_HEADER, PROTOCOL)]).into_response();
    }
    let query = query(&parts.uri);
    let ports = query.iter().filter(|(key, _)| key == "ports").flat_map(|(_, ports)| ports.split(','));
    let Ok(ports) = ports.map(str::parse).collect::<Result<Vec<u16>, _>>() else {
        return refuse("ports must be numbers");
    };
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut parts, &()).await {
        Ok(upgrade) => upgrade.protocols([TUNNEL_PROTOCOL, CHANNEL_PROTOCOLS[0], CHANNEL_PROTOCOLS[1]]),
        Err(rejection) => return rejection.into_response(),
    };
    match upgrade.selected_protocol().map(|protocol| protocol == TUNNEL_PROTOCOL) {
        None => refuse("the WebSocket subprotocol is not a port-forward protocol"),
        Some(true) => upgrade
            .on_upgrade(|socket: WebSocket| protocol::tunnel(socket, |io| serve(ForwardTransport::spdy(io), target))),
        // Each port takes two channels, and a channel number is one byte.
        Some(false) if ports.is_empty() || ports.len() > usize::from(u8::MAX / 2) => {
            refuse("ports must list between 1 and 127 ports")
        }
        Some(false) => upgrade.on_upgrade(|socket| serve(ForwardTransport::channels(socket, ports), target)),
    }
}

fn offers_port_forward_protocol(headers: &HeaderMap) -> bool {
    let values = headers.get_all(STREAM_PROTOCOL_HEADER).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|offered| offered.trim() == PROTOCOL)
}

/// The pod to forward to.
#[derive(Clone)]
struct ForwardTarget {
    /// `None` with `hostNetwork`.
    netns: Option<PathBuf>,
    /// `namespace/name`, for error messages.
    name: String,
}

impl ForwardTarget {
    /// Connects from a short-lived thread that enters the pod's network namespace.
    async fn dial(&self, port: u16) -> io::Result<TcpStream> {
        let ((sender, receiver), netns) = (oneshot::channel(), self.netns.clone());
        let dial = move || {
            if let Some(netns) = netns {
                setns(File::open(netns)?, CloneFlags::CLONE_NEWNET)?;
            }
            let socket = Socket::connect((Ipv4Addr::LOCALHOST, port));
            let socket = socket.or_else(|error| Socket::connect((Ipv6Addr::LOCALHOST, port)).map_err(|_| error))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        thread::Builder::new().name("port-forward".into()).spawn(move || drop(sender.send(dial())))?;
        let socket =
            receiver.await.unwrap_or_else(|_| Err(io::Error::other("the dial thread exited without a result")))?;
        socket.set_nodelay(true)?;
        TcpStream::from_std(socket)
    }
}

/// A forwarded connection, keyed by its data stream.
struct OpenConnection {
    /// `None` once the client has half-closed.
    input: Option<mpsc::Sender<Bytes>>,
    error_stream: u32,
    task: AbortHandle,
}

/// Serves a session until the client leaves.
async fn serve(ForwardTransport { mut reader, writer }: ForwardTransport, target: ForwardTarget) {
    let (sender, receiver) = mpsc::channel(CHUNK_CAPACITY);
    let writing = tokio::spawn(writer.run(receiver));
    let (mut open, mut connections) = (HashMap::<u32, OpenConnection>::new(), JoinSet::new());
    while let Some(event) = reader.next(&sender).await {
        match event {
            ClientEvent::Open(connection) => {
                while connections.try_join_next().is_some() {}
                open.retain(|_, it| !it.task.is_finished());
                if connections.len() >= MAX_CONNECTIONS {
                    let message = format!("the session already forwards {MAX_CONNECTIONS} connections");
                    finish(&sender, connection, message).await;
                    continue;
                }
                let (input, input_receiver) = mpsc::channel(CHUNK_CAPACITY);
                let task = connections.spawn(connect(target.clone(), connection, input_receiver, sender.clone()));
                open.insert(
                    connection.data_stream,
                    OpenConnection { input: Some(input), error_stream: connection.error_stream, task },
                );
            }
            ClientEvent::Data(stream, data, fin) => {
                let Some(forwarded) = open.get_mut(&stream) else { continue };
                if let Some(input) = forwarded.input.as_ref().filter(|_| !data.is_empty()) {
                    // The pod's side may already have closed, which was reported.
                    let _ = input.send(data).await;
                }
                if fin == Fin::Last {
                    forwarded.input = None;
                }
            }
            ClientEvent::Reset(stream) => {
                let Some(forwarded) = open.remove(&stream).filter(|forwarded| !forwarded.task.is_finished()) else {
                    continue;
                };
                forwarded.task.abort();
                let _ = sender.send(Outgoing::Data(forwarded.error_stream, Bytes::new(), Fin::Last)).await;
            }
        }
    }
    connections.shutdown().await;
    drop(sender);
    let _ = writing.await;
}

/// Relays until both sides close. A half-closed client may keep reading indefinitely: kubectl sends only a FIN when the
/// local connection closes, so there is no way to tell whether it still reads.
async fn connect(
    target: ForwardTarget,
    connection: Connection,
    mut input: mpsc::Receiver<Bytes>,
    sender: mpsc::Sender<Outgoing>,
) {
    let Connection { port, data_stream, .. } = connection;
    let finish = |message: String| finish(&sender, connection, message);
    let (mut read, mut write) = match target.dial(port).await {
        Ok(stream) => stream.into_split(),
        Err(reason) => return finish(format!("error forwarding port {port} to pod {}: {reason}", target.name)).await,
    };
    let to_pod = async {
        while let Some(block) = input.recv().await {
            if write.write_all(&block).await.is_err() {
                break;
            }
        }
        let _ = write.shutdown().await;
    };
    let to_client = async {
        loop {
            let mut block = BytesMut::with_capacity(BLOCK_SIZE);
            match read.read_buf(&mut block).await {
                Ok(1..) if sender.send(Outgoing::Data(data_stream, block.freeze(), Fin::More)).await.is_ok() => {}
                Ok(_) | Err(_) => return finish(String::new()).await,
            }
        }
    };
    tokio::join!(to_pod, to_client);
}

/// Closes both streams of a connection. An empty `error_message` means success.
async fn finish(sender: &mpsc::Sender<Outgoing>, connection: Connection, error_message: String) {
    let _ = sender.send(Outgoing::Data(connection.error_stream, error_message.into(), Fin::Last)).await;
    let _ = sender.send(Outgoing::Data(connection.data_stream, Bytes::new(), Fin::Last)).await;
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{duplex, split},
        net::TcpListener,
    };

    use super::*;
    use crate::server::spdy::{Decoder, Frame};

    fn target() -> ForwardTarget {
        ForwardTarget { netns: None, name: "default/web".to_owned() }
    }

    /// Builds the SPDY frames that open a connection: stream 1 for errors, 3 for data, with uncompressed headers.
    fn open_frames(port: u16) -> Vec<u8> {
        let (mut sent, port) = (Vec::new(), port.to_string());
        for (stream, kind, zlib_header) in [(1_u32, "error", &b"\x78\xbb\xe3\xc6\xa7\xc2"[..]), (3, "data", &b""[..])] {
            let mut plain = 3_u32.to_be_bytes().to_vec();
            for text in ["streamtype", kind, "port", &port, "requestid", "0"] {
                plain.extend((text.len() as u32).to_be_bytes());
                plain.extend(text.bytes());
            }
            let length = plain.len() as u16;
            let length = [length.to_le_bytes(), (!length).to_le_bytes()].concat();
            let head = [&stream.to_be_bytes()[..], &[0; 6], zlib_header, &[0], &length].concat();
            let body = [head, plain, vec![0, 0, 0, 0xff, 0xff]].concat();
            sent.extend([0x80, 3, 0, 1]);
            sent.extend((body.len() as u32).to_be_bytes());
            sent.extend(body);
        }
        sent
    }

    #[tokio::test]
    async fn reset_closes_connection_to_pod() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let (client, server) = duplex(BLOCK_SIZE);
        tokio::spawn(serve(ForwardTransport::spdy(server), target()));
        let (mut reader, mut writer) = split(client);
        writer.write_all(&open_frames(port)).await.expect("sent");
        let (mut pod, _) = listener.accept().await.expect("a connection");
        let endless_writer = async { while pod.write_all(b"y\n").await.is_ok() {} };
        let client_reset = async {
            let (mut decoder, mut was_reset) = (Decoder::default(), false);
            loop {
                match decoder.next().expect("SPDY") {
                    Some(Frame::Data { stream: 1, fin: Fin::Last, .. }) => return,
                    Some(Frame::Data { stream: 3, .. }) if !was_reset => {
                        // RST_STREAM for stream 3, with status CANCEL.
                        writer.write_all(&[0x80, 3, 0, 3, 0, 0, 0, 8, 0, 0, 0, 3, 0, 0, 0, 5]).await.expect("sent");
                        was_reset = true;
                    }
                    Some(_) => {}
                    None => assert_ne!(
                        reader.read_buf(decoder.input_buffer()).await.expect("more"),
                        0,
                        "the server closes the error stream"
                    ),
                }
            }
        };
        tokio::join!(endless_writer, client_reset);
    }

    #[tokio::test]
    async fn half_closed_client_gets_full_response() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let pod = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = Vec::new();
            stream.read_to_end(&mut request).await.expect("a request");
            stream.write_all(&request.repeat(BLOCK_SIZE)).await.expect("a response");
        });
        let ((input, input_receiver), (sender, mut receiver)) =
            (mpsc::channel(CHUNK_CAPACITY), mpsc::channel(CHUNK_CAPACITY));
        input.send(Bytes::from_static(b"hello")).await.expect("capacity");
        drop(input);
        tokio::spawn(connect(target(), Connection { port, data_stream: 3, error_stream: 1 }, input_receiver, sender));
        let mut received = Vec::new();
        while let Some(outgoing) = receiver.recv().await {
            if let Outgoing::Data(3, data, _) = outgoing {
                received.extend_from_slice(&data);
            }
        }
        pod.await.expect("the pod has responded");
        assert_eq!(received, b"hello".repeat(BLOCK_SIZE));
    }
}
