//! The settings that a command works on: those of a running cluster, or the copy of one server.

use std::path::PathBuf;

use admin_client::AdminClient;
use api::cluster_api::cluster_settings::{ChangeRequest, Difference, SettingsStatus, Value};
use cluster_settings::offline;
use reporting::{Context, Reporter, Result, ensure};

use super::change;
use crate::interrupt::Interrupt;

pub enum Target {
    Cluster(AdminClient),
    /// A server's data directory. A change needs the server to be stopped, and is validated by its next start.
    LocalCopy(PathBuf),
}

impl Target {
    pub async fn status(&self) -> Result<SettingsStatus> {
        match self {
            Target::Cluster(admin) => super::fetch(admin).await,
            Target::LocalCopy(data_dir) => Ok(offline::status(data_dir)?),
        }
    }

    /// Returns a setting that has a value, with its files.
    pub async fn value(&self, name: &str) -> Result<Value> {
        match self {
            Target::Cluster(admin) => super::fetch_value(admin, name).await,
            Target::LocalCopy(data_dir) => {
                offline::read(data_dir)?.remove(name).with_context(|| format!("{name} has no value"))
            }
        }
    }

    pub async fn compare(&self, request: &ChangeRequest) -> Result<Vec<Difference>> {
        match self {
            Target::Cluster(admin) => Ok(change::compare(admin, request).await?.differences),
            Target::LocalCopy(data_dir) => Ok(offline::compare(data_dir, &request.settings)?),
        }
    }

    /// Reports each difference, and returns them.
    pub async fn apply(&self, request: &ChangeRequest, reporter: &Reporter) -> Result<Vec<Difference>> {
        match self {
            Target::Cluster(admin) => change::apply(admin, request, &Interrupt::Signal, reporter).await,
            Target::LocalCopy(data_dir) => {
                ensure!(request.from_servers.is_empty(), "a stopped server does not know the values of the others");
                let differences = offline::change(data_dir, &request.settings)?;
                for difference in &differences {
                    reporter.info(difference.to_string());
                }
                Ok(differences)
            }
        }
    }
}
