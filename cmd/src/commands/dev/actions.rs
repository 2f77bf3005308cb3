//! The subcommands of `minik8s dev`.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use dev_cluster::{
    manage,
    node_control::{self, Request},
    restart, saved,
};
use machine::{dev::dirs, kubeconfig::destination::Destination};
use node::uninstall::Retained;
use operations::uninstall;
use serde_json::json;

use super::exec;
use crate::cli::{
    flags::{Dev, DevAction, DevCluster, Output},
    output::{self, outln},
    terminal::terminal,
    volumes::confirm_deletion,
};

pub async fn run(action: DevAction) -> Result<()> {
    match action {
        DevAction::Ls { cluster, output } => list(&cluster, output),
        DevAction::Exec { cluster, command } => exec::run(&cluster, &command),
        DevAction::Save(save) => {
            let change = save.output.begin();
            saved::save(&save.cluster().data_dir()?, &save.file, terminal()).await?;
            change.finish(true, json!({"file": save.file.to_string_lossy()}))
        }
        DevAction::Stop { cluster, node: None } => Ok(manage::stop(&cluster.data_dir()?, terminal()).await?),
        DevAction::Start { cluster, node: None } => {
            Ok(restart::start(&cluster.data_dir()?, &Dev::variables(), terminal())?)
        }
        DevAction::Stop { cluster, node: Some(node) } => {
            outln!("node {} is stopped", node_control::send(&cluster.data_dir()?, &node, Request::Stop).await?);
            Ok(())
        }
        DevAction::Start { cluster, node: Some(node) } => {
            outln!("node {} is Ready", node_control::send(&cluster.data_dir()?, &node, Request::Start).await?);
            Ok(())
        }
        DevAction::Rm { cluster, all: true, volumes, output: format, .. } => {
            let change = format.begin();
            let names = remove_all(&cluster.data.data_dir, volumes.choice(), format.output)?;
            change.finish(!names.is_empty(), json!({"clusters": names}))
        }
        DevAction::Rm { cluster, ignore_not_found, volumes, output: format, .. } => {
            let change = format.begin();
            let data_dir = cluster.data_dir()?;
            if ignore_not_found && matches!(data_dir.try_exists(), Ok(false)) {
                dirs::remove_unused(terminal())?;
                return change.finish(false, json!({}));
            }
            manage::stop_for_removal(&data_dir, terminal()).await?;
            let options = uninstall::Options {
                data_dir,
                run_dir: None,
                force: false,
                retained: volumes.choice(),
                kubeconfigs: Destination::of_user(),
            };
            uninstall::remove_data(options, |volumes, summary| confirm_deletion(volumes, summary, true), terminal())
                .await?;
            change.finish(true, json!({}))
        }
    }
}

/// Each removal needs a process of its own, which may have to enter a user namespace. Returns the names.
fn remove_all(base: &Path, retained: Retained, format: Output) -> Result<Vec<String>> {
    let program = std::env::current_exe().context("find the minik8s binary")?;
    let mut removed = Vec::new();
    let mut failed = Vec::new();
    for cluster in manage::list(base)? {
        let args = ["dev", "rm", "--yes", "--ignore-not-found", "--data-dir", &cluster.data_dir];
        let flag = (retained == Retained::Delete).then_some("--delete-retained-volumes");
        let stdout = if format == Output::Json { Stdio::from(std::io::stderr()) } else { Stdio::inherit() };
        let status = Command::new(&program).args(args).args(flag).env_remove("MINIK8S_NAME").stdout(stdout).status();
        if status.context("run `minik8s dev rm`")?.success() {
            removed.push(cluster.name);
        } else {
            failed.push(cluster.name);
        }
    }
    ensure!(failed.is_empty(), "failed to delete {}", failed.join(", "));
    Ok(removed)
}

fn list(cluster: &DevCluster, format: Output) -> Result<()> {
    let mut clusters = manage::list(&cluster.data.data_dir)?;
    clusters.retain(|listed| cluster.name().is_none_or(|name| name == listed.name));
    let row = |it: manage::Listed| {
        let registry = it.registry.unwrap_or_else(|| "<none>".to_owned());
        let ingress = it.http_port.map_or_else(|| "<none>".to_owned(), |port| format!("localhost:{port}"));
        [it.name, it.status.to_owned(), it.nodes.to_string(), registry, it.data_dir, ingress]
    };
    let header = ["NAME", "STATUS", "NODES", "REGISTRY", "DATA DIR", "INGRESS"];
    output::report(format, &json!({"clusters": clusters}), |_| output::table(header, clusters.into_iter().map(row)))
}
