//! Persists CNI attachments as `network/cni/<uid>` in the data directory, because plugin state such as IP leases also
//! survives a reboot.

use std::{
    fs, io,
    net::IpAddr,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use api::net::ip_family::Family;
use utils::AtomicFile;

use super::{
    calls::{self, Attachment, PORT_MAPPINGS},
    plugin,
};
use crate::{
    error::{Error, Result},
    podnet::ipam_store::is_netns,
};

#[derive(Clone, Debug)]
pub struct Attachments {
    dir: PathBuf,
}

impl Attachments {
    pub fn new(data_dir: &Path) -> Attachments {
        Attachments { dir: data_dir.join("network/cni") }
    }

    /// Creates the directory, readable only by its owner, because configurations may hold credentials.
    pub(super) fn create(&self) -> Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir).map_err(Error::file("create", &self.dir))
    }

    /// Returns whether this node has used CNI plugins.
    pub fn exist(&self) -> bool {
        self.dir.exists()
    }

    /// Removes the directory, once no plugin state remains.
    pub fn remove(&self) -> Result<()> {
        fs::remove_dir_all(&self.dir).map_err(Error::file("remove", &self.dir))
    }

    /// Returns whether a plugin handles the pod's host ports.
    pub fn handles_host_ports(&self, uid: &str) -> bool {
        self.get(uid).is_some_and(|attachment| attachment.network.has_capability(PORT_MAPPINGS))
    }

    /// Returns the IPs that the plugins have given to pods.
    pub fn pod_ips(&self, family: Family) -> Vec<IpAddr> {
        let results = self.all().into_iter().filter_map(|attachment| attachment.result);
        results.filter_map(|result| calls::addresses(&result, [family].into_iter())?.get(family)).collect()
    }

    /// Runs DEL for every pod and forgets it. Continues after failures and returns the first.
    pub async fn del_all(&self) -> Result<()> {
        let mut results = Vec::new();
        for attachment in self.all() {
            results.push(self.del(&attachment).await.and(self.forget(&attachment.uid)));
        }
        results.into_iter().collect()
    }

    /// Runs DEL on every plugin, even if an earlier one fails.
    pub(super) async fn del(&self, attachment: &Attachment) -> Result<()> {
        let mut results = Vec::new();
        for call in attachment.del() {
            results.push(plugin::run(&attachment.bin, &call).await.map(drop));
        }
        match results.into_iter().collect::<Result<()>>() {
            // ADD never succeeded, so forget the attachment even though DEL failed. An invalid configuration fails
            // every DEL too, and the pod could never move on to a corrected one.
            Err(error) if attachment.result.is_none() => {
                tracing::warn!(pod = attachment.uid, %error, "failed to roll back CNI ADD; plugin state may remain");
            }
            deleted => deleted?,
        }
        self.forget(&attachment.uid)
    }

    /// Loads an attachment. `netns` is cleared if the namespace no longer exists.
    pub(super) fn get(&self, uid: &str) -> Option<Attachment> {
        let attachment: Attachment = serde_json::from_slice(&fs::read(self.dir.join(uid)).ok()?).ok()?;
        Some(Attachment { netns: attachment.netns.filter(|netns| is_netns(netns)), ..attachment })
    }

    pub(super) fn all(&self) -> Vec<Attachment> {
        let uids =
            fs::read_dir(&self.dir).into_iter().flatten().filter_map(|it| it.ok()?.file_name().into_string().ok());
        uids.filter(|uid| !uid.starts_with('.')).filter_map(|uid| self.get(&uid)).collect()
    }

    /// Writes an attachment atomically and durably.
    pub(super) async fn put(&self, attachment: &Attachment) -> Result<()> {
        let path = self.dir.join(&attachment.uid);
        let temp_path = self.dir.join(format!(".{}", attachment.uid));
        let bytes = serde_json::to_vec(attachment);
        let write = move || AtomicFile::new(&path).temp_path(temp_path).mode(0o644).write(bytes?);
        let written = utils::spawn_blocking(write).await.map_err(|_| Error::Thread { task: "writes a file" })?;
        written.map_err(Error::file("write", self.dir.join(&attachment.uid)))
    }

    fn forget(&self, uid: &str) -> Result<()> {
        let path = self.dir.join(uid);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::file("remove", &path)(error)),
            _ => Ok(()),
        }
    }
}
