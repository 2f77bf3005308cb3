//! `--write-kubeconfig`: keeps a copy of the admin kubeconfig outside the private data directory.

use std::{
    fs::{self, DirBuilder, Permissions},
    io::Write,
    os::unix::fs::{DirBuilderExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use machine::paths::DEFAULT_KUBECONFIG_COPY;
use tempfile::NamedTempFile;
use tokio::sync::watch;
use utils::{AtomicFile, user::find_group_id};

use crate::cli::{flags::WriteKubeconfig, parse::kubeconfig_flag};

/// For retries. A new admin certificate is copied at once.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub struct KubeconfigCopy {
    pub path: PathBuf,
    mode: u32,
    group: Option<u32>,
}

impl KubeconfigCopy {
    /// Returns `None` if no flag asks for a copy. Fails if the copy could not be written, and leaves nothing behind.
    pub fn from_flags(flags: WriteKubeconfig) -> Result<Option<KubeconfigCopy>> {
        let WriteKubeconfig { write_kubeconfig: path, write_kubeconfig_mode: mode, write_kubeconfig_group: group } =
            flags;
        if path.is_none() && mode.is_none() && group.is_none() {
            return Ok(None);
        }
        if let Some(warning) = path.as_deref().and_then(kubeconfig_flag::warning) {
            tracing::warn!("{warning}");
            return Ok(None);
        }
        let copy = KubeconfigCopy {
            path: std::path::absolute(path.unwrap_or_else(|| DEFAULT_KUBECONFIG_COPY.into()))?,
            mode: mode.unwrap_or(if group.is_some() { 0o640 } else { 0o600 }),
            group: group.as_deref().map(group_id).transpose()?,
        };
        let existing_dir = copy.path.ancestors().skip(1).find(|dir| dir.exists()).unwrap_or(Path::new("/"));
        let check = || {
            copy.ensure_replaceable()?;
            copy.set_access(NamedTempFile::new_in(existing_dir)?.as_file()).context("set its group and mode")
        };
        check().with_context(|| format!("--write-kubeconfig {}", copy.path.display()))?;
        Ok(Some(copy))
    }

    /// Writes the copy now, and returns the task that follows renewals of `source`. A failure does not stop the server,
    /// which may count towards quorum.
    pub fn maintain(self, source: PathBuf, mut renewals: watch::Receiver<String>) -> impl Future<Output = ()> {
        let mut copied = Vec::new();
        let mut refresh = move || {
            if let Err(error) = self.update(&source, &mut copied) {
                tracing::error!(
                    "failed to write the kubeconfig {}; retrying in an hour: {error:#}",
                    self.path.display()
                );
            }
        };
        refresh();
        async move {
            loop {
                tokio::select! {
                    () = tokio::time::sleep(REFRESH_INTERVAL) => {}
                    Ok(()) = renewals.changed() => {}
                }
                refresh();
            }
        }
    }

    fn update(&self, source: &Path, copied: &mut Vec<u8>) -> Result<()> {
        let content = crate::wiring::vip::read_kubeconfig(source)?;
        if content != *copied {
            let dir = self.path.parent().unwrap_or(Path::new("/"));
            DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
            self.ensure_replaceable()?;
            AtomicFile::new(&self.path).unique_temp_in(dir).write_with(|file| {
                self.set_access(file)?;
                file.write_all(&content)
            })?;
            *copied = content;
        }
        Ok(())
    }

    fn ensure_replaceable(&self) -> Result<()> {
        let is_replaceable = fs::symlink_metadata(&self.path).ok().is_none_or(|existing| existing.is_file());
        // The flag may name the server's own file, to give it a mode or a group.
        let own = utils::KeyFile::new(self.path.parent().unwrap_or(Path::new("/")), "kubeconfig.yaml");
        let is_own_link = own.path() == self.path && own.is_linked();
        ensure!(is_replaceable || is_own_link, "it exists and is not a regular file");
        Ok(())
    }

    fn set_access(&self, file: &fs::File) -> std::io::Result<()> {
        fchown(file, None, self.group)?;
        file.set_permissions(Permissions::from_mode(self.mode))
    }
}

fn group_id(group: &str) -> Result<u32> {
    let id = group.parse().ok().or_else(|| find_group_id(group));
    id.with_context(|| {
        format!("--write-kubeconfig-group: there is no group {group:?} on this machine; give its number")
    })
}
