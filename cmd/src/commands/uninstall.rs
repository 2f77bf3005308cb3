//! `minik8s uninstall`: removes a server, a node, or both from this machine.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::{
    cli::{flags::Uninstall, prompt},
    machine::{
        data_dir::{has_data, is_dev_cluster},
        dev::workers,
        install::record::Installation,
        kubeconfig::destination::Destination,
        volumes,
    },
    operations::uninstall::{check_membership, remove_data},
};

pub async fn run(options: Uninstall) -> Result<()> {
    match Installation::using(&options.cluster.data_dir())? {
        Some(installation) => remove_installation(&installation, options).await,
        None => remove_data(options, Destination::of_user()).await,
    }
}

/// Undoes `install`. The service runs until the user has confirmed.
async fn remove_installation(installation: &Installation, options: Uninstall) -> Result<()> {
    ensure!(node::preflight::is_root(), "cannot remove the service: run this as root, with sudo");
    installation.check_data_dir()?;
    let data_dir = &installation.data_dir;
    if !options.yes {
        print_volumes(data_dir)?;
        let path = data_dir.display();
        confirm(
            &format!("This permanently deletes the service, its config file, its pods and its data in {path}."),
            false,
        )?;
    }
    installation.service.stop()?;
    if let Err(error) = check_membership(data_dir, options.force) {
        installation.service.start()?;
        return Err(error);
    }
    if has_data(data_dir)? {
        let kubeconfigs = [installation.kubeconfigs.clone(), Destination::of_user()].concat();
        remove_data(Uninstall { yes: true, ..options }, kubeconfigs).await?;
    } else {
        println!("found no data in {}; a disk that is not mounted keeps its data", data_dir.display());
    }
    installation.remove()
}

/// Returns whether there are any.
pub fn print_volumes(data_dir: &Path) -> Result<bool> {
    let mut volumes = volumes::list(data_dir)?;
    if is_dev_cluster(data_dir) {
        volumes.extend(workers::volumes(data_dir)?);
    }
    if !volumes.is_empty() {
        println!("This deletes these volumes and their data:\n{}", crate::cli::volumes::table(&volumes));
    }
    Ok(!volumes.is_empty())
}

pub fn confirm(summary: &str, yes: bool) -> Result<()> {
    prompt::confirm(summary, "deleted", yes)
}
