//! The flags of `minik8s volume`.

use clap::Subcommand;

use super::{LocalCluster, Output};

#[derive(Subcommand, Debug)]
pub enum VolumeAction {
    /// List this node's volume directories with claim, size and path. Works without a running server.
    Ls {
        #[command(flatten)]
        cluster: LocalCluster,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
        output: Output,
    },
}
