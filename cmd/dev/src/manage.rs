//! `minik8s dev ls`, `stop` and `rm`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde_json::json;
use utils::text::escape;

use crate::{
    cli::{
        flags::{DevAction, DevCluster, Output, Uninstall},
        output,
    },
    commands::{dev::exec, uninstall},
    dev_cluster::instance,
    machine::{
        dev::{
            dirs,
            isolated::{clean_up_isolated, isolated_cluster},
            process,
            state::{ALLOCATION_FILE, DEFAULT_NAME, State},
            workers,
        },
        install::record::Installation,
        paths::{DATA_DIR, named_cluster_dir, sibling_dirs},
        user::is_rootless,
    },
};

pub async fn run(action: DevAction) -> Result<()> {
    match action {
        DevAction::Ls { cluster, output } => list(&cluster, output),
        DevAction::Exec { cluster, command } => exec::run(&cluster, &command),
        DevAction::Save(save) => crate::dev_cluster::saved::save(&data_dir(&save.cluster())?, &save.file).await,
        DevAction::Stop(cluster) => stop(&data_dir(&cluster)?).await,
        DevAction::Rm { cluster, .. } => {
            let dir = data_dir(&cluster)?;
            if !dir.exists() {
                // A failed first start or an interrupted removal may have left a cache.
                dirs::remove_unused()?;
            }
            ensure_disposable(&dir)?;
            process::stop(&dir).await?;
            uninstall::run(Uninstall::of_dev_cluster(dir)).await
        }
    }
}

async fn stop(dir: &Path) -> Result<()> {
    if process::stop(dir).await? {
        println!("stopped the cluster in {}", dir.display());
        return Ok(());
    }
    // A crash or `--keep` may have left pods.
    ensure_disposable(dir)?;
    if isolated_cluster(dir).is_some() {
        clean_up_isolated(dir)?;
    } else {
        workers::remove_pods(dir).await?;
        workers::tear_down(dir).await?;
    }
    println!("the cluster in {} is stopped, and so are its pods", dir.display());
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

pub fn data_dir(cluster: &DevCluster) -> Result<PathBuf> {
    let base = std::path::absolute(&cluster.data.data_dir).context("resolve --data-dir")?;
    let Some(name) = cluster.name() else { return Ok(base) };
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
struct Listed {
    name: String,
    status: &'static str,
    nodes: u8,
    registry: Option<String>,
    pid: Option<i32>,
    data_dir: String,
    kubeconfig: String,
}

fn list(cluster: &DevCluster, format: Output) -> Result<()> {
    let base = std::path::absolute(&cluster.data.data_dir).context("resolve --data-dir")?;
    let prefix = named_cluster_dir(&base, "").display().to_string();
    let with_name = |dir: PathBuf| Some((dir.to_str()?.strip_prefix(&prefix)?.to_owned(), dir));
    let mut dirs: Vec<(String, PathBuf)> = sibling_dirs(&base).filter_map(with_name).collect();
    dirs.sort();
    let mut clusters = Vec::new();
    for (name, dir) in [(DEFAULT_NAME.to_owned(), base.clone())].into_iter().chain(dirs) {
        let pid = process::find(&dir)?;
        let is_listed = |it: &State| it.is_disposable || pid.is_some() || dir.join(ALLOCATION_FILE).exists();
        let Some(state) = State::load(&dir)?.filter(is_listed) else { continue };
        clusters.push(Listed {
            name: state.name.filter(|_| dir == base).unwrap_or(name),
            status: if pid.is_some() { "Running" } else { "Stopped" },
            nodes: state.nodes,
            registry: state.registry_port.filter(|_| state.has_registry).map(|port| format!("localhost:{port}")),
            pid,
            data_dir: dir.display().to_string(),
            kubeconfig: dir.join("kubeconfig.yaml").display().to_string(),
        });
    }
    clusters.retain(|listed| cluster.name().is_none_or(|name| name == listed.name));
    let row = |it: Listed| {
        let registry = it.registry.unwrap_or_else(|| "<none>".to_owned());
        [it.name, it.status.to_owned(), it.nodes.to_string(), registry, it.data_dir].map(|cell| escape(&cell))
    };
    let header = ["NAME", "STATUS", "NODES", "REGISTRY", "DATA DIR"];
    match format {
        Output::Text => print!("{}", output::table(header, clusters.into_iter().map(row))),
        Output::Json => println!("{:#}", json!({ "clusters": clusters })),
    }
    Ok(())
}
