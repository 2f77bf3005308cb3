//! The stand-in for `etcd`. It answers envtest's health check, and tells the API server where to keep its data.

use std::{
    net::SocketAddr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use axum::{extract::Request, http::StatusCode, response::IntoResponse};
use clap::Parser;
use machine::loopback_http;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use utils::connection_limits::Limiter;

use super::{foreign_flags::ForeignFlags, lifetime::Parent};

const STORAGE_PATH: &str = "/minik8s/storage";
/// Half of envtest's default start timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The response holds little more than one path.
const MAX_RESPONSE_BYTES: u64 = 16 << 10;

/// minik8s in place of etcd, for controller-runtime's envtest. It does not serve the etcd API.
#[derive(Parser)]
#[command(name = super::ETCD)]
pub struct Flags {
    /// Directory in which the API server keeps its data.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// URL to listen on.
    #[arg(long, value_name = "URL", value_parser = http_address)]
    listen_client_urls: SocketAddr,
    /// Maximum size of the store; 0 for the default.
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    quota_backend_bytes: usize,
}

impl ForeignFlags for Flags {
    const IGNORED: &[&str] = &[
        "advertise-client-urls",
        "election-timeout",
        "heartbeat-interval",
        "initial-advertise-peer-urls",
        "listen-peer-urls",
        "log-level",
        "log-outputs",
        "logger",
        "name",
        "snapshot-count",
        "unsafe-no-fsync",
    ];
    const FIXED: &[(&str, &[&str])] = &[];
}

#[derive(Serialize, Deserialize)]
pub struct Storage {
    pub etcd_dir: PathBuf,
    pub quota_bytes: Option<usize>,
}

impl Storage {
    /// Asks the stand-in at `address`.
    pub async fn fetch(address: SocketAddr) -> Result<Storage> {
        let mut response = Vec::new();
        let exchange = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(format!("GET {STORAGE_PATH} HTTP/1.0\r\n\r\n").as_bytes()).await?;
            stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await
        };
        tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.context("no response")??;
        let response = String::from_utf8_lossy(&response);
        let storage = response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str::<Storage>(body).ok());
        storage.filter(|storage| is_own_dir(&storage.data_dir())).context(
            "this is not the etcd of `minik8s envtest`, run by this user: start both programs from the same directory",
        )
    }

    /// The API server's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.etcd_dir.join("minik8s")
    }
}

pub async fn run(flags: Flags) -> Result<()> {
    let (parent, address) = (Parent::current(), flags.listen_client_urls);
    let storage = Storage {
        etcd_dir: std::path::absolute(&flags.data_dir).context("--data-dir")?,
        quota_bytes: Some(flags.quota_backend_bytes).filter(|bytes| *bytes > 0),
    };
    ensure!(
        !storage.etcd_dir.join("member").exists(),
        "--data-dir {} holds the data of a real etcd, which minik8s cannot read: use an empty directory",
        flags.data_dir.display()
    );
    let body = serde_json::to_string(&storage).context("--data-dir")?;
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| format!("--listen-client-urls: cannot listen on {address}"))?;
    apiserver::create_private_dir(&storage.data_dir())?;
    let handle = move |request: Request| {
        std::future::ready(match request.uri().path() {
            "/health" => r#"{"health":"true"}"#.into_response(),
            STORAGE_PATH => body.clone().into_response(),
            _ => (StatusCode::NOT_IMPLEMENTED, "minik8s envtest does not serve the etcd API\n").into_response(),
        })
    };
    tokio::select! {
        biased;
        result = parent.stop_requested() => result?,
        () = loopback_http::serve(listener.into(), Limiter::new(loopback_http::LIMITS), handle) => {}
    }
    parent.clean_up(&storage.etcd_dir);
    Ok(())
}

/// Parses `http://HOST:PORT`.
pub fn http_address(text: &str) -> Result<SocketAddr, &'static str> {
    let url = reqwest::Url::parse(text).ok().filter(|url| url.scheme() == "http" && url.path() == "/");
    let address = url.and_then(|url| url.socket_addrs(|| None).ok()?.into_iter().min());
    address.ok_or("expected one URL without TLS, such as http://127.0.0.1:2379")
}

fn is_own_dir(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|dir| dir.is_dir() && dir.uid() == nix::unistd::geteuid().as_raw())
}
