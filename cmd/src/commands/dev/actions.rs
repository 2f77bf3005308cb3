//! The subcommands of `minik8s dev`.

use anyhow::Result;
use dev_cluster::{manage, saved};
use machine::kubeconfig::destination::Destination;
use operations::uninstall;
use serde_json::json;

use super::exec;
use crate::cli::{
    flags::{DevAction, DevCluster, Output},
    output,
    terminal::terminal,
    volumes::confirm_deletion,
};

pub async fn run(action: DevAction) -> Result<()> {
    match action {
        DevAction::Ls { cluster, output } => list(&cluster, output),
        DevAction::Exec { cluster, command } => exec::run(&cluster, &command),
        DevAction::Save(save) => Ok(saved::save(&save.cluster().data_dir()?, &save.file, terminal()).await?),
        DevAction::Stop(cluster) => Ok(manage::stop(&cluster.data_dir()?, terminal()).await?),
        DevAction::Rm { cluster, .. } => {
            let data_dir = cluster.data_dir()?;
            manage::stop_for_removal(&data_dir, terminal()).await?;
            let options =
                uninstall::Options { data_dir, run_dir: None, force: false, kubeconfigs: Destination::of_user() };
            Ok(uninstall::remove_data(options, |volumes, summary| confirm_deletion(volumes, summary, true), terminal())
                .await?)
        }
    }
}

fn list(cluster: &DevCluster, format: Output) -> Result<()> {
    let mut clusters = manage::list(&cluster.data.data_dir)?;
    clusters.retain(|listed| cluster.name().is_none_or(|name| name == listed.name));
    let row = |it: manage::Listed| {
        let registry = it.registry.unwrap_or_else(|| "<none>".to_owned());
        [it.name, it.status.to_owned(), it.nodes.to_string(), registry, it.data_dir]
    };
    let header = ["NAME", "STATUS", "NODES", "REGISTRY", "DATA DIR"];
    output::report(format, &json!({"clusters": clusters}), |_| output::table(header, clusters.into_iter().map(row)))
}
