//! Mock servers and process helpers for the image tests.

use std::{process::Command, sync::Arc};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket},
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
};

use super::import::bytes_digest;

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

/// Returns an uncompressed layer with one file, `file`. The current user owns it, so unpacking needs no root.
pub fn layer_with(content: &str) -> String {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_uid(nix::unistd::geteuid().as_raw().into());
    header.set_gid(nix::unistd::getegid().as_raw().into());
    header.set_mtime(1);
    header.set_size(content.len() as u64);
    let mut tar = tar::Builder::new(Vec::new());
    tar.append_data(&mut header, "file", content.as_bytes()).unwrap();
    String::from_utf8(tar.into_inner().unwrap()).unwrap()
}

/// Returns the content of the file of an image that has one [`layer_with`].
pub fn content_of(store: &super::ImageStore, image: &super::Image) -> String {
    std::fs::read_to_string(store.layer_dirs(image)[0].join("file")).unwrap()
}

/// Returns the configuration of an image with these uncompressed layers.
pub fn config_of(layers: &[&str]) -> String {
    let diff_ids: Vec<String> = layers.iter().map(|layer| bytes_digest(layer.as_bytes())).collect();
    serde_json::json!({"rootfs": {"diff_ids": diff_ids}}).to_string()
}

pub fn manifest_of(config: &str, layers: &[&str]) -> String {
    let describe = |text: &str| serde_json::json!({"digest": bytes_digest(text.as_bytes()), "size": text.len()});
    let layers: Vec<_> = layers.iter().map(|layer| describe(layer)).collect();
    serde_json::json!({"config": describe(config), "layers": layers}).to_string()
}

/// Starts a registry that has only these blobs, and returns a name for the manifest.
pub async fn serve_image(manifest: &str, blobs: &[&str]) -> String {
    let manifest = manifest.to_owned();
    let blobs: Vec<String> = blobs.iter().map(|blob| (*blob).to_owned()).collect();
    let respond = move |head: &str| {
        if head.contains("/manifests/") {
            let headers = format!("docker-content-digest: {}\r\n", bytes_digest(manifest.as_bytes()));
            return response(200, &headers, if head.starts_with("HEAD") { "" } else { &manifest });
        }
        let blob = blobs.iter().find(|blob| head.contains(&bytes_digest(blob.as_bytes())));
        blob.map_or_else(|| response(404, "", ""), |blob| response(200, "", blob))
    };
    let (host, _) = fake_registry(move |head| (respond(head), 0)).await;
    format!("{host}/app:latest")
}
