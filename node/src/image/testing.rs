//! Mock servers and process helpers for the image tests.

use std::{process::Command, sync::Arc};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket},
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
};

/// Ends a response head.
pub const CLOSE: &str = "connection: close\r\n\r\n";

/// Starts a fake registry. `respond` gets the head of a request, and returns the response and a number of filler bytes
/// to send after it. The channel reports how many were sent.
pub async fn fake_registry(
    respond: impl Fn(&str) -> (String, usize) + Send + Sync + 'static,
) -> (String, UnboundedReceiver<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let (sent, receiver) = unbounded_channel();
    let handler = Arc::new(respond);
    tokio::spawn(async move {
        loop {
            let Ok((mut stream, _)) = listener.accept().await else { return };
            let (handler, sent) = (Arc::clone(&handler), sent.clone());
            tokio::spawn(async move {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    match stream.read_u8().await {
                        Ok(byte) => request.push(byte),
                        Err(_) => return,
                    }
                }
                let (head, filler_bytes) = handler(&String::from_utf8(request).unwrap());
                if stream.write_all(head.as_bytes()).await.is_err() {
                    return;
                }
                let mut count = 0;
                let block = vec![b'a'; 64 << 10];
                while count < filler_bytes && stream.write_all(&block).await.is_ok() {
                    count += block.len();
                }
                let _ = sent.send(count);
            });
        }
    });
    (host, receiver)
}

/// Builds a response. Each of the `headers` ends with a line break.
pub fn response(status: u16, headers: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} Status\r\n{headers}content-length: {}\r\n{CLOSE}{body}", body.len())
}

/// Returns a socket that refuses connections, and its address.
pub fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let host = socket.local_addr().unwrap().to_string();
    (socket, host)
}

/// Runs the current test again in a new process under `wrapper`, and checks that it passes there. Returns `true` in
/// that process.
pub fn is_rerun_under(wrapper: &[&str]) -> bool {
    const MARKER: &str = "IMAGE_TEST_RERUN";
    if std::env::var_os(MARKER).is_some() {
        return true;
    }
    let thread = std::thread::current();
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(std::env::current_exe().unwrap());
    let output = command.args(["--exact", thread.name().unwrap()]).env(MARKER, "1").output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && stdout.contains(" 1 passed"), "{stdout}{stderr}");
    false
}
