//! `minik8s stop`: stops the service and the pods of this machine.

use anyhow::Result;

use crate::cli::{flags::LocalCluster, terminal::terminal};

pub async fn run(cluster: LocalCluster) -> Result<()> {
    Ok(operations::stop::stop(&cluster.data_dir(), terminal()).await?)
}
