//! Stops all that minik8s runs on this machine, and deletes nothing.

use std::path::Path;

use machine::{
    data_dir::{has_data, has_node, is_dev_cluster},
    dev::isolated::isolated_cluster,
    install::record::Installation,
    paths::RUN_DIR,
};
use node::uninstall::InstalledNode;
use reporting::{Reporter, Result, bail, ensure};

/// Stops the service, and then the pods with their grace periods. It then releases their mounts and the pod network, so
/// that the data directory holds only its own files. After an interruption, run it again or start minik8s.
pub async fn stop(data_dir: &Path, reporter: &Reporter) -> Result<()> {
    let dir = data_dir.display();
    ensure!(
        node::preflight::is_root(),
        "run this as root, with sudo; for a development cluster, use `minik8s dev stop`"
    );
    ensure!(has_data(data_dir)?, "no minik8s data found in {dir}: correct --data-dir");
    ensure!(
        !is_dev_cluster(data_dir) && isolated_cluster(data_dir).is_none(),
        "{dir} holds a development cluster: use `minik8s dev stop`"
    );
    if let Some(installation) = Installation::using(data_dir)? {
        installation.service.stop()?;
        reporter.info(format!("stopped the {} service minik8s", installation.service.name()));
    }
    let store = store::Config::new(data_dir.join("store"));
    if store::store_exists(&store.dir) && matches!(store::known_peers(&store), Err(store::Error::InUse { .. })) {
        bail!("the server in {dir} is running outside the service: stop it first");
    }
    if has_node(data_dir)? {
        let run_dir = node::uninstall::run_dir(data_dir)?.unwrap_or_else(|| RUN_DIR.into());
        let node = match InstalledNode::find(data_dir, &run_dir) {
            Err(node::Error::InUse(_)) => bail!("the agent in {dir} is running outside the service: stop it first"),
            node => node?,
        };
        reporter.info("stopping this node's pods; they resume when minik8s starts");
        node.stop().await?;
    }
    reporter.info(format!("minik8s no longer uses {dir}"));
    Ok(())
}
