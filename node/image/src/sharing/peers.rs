//! Downloads blobs from the kubelet API of other nodes.
//!
//! A peer's serving certificate is not verified, since only servers trust its CA. A request contains only a digest,
//! which authenticates the response.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use api::{conditions, util::hollow::HOLLOW_AGENT_LABEL};
use client::{Client, object};
use futures_util::{StreamExt, stream::FuturesUnordered};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use sha2::{Digest, Sha256};
use tokio::{
    io::AsyncWriteExt,
    time::{Instant, timeout, timeout_at},
};
use utils::with_causes;

use super::{BlobKind, cluster_import::KnownImports};
use crate::{Reference, size_limits::Budget};

/// Nodes that are asked for one blob, all at once.
const MAX_CANDIDATES: usize = 8;
/// Downloads that are tried for one blob.
const MAX_ATTEMPTS: usize = 2;
/// How long a node that failed is not asked for layers.
const BACKOFF: Duration = Duration::from_secs(60);
/// Bytes that must arrive per [`Timeouts::progress`].
const MIN_PROGRESS_BYTES: u64 = 4 << 20;

struct Timeouts {
    /// Until a node says whether it has the blob.
    probe: Duration,
    progress: Duration,
}

/// Short for a layer, which the registry has too. An archive has no other source.
fn timeouts(kind: BlobKind) -> Timeouts {
    match kind {
        BlobKind::Layer => Timeouts { probe: Duration::from_secs(1), progress: Duration::from_secs(4) },
        BlobKind::Archive => Timeouts { probe: Duration::from_secs(5), progress: Duration::from_secs(60) },
    }
}

pub struct Peers {
    pub(super) client: Client,
    pub(super) known_imports: KnownImports,
    /// When each archive last failed to download, by digest.
    pub(super) lost_archives: Mutex<HashMap<String, Instant>>,
    node: String,
    /// Returns the node's client certificate and key as one PEM.
    read_identity: Box<dyn Fn() -> Option<Vec<u8>> + Send + Sync>,
    failed_at: Mutex<HashMap<SocketAddr, Instant>>,
}

impl Peers {
    pub fn new(
        client: Client,
        node: String,
        read_identity: impl Fn() -> Option<Vec<u8>> + Send + Sync + 'static,
    ) -> Peers {
        Peers {
            client,
            known_imports: KnownImports::default(),
            lost_archives: Mutex::default(),
            node,
            read_identity: Box::new(read_identity),
            failed_at: Mutex::default(),
        }
    }

    /// Writes a verified blob of `image` to `path`. Returns `false` if no node delivers it.
    pub async fn download(&self, image: &Reference, kind: BlobKind, digest: &str, size: u64, path: &Path) -> bool {
        let (nodes, limits) = (self.client.cache::<Node>(), timeouts(kind));
        if kind == BlobKind::Archive {
            let _ = timeout(limits.probe, nodes.synced()).await;
        }
        let mut peers = candidates(&nodes.list(), &self.node, &image.name());
        peers.truncate(MAX_CANDIDATES);
        {
            let mut failed_at = self.failed_at.lock();
            failed_at.retain(|_, time| time.elapsed() < BACKOFF);
            peers.retain(|peer| kind == BlobKind::Archive || !failed_at.contains_key(peer));
        }
        let Some(http) = peers.first().and_then(|_| self.http_client()) else { return false };
        let url = |peer: SocketAddr| format!("https://{peer}/images/shared/{}/{digest}", kind.name());
        let probe = |peer: SocketAddr| {
            let response = http.head(url(peer)).timeout(limits.probe).send();
            async move { (peer, response.await.map(|response| response.status().is_success())) }
        };
        for _ in 0..MAX_ATTEMPTS {
            let mut probes: FuturesUnordered<_> = peers.iter().copied().map(probe).collect();
            let peer = loop {
                let Some((peer, has_blob)) = probes.next().await else { return false };
                peers.retain(|other| *other != peer);
                match has_blob {
                    Ok(true) => break peer,
                    Ok(false) => {}
                    Err(_) => self.back_off(peer),
                }
            };
            drop(probes);
            match receive(http.get(url(peer)), limits.progress, digest, size, path).await {
                Ok(()) => {
                    tracing::info!(%image, digest, %peer, "downloaded image content from another node");
                    return true;
                }
                Err(error) => {
                    tracing::warn!(error, digest, %peer, "failed to download image content from another node");
                    self.back_off(peer);
                }
            }
        }
        false
    }

    fn back_off(&self, peer: SocketAddr) {
        self.failed_at.lock().insert(peer, Instant::now());
    }

    /// Reads the node's certificate each time, because it is rotated.
    fn http_client(&self) -> Option<reqwest::Client> {
        let pem = (self.read_identity)()?;
        let chain = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>().ok()?;
        let key = PrivateKeyDer::from_pem_slice(&pem).ok()?;
        let tls = tls_verify::Verifier::insecure().into_config().with_client_auth_cert(chain, key).ok()?;
        let builder = http_client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
        // An idle connection would occupy one of the peer's connection slots.
        builder.pool_max_idle_per_host(0).tls_backend_preconfigured(tls).build().ok()
    }
}

async fn receive(
    request: reqwest::RequestBuilder,
    window: Duration,
    digest: &str,
    size: u64,
    path: &Path,
) -> Result<(), String> {
    const TOO_SLOW: &str = "the node sends too slowly";
    let mut deadline = Instant::now() + window;
    let response = timeout_at(deadline, request.send()).await.map_err(|_| TOO_SLOW)?;
    let mut response = response.and_then(reqwest::Response::error_for_status).map_err(|e| with_causes(&e))?;
    let mut file = tokio::fs::File::create(path).await.map_err(|e| e.to_string())?;
    let mut disk = Budget::of_image(size, path).disk_guard();
    let (mut hash, mut received, mut at_window_start) = (Sha256::new(), 0, 0);
    while received < size {
        let chunk = timeout_at(deadline, response.chunk()).await.map_err(|_| TOO_SLOW)?;
        let Some(chunk) = chunk.map_err(|e| with_causes(&e))? else { break };
        received += chunk.len() as u64;
        disk.charge(chunk.len() as u64)?;
        hash.update(&chunk);
        file.write_all(&chunk).await.map_err(|e| e.to_string())?;
        // No write may still be pending when a failed download's file is used for the next source.
        file.flush().await.map_err(|e| e.to_string())?;
        if received - at_window_start >= MIN_PROGRESS_BYTES {
            (at_window_start, deadline) = (received, Instant::now() + window);
        }
    }
    let is_intact = received == size && format!("sha256:{}", hex::encode(hash.finalize())) == digest;
    if is_intact { Ok(()) } else { Err("the content does not match its digest".to_owned()) }
}

/// Returns the other Ready nodes, first those that report an image of `repository`. Ties are ordered differently on
/// each node, to spread the load.
fn candidates(nodes: &[Arc<Node>], own_name: &str, repository: &str) -> Vec<SocketAddr> {
    let prefix = format!("{repository}@");
    let rank = |node: &Arc<Node>| {
        let (name, status) = (object::name(&**node), node.status.as_ref()?);
        let is_ready = conditions::is_true(status.conditions.iter().flatten(), conditions::READY);
        let is_hollow = node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(HOLLOW_AGENT_LABEL));
        let ip = status.addresses.iter().flatten().find(|a| a.type_ == "InternalIP")?.address.parse().ok()?;
        let port = u16::try_from(status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port).ok()?;
        let mut names = status.images.iter().flatten().flat_map(|image| image.names.iter().flatten());
        let order = (!names.any(|name| name.starts_with(&prefix)), Sha256::digest(format!("{own_name} {name}")));
        (name != own_name && is_ready && !is_hollow && is_routable(ip)).then_some((order, SocketAddr::new(ip, port)))
    };
    let mut ranked: Vec<_> = nodes.iter().filter_map(rank).collect();
    ranked.sort();
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// A node writes its own status, and must not direct others to their loopback or link-local services.
fn is_routable(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        ip if ip.is_loopback() || ip.is_unspecified() => false,
        IpAddr::V4(ip) => !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    }
}
