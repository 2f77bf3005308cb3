//! `minik8s envtest`: minik8s as the control plane of controller-runtime's envtest.
//!
//! envtest starts `etcd` and then `kube-apiserver` from one directory, and polls their health endpoints. [`assets`]
//! makes both names links to this binary. [`kube_apiserver`] runs the API server with the store in its own process, and
//! keeps the data in the directory of [`etcd`], so that the data lives as long as a test expects.

pub mod assets;
mod etcd;
mod foreign_flags;
mod kube_apiserver;
mod lifetime;

use std::path::PathBuf;

use anyhow::Result;

const ETCD: &str = "etcd";
const KUBE_APISERVER: &str = "kube-apiserver";

/// A program that this binary stands in for.
pub enum Program {
    Etcd(etcd::Flags),
    KubeApiserver { flags: Box<kube_apiserver::Flags>, assets_dir: PathBuf },
}

impl Program {
    /// Parses the command line if this process was started under the name of such a program.
    pub fn from_command_line() -> Option<Result<Program, clap::Error>> {
        let args: Vec<_> = std::env::args_os().collect();
        let path = PathBuf::from(args.first()?);
        match path.file_name()?.to_str()? {
            ETCD => Some(foreign_flags::parse(&args).map(Program::Etcd)),
            KUBE_APISERVER => {
                let assets_dir = path.parent()?.to_owned();
                let flags = foreign_flags::parse(&args).map(Box::new);
                Some(flags.map(|flags| Program::KubeApiserver { flags, assets_dir }))
            }
            _ => None,
        }
    }

    pub fn log_level(&self) -> &'static str {
        match self {
            Program::KubeApiserver { flags, .. } if flags.v >= 4 => "debug",
            Program::KubeApiserver { flags, .. } if flags.v >= 1 => "info",
            _ => "warn",
        }
    }

    pub async fn run(self) -> Result<()> {
        match self {
            Program::Etcd(flags) => etcd::run(flags).await,
            Program::KubeApiserver { flags, assets_dir } => kube_apiserver::run(*flags, &assets_dir).await,
        }
    }
}
