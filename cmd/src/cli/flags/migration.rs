//! The flags of `minik8s import` and `minik8s export`.

use std::{collections::BTreeSet, path::PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use machine::paths::shell_word;
use operations::{
    diagnosis::target::check_namespace,
    migration::{
        ObjectId,
        classes::{GATEWAY, INGRESS, Renames, STORAGE},
        plan::Options,
        volumes::{DEFAULT_IMAGE, plan::VolumeOptions},
    },
};

use super::{ChangeOutput, LocalCluster, UserCluster};

#[derive(Args, Debug)]
pub struct Import {
    /// Kubeconfig of the cluster to copy from. Without --volumes, that cluster is only read.
    #[arg(long, value_name = "FILE", required_unless_present = "from")]
    kubeconfig: Option<PathBuf>,
    /// Context in --kubeconfig. Defaults to the current context.
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// Write the source's objects to this file and print the plan, for a source that must stop before minik8s can
    /// start. The file includes Secrets.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "dry_run"])]
    pub save: Option<PathBuf>,
    /// Import a file of --save. --volumes then reads the stopped source's directories on this machine.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kubeconfig", "context"])]
    pub from: Option<PathBuf>,
    /// Copy and verify the data of each claim. In a running source, this stops the workloads that use the claims, and
    /// reads each through a pod.
    #[arg(long)]
    volumes: bool,
    /// Do not copy the data of this claim. Can be repeated.
    #[arg(long, value_name = "NAMESPACE/CLAIM", requires = "volumes", value_parser = claim)]
    skip_volume: Vec<ObjectId>,
    /// Node for the copied volumes. Defaults to the one with the name of the source's node, or else the only one.
    #[arg(long, value_name = "NODE", requires = "volumes")]
    to_node: Option<String>,
    /// Image of the pods that read the claims in the source. It needs sleep, du and tar.
    #[arg(long, value_name = "IMAGE", requires = "volumes", default_value = DEFAULT_IMAGE)]
    volumes_image: String,
    /// Start the workloads that --volumes has stopped in the source, and import nothing.
    #[arg(long, conflicts_with_all = ["from", "save", "volumes", "dry_run"])]
    pub start_source: bool,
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
    #[command(flatten)]
    pub output: ChangeOutput,
}

impl Import {
    pub fn source(&self) -> UserCluster {
        let cluster = LocalCluster { data_dir: None, name: None };
        UserCluster { cluster, kubeconfig: self.kubeconfig.clone(), context: self.context.clone() }
    }

    pub fn volume_options(&self) -> Option<VolumeOptions> {
        self.volumes.then(|| VolumeOptions {
            skipped: self.skip_volume.iter().cloned().collect(),
            node: self.to_node.clone(),
            image: self.volumes_image.clone(),
        })
    }

    /// Returns the command that starts what this import stops.
    pub fn start_source_command(&self) -> String {
        let mut command = "minik8s import --start-source".to_owned();
        command.extend(self.kubeconfig.iter().map(|file| format!(" --kubeconfig {}", shell_word(file))));
        command.extend(self.context.iter().map(|name| format!(" --context {}", shell_word(name.as_ref()))));
        command.extend(self.copy.namespace.iter().map(|name| format!(" -n {name}")));
        command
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
    #[command(flatten)]
    pub output: ChangeOutput,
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

fn claim(text: &str) -> Result<ObjectId> {
    let (namespace, name) = text.split_once('/').context("expected NAMESPACE/CLAIM")?;
    Ok(ObjectId::new(("", "PersistentVolumeClaim"), namespace, name))
}

fn rename(text: &str) -> Result<(String, String)> {
    let is_name = |name: &str| name.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
    let names = text.split_once('=').filter(|(old, new)| !old.is_empty() && is_name(old) && is_name(new));
    let (old, new) = names.context("expected two class names as OLD=NEW")?;
    Ok((old.to_owned(), new.to_owned()))
}
