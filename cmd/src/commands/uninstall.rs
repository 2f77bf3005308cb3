//! `minik8s uninstall`: removes a server, a node, or both from this machine.

use anyhow::{Result, ensure};
use machine::{
    data_dir::has_data, dev::isolated::isolated_cluster, install::record::Installation,
    kubeconfig::destination::Destination,
};
use operations::uninstall::{self, Volumes, check_membership};
use serde_json::json;

use crate::cli::{flags::Uninstall, output::outln, service_config, terminal::terminal, volumes::confirm_deletion};

pub async fn run(options: Uninstall) -> Result<()> {
    let change = options.output.begin();
    let data_dir = options.cluster.data_dir();
    match Installation::using(&data_dir)? {
        Some(installation) => remove_installation(&installation, options).await?,
        None if options.if_absent.ignore_not_found
            && !has_data(&data_dir)?
            && isolated_cluster(&data_dir).is_none() =>
        {
            outln!("nothing was changed: no minik8s data found in {}", data_dir.display());
            return change.finish(false, json!({}));
        }
        None => remove_data(options, Destination::of_user()).await?,
    }
    change.finish(true, json!({}))
}

/// Undoes `install`. The service runs until the user has confirmed.
async fn remove_installation(installation: &Installation, options: Uninstall) -> Result<()> {
    ensure!(node::preflight::is_root(), "cannot remove the service: run this as root, with sudo");
    service_config::check_data_dir(installation)?;
    let data_dir = &installation.data_dir;
    if !options.yes {
        let path = data_dir.display();
        confirm_deletion(
            &Volumes::find(data_dir, options.volumes.choice())?,
            &format!(
                "This permanently deletes the service, its config file, its pods, its trash and its data in {path}. \
                 Snapshots that were saved elsewhere need a copy of a server's server-token, or their passphrase."
            ),
            false,
        )?;
    }
    installation.service.stop()?;
    if let Err(error) = check_membership(data_dir, options.force, terminal()) {
        installation.service.start()?;
        return Err(error.into());
    }
    if has_data(data_dir)? {
        let kubeconfigs = [installation.kubeconfigs.clone(), Destination::of_user()].concat();
        remove_data(Uninstall { yes: true, ..options }, kubeconfigs).await?;
    } else {
        outln!("found no data in {}; a disk that is not mounted keeps its data", data_dir.display());
    }
    Ok(installation.remove(terminal())?)
}

async fn remove_data(flags: Uninstall, kubeconfigs: Vec<Destination>) -> Result<()> {
    let options = uninstall::Options {
        data_dir: flags.cluster.data_dir(),
        run_dir: flags.run_dir,
        force: flags.force,
        retained: flags.volumes.choice(),
        kubeconfigs,
    };
    Ok(uninstall::remove_data(options, |volumes, summary| confirm_deletion(volumes, summary, flags.yes), terminal())
        .await?)
}
