//! `minik8s drain`: `kubectl drain` that also moves the node's local volumes.

use anyhow::Result;

use crate::{
    admin_client::AdminClient,
    cli::flags::drain::Drain,
    operations::{drain::drain, interrupt::Interrupt},
};

pub async fn run(Drain { server, options }: Drain) -> Result<()> {
    drain(AdminClient::find(server)?, options, Interrupt::Signal).await
}
