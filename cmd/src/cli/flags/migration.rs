//! The flags of `minik8s import` and `minik8s export`.

use std::{collections::BTreeSet, path::PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use operations::{
    diagnosis::target::check_namespace,
    migration::{
        ObjectId,
        classes::{GATEWAY, INGRESS, Renames, STORAGE},
        plan::Options,
    },
};

use super::{LocalCluster, UserCluster};

#[derive(Args, Debug)]
pub struct Import {
    /// Kubeconfig of the cluster to copy from. That cluster is only read.
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// Context in --kubeconfig. Defaults to the current context.
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// Kubeconfig of the minik8s cluster to copy into. Defaults to the one in --data-dir, then to KUBECONFIG.
    #[arg(long, value_name = "FILE")]
    pub target_kubeconfig: Option<PathBuf>,
    /// Context of the cluster to copy into, from --target-kubeconfig or else from kubectl's files.
    #[arg(long, value_name = "NAME")]
    pub target_context: Option<String>,
    #[command(flatten)]
    pub target: LocalCluster,
    #[command(flatten)]
    pub copy: CopyFlags,
    /// Do not prompt for confirmation.
    #[arg(short, long)]
    pub yes: bool,
}

impl Import {
    pub fn source(&self) -> UserCluster {
        let cluster = LocalCluster { data_dir: None, name: None };
        UserCluster { cluster, kubeconfig: Some(self.kubeconfig.clone()), context: self.context.clone() }
    }
}

#[derive(Args, Debug)]
pub struct Export {
    /// New or empty directory for the manifests. They include Secrets, so store them securely.
    pub dir: PathBuf,
    #[command(flatten)]
    pub copy: CopyFlags,
    #[command(flatten)]
    pub server: UserCluster,
}

#[derive(Args, Debug)]
pub struct CopyFlags {
    /// Copy only this namespace, with the CRDs, classes, volumes and cluster roles that it uses. Can be repeated.
    #[arg(short, long, value_delimiter = ',', value_parser = namespace)]
    namespace: Vec<String>,
    /// Use the StorageClass NEW in place of OLD. An empty NEW selects the default class. Can be repeated.
    #[arg(long, value_name = "OLD=NEW", value_parser = rename)]
    storage_class: Vec<(String, String)>,
    /// Use the IngressClass NEW in place of OLD. An empty NEW selects the default class. Can be repeated.
    #[arg(long, value_name = "OLD=NEW", value_parser = rename)]
    ingress_class: Vec<(String, String)>,
    /// Use the GatewayClass NEW in place of OLD. Can be repeated.
    #[arg(long, value_name = "OLD=NEW", value_parser = rename)]
    gateway_class: Vec<(String, String)>,
    /// Print the plan, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// List every object that is left out.
    #[arg(short, long)]
    pub verbose: bool,
}

impl CopyFlags {
    pub fn options(&self) -> Result<Options> {
        let mut renames = Renames::new();
        for (flag, kind, pairs) in [
            ("--storage-class", STORAGE, &self.storage_class),
            ("--ingress-class", INGRESS, &self.ingress_class),
            ("--gateway-class", GATEWAY, &self.gateway_class),
        ] {
            for (old, new) in pairs {
                ensure!(kind != GATEWAY || !new.is_empty(), "{flag}: name a new class, since Gateways have no default");
                let previous = renames.insert(ObjectId::new(kind, "", old), new.clone());
                ensure!(previous.is_none(), "{flag}: {old} is given twice");
            }
        }
        Ok(Options { namespaces: BTreeSet::from_iter(self.namespace.clone()).into_iter().collect(), renames })
    }
}

fn namespace(text: &str) -> Result<String> {
    check_namespace(text)?;
    Ok(text.to_owned())
}

fn rename(text: &str) -> Result<(String, String)> {
    let is_name = |name: &str| name.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
    let names = text.split_once('=').filter(|(old, new)| !old.is_empty() && is_name(old) && is_name(new));
    let (old, new) = names.context("expected two class names as OLD=NEW")?;
    Ok((old.to_owned(), new.to_owned()))
}
