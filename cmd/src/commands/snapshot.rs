//! `minik8s snapshot`: saves, lists and restores cluster snapshots.

mod ls;

use std::{
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
};

use admin_client::Download;
use anyhow::{Result, ensure};
use api::cluster_api::paths;
use apiserver::{Snapshot, SnapshotKeys};
use machine::dev::isolated::isolated_cluster;
use operations::snapshot::{
    self, NEW_ADDRESS_HINT, Parse, SERVICE_HINT,
    passphrase::Passphrase,
    restore::{self, Restore},
    s3::RemoteFile,
};
use serde_json::json;
use store::SnapshotSummary;
use utils::spawn_blocking;

use crate::cli::{
    cluster_choice::Effect,
    flags::{Output, PassphraseFile, RestoreMode, SnapshotAction},
    output::{errln, outln},
    terminal::terminal,
};

pub async fn run(action: SnapshotAction) -> Result<()> {
    match action {
        SnapshotAction::Save { server, secret, s3, file, output } => {
            let change = output.begin();
            let remote = RemoteFile::parse(&file, &s3.settings())?;
            let is_piped = file == Path::new("-");
            ensure!(!is_piped || output.output == Output::Text, "-o json needs standard output: give a file name");
            ensure!(is_piped || !file.exists(), "{} already exists: choose another name", file.display());
            ensure!(
                !is_piped || !io::stdout().is_terminal(),
                "refusing to write a snapshot to a terminal: give a file name, or pipe it into a command such as `ssh HOST 'cat >FILE'`"
            );
            let passphrase = secret.passphrase_file.as_deref().map(Passphrase::read).transpose()?;
            let server = server.connect(Effect::Read)?;
            let progress = terminal().progress("downloading the snapshot", 0);
            let download = server.download(paths::SNAPSHOT, "take a snapshot", progress).await?;
            let name = file.display().to_string();
            let target = SnapshotFile { file, remote, passphrase };
            let (SnapshotSummary { revision, keys, .. }, bytes) =
                spawn_blocking(move || target.save(download)).await??;
            change.finish(true, json!({"file": name, "revision": revision, "keys": keys, "bytes": bytes}))?;
        }
        SnapshotAction::Ls { s3, folder: Some(folder), output, .. } => ls::remote(folder, &s3.settings(), output)?,
        SnapshotAction::Ls { cluster, secret, folder: None, output, .. } => {
            ls::local(&cluster.data_dir(), passphrase_to_decrypt(&secret)?.as_ref(), output)?
        }
        SnapshotAction::Restore { mode, cluster, secret, s3, file, output } => {
            let change = output.begin();
            let data_dir = cluster.data_dir();
            let passphrase = passphrase_to_decrypt(&secret)?;
            let remote = RemoteFile::parse(&file, &s3.settings())?;
            spawn_blocking(move || restore_into(&data_dir, &SnapshotFile { file, remote, passphrase }, mode)).await??;
            change.finish(!mode.keys_only || terminal().has_changes(), json!({}))?;
        }
    }
    Ok(())
}

/// The argument of `save` and `restore`.
struct SnapshotFile {
    file: PathBuf,
    remote: Option<RemoteFile>,
    passphrase: Option<Passphrase>,
}

impl SnapshotFile {
    /// Also returns the size of the file.
    fn save(&self, mut download: Download) -> Result<(SnapshotSummary, u64)> {
        let passphrase = self.passphrase.as_ref();
        if self.file == Path::new("-") {
            let (contents, bytes) = snapshot::send(download, io::stdout().lock(), passphrase)?;
            errln!("{}", describe(&contents, bytes));
            return Ok((contents, bytes));
        }
        let mut verifying = None;
        let write = |out: &mut dyn Write| {
            io::copy(&mut download, out)?;
            verifying = Some(terminal().progress("verifying the snapshot", 0));
            Ok(())
        };
        let saved = match &self.remote {
            Some(remote) => remote.save(passphrase, write),
            None => snapshot::save(&self.file, passphrase, write),
        };
        drop(verifying);
        let (contents, bytes) = saved?;
        outln!("{}: {}", self.file.display(), describe(&contents, bytes));
        Ok((contents, bytes))
    }

    /// `pick` takes from a store that was set aside what `parse` reads from an archive.
    fn read<T>(&self, data_dir: &Path, parse: Parse<T>, pick: fn(Snapshot) -> T) -> reporting::Result<T> {
        terminal().during("reading the snapshot", || match &self.remote {
            Some(remote) => remote.read(self.passphrase.as_ref(), parse),
            None if self.file.is_dir() => restore::read_kept_store(&self.file, data_dir).map(pick),
            None => snapshot::read(&self.file, self.passphrase.as_ref(), parse),
        })
    }
}

fn restore_into(data_dir: &Path, source: &SnapshotFile, mode: RestoreMode) -> Result<()> {
    if mode.keys_only {
        let keys = source.read(data_dir, |archive| SnapshotKeys::read(archive), |kept| kept.keys)?;
        return Ok(restore::keys::restore(data_dir, &keys, mode.force, terminal())?);
    }
    // The store that a wrong file would replace is not even opened. A pipe can be read only once.
    if mode.in_place && source.file != Path::new("-") && source.file.is_file() {
        source.read(data_dir, |archive| Snapshot::inspect(archive).map(drop), drop)?;
    }
    let read = || source.read(data_dir, |archive| Snapshot::read(archive), |kept| kept);
    let restore = Restore::prepare(data_dir, read, mode.into(), terminal())?;
    let flags = restore.start_flags();
    restore.commit(source.passphrase.as_ref(), terminal())?;
    if isolated_cluster(data_dir).is_some() {
        outln!("start the cluster with `minik8s dev` and its previous flags");
        return Ok(());
    }
    let server = format!("minik8s server --node --data-dir {}", data_dir.display());
    outln!("start the server with {flags}, for example:  {server}");
    outln!("{SERVICE_HINT}");
    outln!("{NEW_ADDRESS_HINT}");
    Ok(())
}

fn passphrase_to_decrypt(passphrase_flag: &PassphraseFile) -> Result<Option<Passphrase>> {
    Ok(passphrase_flag.passphrase_file.as_deref().map(Passphrase::read_to_decrypt).transpose()?)
}

fn describe(SnapshotSummary { revision, keys, .. }: &SnapshotSummary, bytes: u64) -> String {
    format!("revision {revision}, {keys} keys, {bytes} bytes")
}
