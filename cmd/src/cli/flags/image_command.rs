//! Flags of `minik8s image`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{ChangeOutput, IgnoreNotFound, LocalCluster, Output};

#[derive(Args, Debug)]
pub struct Image {
    /// The node's data directory. That of an installed service replaces the default. [default: /var/lib/minik8s]
    #[arg(long, env = "MINIK8S_DATA_DIR", value_name = "DIR", global = true)]
    pub data_dir: Option<PathBuf>,
    /// Use the cluster created by `minik8s dev --name NAME`, instead of --data-dir.
    #[arg(long, env = "MINIK8S_NAME", value_name = "NAME", conflicts_with = "data_dir", global = true)]
    pub name: Option<String>,
    #[command(subcommand)]
    pub action: ImageAction,
}

#[derive(Subcommand, Debug)]
pub enum ImageAction {
    /// Import images on every node, from a `docker save` archive or a tar archive of an OCI image layout.
    Import {
        /// Archive file, or - for standard input: `docker save IMAGE | minik8s image import -`
        file: PathBuf,
        /// Import only on the node in --data-dir, without contacting a server.
        #[arg(long, conflicts_with_all = ["kubeconfig", "context"])]
        local: bool,
        /// Kubeconfig of a cluster administrator. Defaults to the one in --data-dir, or without root to kubectl's, if
        /// its server is on this machine.
        #[arg(long, value_name = "FILE")]
        kubeconfig: Option<PathBuf>,
        /// Context to use, from --kubeconfig or else from kubectl's files.
        #[arg(long, value_name = "NAME")]
        context: Option<String>,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// List the node's images with name, digest and size.
    Ls {
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
        output: Output,
    },
    /// Remove images by name or digest. If a container uses the image, the command fails and lists the pods.
    Rm {
        /// Image names or digests, as shown by `image ls`.
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
        #[command(flatten)]
        if_absent: IgnoreNotFound,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// Remove unused images to free disk space. Running containers and pulls in progress are not affected.
    Gc {
        /// Also remove unused imported images, which may have no other copy.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        output: ChangeOutput,
    },
}

impl Image {
    pub fn cluster(&self) -> LocalCluster {
        LocalCluster { data_dir: self.data_dir.clone(), name: self.name.clone() }
    }
}
