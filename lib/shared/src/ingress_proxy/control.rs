//! The client of the proxy's control socket.
//!
//! Invariant: this protocol works between releases. A request is one byte, and the proxy ignores unknown ones.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::fd::AsRawFd,
    path::Path,
    time::Duration,
};

use api::cluster_api::observations::{IngressFailure, RouteTraffic};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    time::timeout,
};

/// In the run directory.
pub const SOCKET_FILE: &str = "ingress.sock";

// Requests.
pub const FAILURES: u8 = b'f';
pub const METRICS: u8 = b'm';
pub const TRAFFIC: u8 = b'r';
pub const STOP: u8 = b's';
pub const TAKE_OVER: u8 = b't';

/// How long each end waits for the other to send its request or response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Less than the API server waits for a node, so that a hung proxy hides none of the node's other observations.
const FAILURES_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether a process has the ports of the node with this run directory.
pub async fn is_served(run_dir: &Path) -> bool {
    connect(run_dir).await.is_ok()
}

/// Returns the proxy's metrics in the Prometheus text format, or nothing if no proxy answers.
pub async fn metrics(run_dir: &Path) -> String {
    call(run_dir, METRICS).await.unwrap_or_default()
}

/// Returns the recent failures of the proxy's routes, or `None` if it does not answer.
pub async fn failures(run_dir: &Path) -> Option<Vec<IngressFailure>> {
    list(run_dir, FAILURES).await
}

/// Likewise for their recent requests.
pub async fn traffic(run_dir: &Path) -> Option<Vec<RouteTraffic>> {
    list(run_dir, TRAFFIC).await
}

async fn list<T: DeserializeOwned>(run_dir: &Path, request: u8) -> Option<Vec<T>> {
    match timeout(FAILURES_TIMEOUT, call(run_dir, request)).await.ok()? {
        // No proxy runs until a route needs it.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => Some(Vec::new()),
        response => serde_json::from_str(&response.ok()?).ok(),
    }
}

/// Stops the proxy processes of a node whose agent has stopped, and waits until their ports are closed.
pub async fn stop(run_dir: &Path) {
    let _ = call(run_dir, STOP).await;
    // No proxy removes the file at its exit, when it may already be that of a successor.
    let _ = fs::remove_file(run_dir.join(SOCKET_FILE));
}

async fn call(run_dir: &Path, request: u8) -> io::Result<String> {
    let mut stream = connect(run_dir).await?;
    stream.write_u8(request).await?;
    let mut response = String::new();
    timeout(REQUEST_TIMEOUT, stream.read_to_string(&mut response)).await??;
    Ok(response)
}

async fn connect(run_dir: &Path) -> io::Result<UnixStream> {
    let (_dir, path) = socket_path(run_dir)?;
    UnixStream::connect(path).await
}

/// Returns a path that fits the 107 bytes of a socket address. It is valid while the returned directory is open.
pub fn socket_path(run_dir: &Path) -> io::Result<(File, String)> {
    let dir = File::open(run_dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", dir.as_raw_fd());
    Ok((dir, path))
}
