//! Finds, lists and stops development clusters.

use std::path::{Path, PathBuf};

use machine::{
    dev::{
        dirs,
        isolated::{clean_up_isolated, isolated_cluster},
        process,
        state::{ALLOCATION_FILE, DEFAULT_NAME, PublishedPort, State},
        workers,
    },
    install::record::Installation,
    paths::{DATA_DIR, named_cluster_dir, named_cluster_dirs, sibling_dirs},
};
use reporting::{Context, Reporter, Result, ensure};
use serde::Serialize;
use utils::user::is_rootless;

use crate::instance;

/// Stops a cluster so that its data can be removed. Fails unless `dev` has created that.
pub async fn stop_for_removal(dir: &Path, reporter: &Reporter) -> Result<()> {
    if !dir.exists() {
        // A failed first start or an interrupted removal may have left a cache.
        dirs::remove_unused(reporter)?;
    }
    ensure_disposable(dir)?;
    process::stop(dir).await.map(drop)
}

pub async fn stop(dir: &Path, reporter: &Reporter) -> Result<()> {
    if process::stop(dir).await? {
        reporter.info(format!("stopped the cluster in {}", dir.display()));
        return Ok(());
    }
    // A crash or `--keep` may have left pods.
    ensure_disposable(dir)?;
    if isolated_cluster(dir).is_some() {
        clean_up_isolated(dir)?;
    } else {
        workers::remove_pods(dir).await?;
        workers::clean_up(dir).await?;
    }
    reporter.info(format!("the cluster in {} is stopped, and so are its pods", dir.display()));
    Ok(())
}

fn ensure_disposable(dir: &Path) -> Result<()> {
    let path = dir.display();
    ensure!(
        dir.exists(),
        "there is no development cluster in {path}: `minik8s dev ls` lists them{}",
        other_user_hint()
    );
    ensure!(
        Installation::using(dir)?.is_none(),
        "{path} belongs to the installed service: name a development cluster, as `minik8s dev ls` lists them"
    );
    ensure!(
        State::load(dir)?.is_some_and(|state| state.is_disposable),
        "{path} is not marked as a development cluster, and may hold a server: to delete that with its volumes, \
         run `minik8s uninstall --data-dir {path}`"
    );
    Ok(())
}

pub fn data_dir(base: &Path, name: Option<&str>) -> Result<PathBuf> {
    let base = std::path::absolute(base).context("resolve --data-dir")?;
    let Some(name) = name else { return Ok(base) };
    instance::validate_name(name)?;
    let named = named_cluster_dir(&base, name);
    // `dev --name NAME --data-dir DIR` uses DIR itself.
    let is_in_base =
        !named.exists() && State::load(&base)?.is_some_and(|it| it.name.as_deref().unwrap_or(DEFAULT_NAME) == name);
    Ok(if is_in_base { base } else { named })
}

/// Returns a further sentence for a command that may have a `sudo` too few or too many.
fn other_user_hint() -> &'static str {
    let is_of_root = |dir: PathBuf| dir.to_string_lossy().starts_with(DATA_DIR);
    if !is_rootless() {
        std::env::var_os("SUDO_USER").map_or("", |_| ". For a cluster that you started without sudo, omit sudo")
    } else if Path::new(DATA_DIR).exists() || sibling_dirs(Path::new(DATA_DIR)).any(is_of_root) {
        ". For a cluster that you started with sudo, use sudo"
    } else {
        ""
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Listed {
    pub name: String,
    pub status: &'static str,
    pub nodes: u8,
    pub registry: Option<String>,
    pub pid: Option<i32>,
    pub data_dir: String,
    pub kubeconfig: String,
    pub context: String,
    /// The ports of localhost that lead to the ingress.
    pub http_port: Option<u16>,
    pub https_port: Option<u16>,
    pub ports: Vec<PublishedPort>,
}

/// Lists the cluster in `base`, and the named ones beside it.
pub fn list(base: &Path) -> Result<Vec<Listed>> {
    let base = std::path::absolute(base).context("resolve --data-dir")?;

    let mut clusters = Vec::new();
    for (name, dir) in [(DEFAULT_NAME.to_owned(), base.clone())].into_iter().chain(named_cluster_dirs(&base)) {
        let pid = process::find(&dir)?;
        let is_listed = |it: &State| it.is_disposable || pid.is_some() || dir.join(ALLOCATION_FILE).exists();
        let Some(state) = State::load(&dir)?.filter(is_listed) else { continue };
        let [http_port, https_port] = state.ingress_ports();
        clusters.push(Listed {
            context: state.context(),
            http_port,
            https_port,
            ports: state.ports.unwrap_or_default(),
            name: state.name.filter(|_| dir == base).unwrap_or(name),
            status: if pid.is_some() { "Running" } else { "Stopped" },
            nodes: state.nodes,
            registry: state.registry_port.filter(|_| state.has_registry).map(|port| format!("localhost:{port}")),
            pid,
            data_dir: dir.display().to_string(),
            kubeconfig: dir.join("kubeconfig.yaml").display().to_string(),
        });
    }
    Ok(clusters)
}
