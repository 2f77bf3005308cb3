//! Collects what this machine's files say about the cluster. What the user cannot read is left out.

use std::path::Path;

use admin_client::AdminClient;
use doctor::{IgnoredFile, LocalMachine};
use machine::install::record::Installation;

use super::stopped;
use crate::cli::{k3s_files, service_config};

pub fn collect(admin: &AdminClient, data_dir: &Path) -> LocalMachine {
    LocalMachine {
        dev_cluster: stopped::find(admin, data_dir),
        ignored_files: ignored_files(admin).unwrap_or_default(),
    }
}

fn ignored_files(admin: &AdminClient) -> Option<Vec<IgnoredFile>> {
    let service = Installation::load().ok()?.filter(|service| admin.is_cluster_of(&service.data_dir))?;
    Some(k3s_files::ignored_by(&service_config::read(&service).ok()??))
}
