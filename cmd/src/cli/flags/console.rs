//! Flags of `minik8s console`.

use clap::Args;

use super::UserCluster;

#[derive(Args, Debug)]
pub struct Console {
    #[command(flatten)]
    pub server: UserCluster,
    /// Port to listen on at 127.0.0.1, or 0 for any free one. Defaults to a free one from 9480 on.
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
}
