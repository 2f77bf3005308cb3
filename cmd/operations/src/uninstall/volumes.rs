//! Tells the volumes that an uninstallation deletes from those that it keeps.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::Path,
};

use host::paths::Paths;
use jiff::Timestamp;
use machine::{data_dir::is_dev_cluster, dev::workers};
use node::{
    uninstall::Retained,
    volumes::{
        local::VolumeDirectory,
        trash::{self, TrashedDirectory},
    },
};
use reporting::{Context, Reporter, Result, one_line};
use utils::text::escape;

/// The entries of a development cluster's data directory that can hold volumes.
const VOLUME_ENTRIES: [&str; 2] = ["agent", workers::NODES_DIR];

pub struct Volumes {
    pub deleted: Vec<VolumeDirectory>,
    pub kept: Vec<VolumeDirectory>,
    /// These are deleted too. A development cluster has none.
    pub trash: Vec<TrashedDirectory>,
}

impl Volumes {
    /// Includes those of a development cluster's workers.
    pub fn find(data_dir: &Path, retained: Retained) -> Result<Volumes> {
        let mut volumes = machine::volumes::list(data_dir)?;
        if is_dev_cluster(data_dir) {
            volumes.extend(workers::volumes(data_dir)?);
        }
        let is_kept = |volume: &VolumeDirectory| retained == Retained::Keep && volume.record.is_retained();
        let (mut kept, deleted): (Vec<_>, Vec<_>) = volumes.into_iter().partition(is_kept);
        // A symbolic link on the way may be removed.
        for volume in &mut kept {
            volume.path = volume.path.canonicalize().with_context(|| format!("find {}", volume.path.display()))?;
        }
        Ok(Volumes { deleted, kept, trash: trash::list_on_disk(&Paths::new(data_dir).storage()) })
    }

    /// Moves the kept volumes beside a removed development cluster's directory, so that its name is free again.
    pub(super) fn set_aside(&mut self, data_dir: &Path, reporter: &Reporter) {
        if let Err(error) = self.move_out(data_dir) {
            reporter.warning(one_line(&error));
        }
    }

    pub(super) fn report_kept(&self, reporter: &Reporter) {
        if self.kept.is_empty() {
            return;
        }
        reporter.info("kept these volumes, whose reclaim policy is Retain or unknown; delete them when you are done:");
        for VolumeDirectory { record, path, .. } in &self.kept {
            let claim = record.namespace.as_ref().zip(record.claim.as_ref());
            let claim = claim.map(|(namespace, name)| format!(" ({namespace}/{name})")).unwrap_or_default();
            reporter.info(escape(&format!("  {}{claim}", path.display())));
        }
    }

    fn move_out(&mut self, data_dir: &Path) -> Result<()> {
        if self.kept.is_empty() {
            return Ok(());
        }
        let name = data_dir.file_name().unwrap_or_default().to_string_lossy();
        // With a prefix, since `DIR-NAME` is the directory of a named cluster.
        let new_dir = data_dir.with_file_name(format!("retained-{name}-{}", Timestamp::now().as_millisecond()));
        let action = || format!("move the kept volumes to {}", new_dir.display());
        DirBuilder::new().mode(0o700).create(&new_dir).with_context(action)?;
        for entry in VOLUME_ENTRIES.into_iter().filter(|entry| data_dir.join(entry).exists()) {
            if let Err(error) = fs::rename(data_dir.join(entry), new_dir.join(entry)) {
                let _ = fs::remove_dir(&new_dir);
                return Err(error).with_context(action);
            }
            for volume in &mut self.kept {
                if let Ok(rest) = volume.path.strip_prefix(data_dir.join(entry)) {
                    volume.path = new_dir.join(entry).join(rest);
                }
            }
        }
        // It stays if it has the user's files.
        let _ = fs::remove_dir(data_dir);
        Ok(())
    }
}
