//! `--api-vip`: a virtual IP for the API, held by one of the servers that have quorum.

mod validation;

use std::{
    fs,
    io::ErrorKind,
    net::IpAddr,
    path::Path,
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result};
use apiserver::VipState;
use futures_util::future::join_all;
use netdata::{Dual, vip::Candidate};
use store::Store;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use utils::{AtomicFile, spawn_blocking};

pub use self::validation::validate;
use super::control_plane::ControlPlane;

/// Holds the virtual IP's URL. `kubeconfig.yaml` keeps the server's own, so that local commands work without quorum.
const URL_FILE: &str = "api-vip";
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than a Raft election, so that the address does not move with the leader, and so that the two elections
/// overlap when one server was both leader and holder.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// This server's part in the elections. Dropping it releases the addresses.
pub struct ApiVip {
    has_quorum: watch::Sender<bool>,
    probe: JoinSet<()>,
    thread: JoinHandle<()>,
}

impl ApiVip {
    pub fn start(ips: Dual<IpAddr>, control_plane: &ControlPlane) -> Result<ApiVip> {
        let has_quorum = watch::Sender::new(false);
        let (mut candidates, mut states) = (Vec::new(), Vec::new());
        for ip in ips.iter() {
            let (is_holder, is_held) = watch::channel(false);
            candidates.push(Candidate {
                ip,
                name: control_plane.url(),
                is_eligible: has_quorum.subscribe(),
                is_holder,
            });
            states.push(VipState { ip, is_held });
        }
        control_plane.server.register_vips(states);
        // On the shared runtime, long requests could delay a tick until the address moves.
        let thread = thread::Builder::new().name("api-vip".into()).spawn(move || {
            if let Err(error) = run_elections(candidates) {
                tracing::error!("the election for --api-vip failed: {error:#}");
            }
        });
        let thread = thread.context("start the thread for --api-vip")?;
        let mut probe = JoinSet::new();
        probe.spawn(probe_quorum(control_plane.store.clone(), has_quorum.clone()));
        Ok(ApiVip { has_quorum, probe, thread })
    }

    /// Hands the addresses over while `drain` closes the connections to them.
    pub async fn release_during<T>(self, drain: impl Future<Output = T>) -> T {
        let ApiVip { has_quorum, mut probe, thread } = self;
        probe.shutdown().await;
        has_quorum.send_replace(false);
        let drained = drain.await;
        drop(has_quorum);
        // If the thread has failed, the addresses expire.
        let _ = spawn_blocking(move || drop(thread.join())).await;
        drained
    }
}

fn run_elections(candidates: Vec<Candidate>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let results = runtime.block_on(join_all(candidates.into_iter().map(Candidate::run)));
    Ok(results.into_iter().collect::<netdata::Result<()>>()?)
}

/// Reports whether this server can serve a linearizable read.
async fn probe_quorum(store: Store, has_quorum: watch::Sender<bool>) {
    loop {
        let read = async {
            while store.read_barrier().await.is_err() {
                sleep(PROBE_INTERVAL).await;
            }
        };
        let is_confirmed = timeout(QUORUM_TIMEOUT, read).await.is_ok();
        if has_quorum.send_replace(is_confirmed) && !is_confirmed {
            tracing::warn!("this server has no quorum, and will not hold --api-vip until it has");
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Formats the flag for an additional server, with a leading space.
pub fn flag(ips: Option<Dual<IpAddr>>) -> String {
    ips.map(|ips| format!(" --api-vip {ips}")).unwrap_or_default()
}

/// Records or clears the URL for kubeconfigs. A failure does not stop the server, which may count towards quorum.
pub fn record_url(data_dir: &Path, url: Option<&str>) {
    let path = data_dir.join(URL_FILE);
    let result = match url {
        Some(url) => AtomicFile::new(&path).write(url.as_bytes()),
        None => fs::remove_file(&path),
    };
    if let Some(error) = result.err().filter(|error| error.kind() != ErrorKind::NotFound) {
        tracing::error!(%error, "failed to update {}: printed kubeconfigs may have an old URL", path.display());
    }
}

/// Returns the virtual IP's URL, if the server in `data_dir` was last started with one.
pub fn recorded_url(data_dir: &Path) -> Option<String> {
    fs::read_to_string(data_dir.join(URL_FILE)).ok()
}

/// Reads a server's `kubeconfig.yaml`, with the URL of the virtual IP if there is one.
pub fn read_kubeconfig(path: &Path) -> Result<Vec<u8>> {
    let content = fs::read_to_string(path)?;
    let Some(url) = path.parent().and_then(recorded_url) else { return Ok(content.into()) };
    let (before, rest) = content.split_once(" server: ").context("the kubeconfig has no server")?;
    let after = rest.split_once('\n').unwrap_or_default().1;
    Ok(format!("{before} server: {url}\n{after}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeconfig_follows_the_recorded_url() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig.yaml");
        let kubeconfig = |url: &str| format!("cluster:\n  server: {url}\nusers: []\n").into_bytes();
        fs::write(&path, kubeconfig("https://127.0.0.1:6443")).unwrap();
        for url in [None, Some("https://[fd00::100]:6443"), None] {
            record_url(dir.path(), url);
            assert_eq!(read_kubeconfig(&path).unwrap(), kubeconfig(url.unwrap_or("https://127.0.0.1:6443")));
        }
    }
}
