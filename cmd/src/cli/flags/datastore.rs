//! The flags for an external etcd.

use std::{path::PathBuf, time::Duration};

use anyhow::{Result, bail, ensure};
use clap::Args;
use store::external::{ClientCertificate, DEFAULT_PREFIX, Datastore};

use super::{EtcdListen, values::duration};

/// The same as kube-apiserver's.
const DEFAULT_COMPACTION_INTERVAL: Duration = Duration::from_secs(5 * 60);

#[derive(Args, Debug)]
pub struct DatastoreArgs {
    /// Keep the cluster in an external etcd, at these comma-separated client URLs (`https://HOST:2379`), instead of the
    /// embedded store. Further servers need --join too.
    #[arg(long, env = "MINIK8S_DATASTORE_ENDPOINT", value_name = "URL", value_delimiter = ',', hide_env_values = true)]
    datastore_endpoint: Vec<String>,
    /// CA certificates that verify the external etcd. Required for https:// endpoints.
    #[arg(long, env = "MINIK8S_DATASTORE_CAFILE", value_name = "FILE")]
    datastore_cafile: Option<PathBuf>,
    /// Client certificate for the external etcd.
    #[arg(long, env = "MINIK8S_DATASTORE_CERTFILE", value_name = "FILE")]
    datastore_certfile: Option<PathBuf>,
    /// Private key of --datastore-certfile.
    #[arg(long, env = "MINIK8S_DATASTORE_KEYFILE", value_name = "FILE")]
    datastore_keyfile: Option<PathBuf>,
    /// Prefix of this cluster's keys in the external etcd. Defaults to /minik8s.
    #[arg(long, env = "MINIK8S_DATASTORE_PREFIX", value_name = "PREFIX")]
    datastore_prefix: Option<String>,
    /// Interval between compactions of the external etcd, which affect all of its users. Defaults to 5m; 0 disables
    /// them.
    #[arg(long, env = "MINIK8S_DATASTORE_COMPACTION_INTERVAL", value_name = "TIME", value_parser = duration)]
    datastore_compaction_interval: Option<Duration>,
}

impl DatastoreArgs {
    /// Validates the flags and their files. Returns `None` for the embedded store.
    pub fn resolve(&self, etcd_listen: Option<EtcdListen>) -> Result<Option<Datastore>> {
        if self.datastore_endpoint.is_empty() {
            for (flag, is_set) in [
                ("cafile", self.datastore_cafile.is_some()),
                ("certfile", self.datastore_certfile.is_some()),
                ("keyfile", self.datastore_keyfile.is_some()),
                ("prefix", self.datastore_prefix.is_some()),
                ("compaction-interval", self.datastore_compaction_interval.is_some()),
            ] {
                ensure!(!is_set, "--datastore-{flag} requires --datastore-endpoint");
            }
            return Ok(None);
        }
        ensure!(
            matches!(etcd_listen, None | Some(EtcdListen::Disabled)),
            "--etcd-listen serves only the embedded store: with --datastore-endpoint, connect to etcd itself"
        );
        let client_certificate = match (self.datastore_certfile.clone(), self.datastore_keyfile.clone()) {
            (Some(cert_file), Some(key_file)) => Some(ClientCertificate { cert_file, key_file }),
            (None, None) => None,
            _ => bail!("--datastore-certfile and --datastore-keyfile must be given together"),
        };
        let compaction_interval = self.datastore_compaction_interval.unwrap_or(DEFAULT_COMPACTION_INTERVAL);
        let datastore = Datastore {
            endpoints: self.datastore_endpoint.iter().map(|endpoint| endpoint.trim().to_owned()).collect(),
            prefix: self.datastore_prefix.as_deref().unwrap_or(DEFAULT_PREFIX).to_owned(),
            ca_file: self.datastore_cafile.clone(),
            client_certificate,
            compaction_interval: (!compaction_interval.is_zero()).then_some(compaction_interval),
        };
        datastore.validate()?;
        Ok(Some(datastore))
    }
}
