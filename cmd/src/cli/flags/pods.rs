//! The flags of `minik8s ps` and `minik8s logs`.

use std::time::Duration;

use clap::Args;

use super::{LocalCluster, Output, values::duration};

#[derive(Args, Debug)]
pub struct Ps {
    #[command(flatten)]
    pub cluster: LocalCluster,
    /// List only the pods of this namespace. Defaults to all namespaces.
    #[arg(short, long, value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// Also list containers that have completed successfully, such as init containers.
    #[arg(short, long)]
    pub all: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: Output,
}

#[derive(Args, Debug)]
pub struct Logs {
    #[command(flatten)]
    pub cluster: LocalCluster,
    /// A pod as NAME, pod/NAME or NAMESPACE/NAME, or the start of a container ID from `minik8s ps`.
    #[arg(value_name = "POD")]
    pub pod: String,
    /// The second word of `KIND NAME`.
    #[arg(hide = true, value_name = "NAME")]
    pub object_name: Option<String>,
    /// Namespace of the pod. Needed only if several namespaces have a pod of this name on the node.
    #[arg(short, long, value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// Name of the container. Defaults to the pod's default container, or its first.
    #[arg(short, long, value_name = "CONTAINER")]
    pub container: Option<String>,
    /// Keep printing new lines until the container exits.
    #[arg(short, long)]
    pub follow: bool,
    /// Print the log of the container's previous run.
    #[arg(short, long)]
    pub previous: bool,
    /// Number of lines to print from the end of the log, or -1 for all.
    #[arg(long, default_value = "-1", value_name = "N", allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i64).range(-1..))]
    pub tail: i64,
    /// Print only lines that are newer than this, such as 30s or 2h.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub since: Option<Duration>,
    /// Start each line with its time.
    #[arg(long)]
    pub timestamps: bool,
}
