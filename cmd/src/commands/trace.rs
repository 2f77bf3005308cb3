//! `minik8s trace`: explains the path of a connection.

use anyhow::{Result, bail};

use crate::{
    admin_client::AdminClient,
    cli::flags::RunningServer,
    operations::trace::{
        follow,
        peer::{TraceDestination, TracePeer},
    },
};

pub async fn run(server: RunningServer, from: TracePeer, to: TraceDestination) -> Result<()> {
    match follow(&AdminClient::find(server)?, from, to, |line| println!("{line}")).await?.failure {
        Some(failure) => bail!(failure),
        None => Ok(()),
    }
}
