//! What `install` has done on this machine, and how `uninstall` undoes it.

use std::{
    fs,
    path::{Path, PathBuf},
};

use reporting::{Context, Reporter, Result};
use serde::{Deserialize, Serialize};
use utils::user::is_rootless;

use super::{
    files, inputs,
    service::{OPENRC_LOG, Service},
    sudo_link,
};
use crate::{
    kubeconfig::destination::Destination,
    paths::{DEFAULT_CONFIG, DEFAULT_KUBECONFIG_COPY},
};

pub const LOCAL_BINARY: &str = "/usr/local/bin/minik8s";
pub const PACKAGED_BINARY: &str = "/usr/bin/minik8s";
pub const ENVIRONMENT_FILE: &str = "/etc/minik8s/service.env";
const CONFIG_DIR: &str = "/etc/minik8s";
const RECORD_FILE: &str = "/etc/minik8s/installation.json";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Installation {
    pub role: Role,
    pub service: Service,
    pub data_dir: PathBuf,
    /// Whether the binary belongs to the package manager.
    pub is_packaged: bool,
    /// The files that the cluster was merged into.
    pub kubeconfigs: Vec<Destination>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Server,
    Agent,
}

impl Role {
    pub fn command(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Agent => "agent",
        }
    }
}

impl Installation {
    pub fn load() -> Result<Option<Installation>> {
        let record = files::read(RECORD_FILE)?.map(|text| serde_json::from_str(&text)).transpose();
        record.with_context(|| format!("{RECORD_FILE} is damaged; delete it, and run `minik8s install` again"))
    }

    /// Returns the installation if its service uses `data_dir`.
    pub fn using(data_dir: &Path) -> Result<Option<Installation>> {
        // A user's own directories must not depend on whether root's config directory is readable.
        if is_rootless() && fs::File::open(RECORD_FILE).is_err() {
            return Ok(None);
        }
        let resolve = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        Ok(Installation::load()?.filter(|installation| resolve(&installation.data_dir) == resolve(data_dir)))
    }

    pub fn save(&self) -> Result<()> {
        files::write(RECORD_FILE, 0o644, &serde_json::to_vec_pretty(self)?[..])
    }

    pub fn binary(&self) -> &'static str {
        if self.is_packaged { PACKAGED_BINARY } else { LOCAL_BINARY }
    }

    /// Removes the stopped service and the files of `install`. The user's own files, such as a passphrase, stay.
    pub fn remove(&self, reporter: &Reporter) -> Result<()> {
        self.service.remove()?;
        [DEFAULT_CONFIG, ENVIRONMENT_FILE, DEFAULT_KUBECONFIG_COPY].into_iter().try_for_each(files::remove)?;
        if matches!(self.service, Service::OpenRc) {
            files::remove(OPENRC_LOG)?;
        }
        delete()?;
        reporter.info(format!("removed the {} service minik8s and {DEFAULT_CONFIG}", self.service.name()));
        if Path::new(CONFIG_DIR).exists() {
            reporter.info(format!("kept your other files in {CONFIG_DIR}"));
        }
        if self.is_packaged {
            let remove = if Path::new("/etc/debian_version").exists() { "apt remove" } else { "rpm --erase" };
            reporter.info(format!("to remove the package too, run:  sudo {remove} minik8s"));
        } else {
            if sudo_link::exists() {
                files::remove(sudo_link::LINK)?;
            }
            files::remove(LOCAL_BINARY)?;
            reporter.info(format!("removed {LOCAL_BINARY}"));
        }
        Ok(())
    }
}

/// Deletes the records, and their directory if that is then empty.
pub fn delete() -> Result<()> {
    files::remove(inputs::FILE)?;
    files::remove(RECORD_FILE)?;
    let _ = fs::remove_dir(CONFIG_DIR);
    Ok(())
}
