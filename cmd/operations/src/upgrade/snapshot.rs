//! Saves the snapshot that the command takes before it changes any machine.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};

use admin_client::AdminClient;
use apiserver::{SealFormat, create_private_dir};
use reporting::{Context, Progress, Result, ensure};

use crate::snapshot::{
    self, EXTENSION, Seal, TIME_FORMAT, directory,
    download::{self, Sealing},
    passphrase::Passphrase,
    secret::SecretKind,
};

pub const SNAPSHOT_DIR: &str = "snapshots/upgrade";
/// Apart, so that dry runs do not displace the snapshot that a rollback needs.
pub const DRY_RUN_DIR: &str = "snapshots/upgrade-dry-run";
/// Enough to go back past an upgrade and two attempts to fix it.
const MAX_SNAPSHOTS: usize = 3;

/// Lists the snapshots that the command has saved on this server.
pub fn list(data_dir: &Path) -> Result<Vec<PathBuf>> {
    Ok([directory::list(&data_dir.join(SNAPSHOT_DIR))?, directory::list(&data_dir.join(DRY_RUN_DIR))?].concat())
}

#[derive(Clone)]
pub struct Destination {
    file: Option<PathBuf>,
    /// In the data directory of the server whose own kubeconfig the command uses.
    dir: Option<PathBuf>,
    passphrase: Option<Passphrase>,
    /// See [`Sealing::with_configured_file`].
    configured_file: Option<PathBuf>,
}

impl Destination {
    pub fn new(
        file: Option<PathBuf>,
        passphrase_file: Option<&Path>,
        configured_file: Option<PathBuf>,
        data_dir: Option<&Path>,
        is_dry_run: bool,
    ) -> Result<Destination> {
        if let Some(file) = &file {
            ensure!(file != Path::new("-"), "--snapshot needs a file name");
            ensure!(!file.exists(), "--snapshot {} already exists: choose another name", file.display());
        }

        let dir = if is_dry_run { DRY_RUN_DIR } else { SNAPSHOT_DIR };
        Ok(Destination {
            file,
            dir: data_dir.map(|data_dir| data_dir.join(dir)),
            passphrase: passphrase_file.map(Passphrase::read).transpose()?,
            configured_file,
        })
    }

    pub(super) async fn download(&self, admin: &AdminClient, progress: Progress) -> Result<Sealing> {
        let sealing = download::start(admin, self.passphrase.clone(), SealFormat::SingleSecret, progress).await?;
        Ok(sealing.with_configured_file(self.configured_file.clone()))
    }

    /// Blocks.
    pub(super) fn save(&self, sealing: Sealing) -> Result<(PathBuf, SecretKind)> {
        let kind = sealing.kind();
        let saved = sealing
            .split()
            .and_then(|(seal, mut archive)| self.write(&seal, |out| io::copy(&mut archive, out).map(drop)));
        Ok((saved.context("cannot save the snapshot, so nothing was changed (see --snapshot)")?, kind))
    }

    fn write(&self, seal: &Seal, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<PathBuf> {
        let time = jiff::Timestamp::now().strftime(TIME_FORMAT).to_string();
        if let (None, Some(dir)) = (&self.file, &self.dir) {
            create_private_dir(dir)?;
            // Two commands would delete each other's temporary files.
            let lock = File::open(dir).with_context(|| format!("open {}", dir.display()))?;
            lock.lock().with_context(|| format!("lock {}", dir.display()))?;
            return directory::add(dir, &time, seal, MAX_SNAPSHOTS, write);
        }
        let file = self.file.clone().unwrap_or_else(|| format!("minik8s-upgrade-{time}.{EXTENSION}").into());
        snapshot::save(&file, seal, write)?;
        Ok(file)
    }
}
