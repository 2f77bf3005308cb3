//! `minik8s snapshot`: saves, lists and restores cluster snapshots.

mod ls;

use std::{
    io::{self, IsTerminal, Read, Write},
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use apiserver::{SealFormat, Snapshot, SnapshotKeys};
use machine::dev::isolated::isolated_cluster;
use operations::snapshot::{
    self, NEW_ADDRESS_HINT, Opened, Opener, Parse, SERVICE_HINT,
    download::{self, Sealing},
    passphrase::Passphrase,
    restore::{self, Restore, Siblings},
    s3::RemoteFile,
};
use serde_json::json;
use store::SnapshotSummary;
use utils::spawn_blocking;

use crate::cli::{
    cluster_choice::Effect,
    flags::{Output, RestoreMode, SnapshotAction},
    output::{errln, outln},
    snapshot_secrets,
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
            let sealing = download::start(&server, passphrase, SealFormat::Any, progress).await?;
            let sealing = sealing.with_configured_file(snapshot_secrets::configured_passphrase_file(&server));
            let notice = sealing.kind().notice(&snapshot_secrets::data_dir_of(&server));
            let name = file.display().to_string();
            let (SnapshotSummary { revision, keys, .. }, bytes) =
                spawn_blocking(move || save(sealing, &file, remote.as_ref())).await??;
            errln!("note: the snapshot is {notice}");
            change.finish(true, json!({"file": name, "revision": revision, "keys": keys, "bytes": bytes}))?;
        }
        SnapshotAction::Ls { s3, folder: Some(folder), output, .. } => ls::remote(folder, &s3.settings(), output)?,
        SnapshotAction::Ls { cluster, secret, folder: None, output, .. } => {
            let data_dir = cluster.data_dir();
            ls::local(&data_dir, &snapshot_secrets::opener(&secret, &data_dir)?, output)?
        }
        SnapshotAction::Restore { mode, cluster, secret, s3, file, output } => {
            let change = output.begin();
            let data_dir = cluster.data_dir();
            let opener = snapshot_secrets::opener(&secret, &data_dir)?;
            let remote = RemoteFile::parse(&file, &s3.settings())?;
            spawn_blocking(move || restore_into(&data_dir, &SnapshotFile { file, remote, opener }, mode)).await??;
            change.finish(!mode.keys_only || terminal().has_changes(), json!({}))?;
        }
    }
    Ok(())
}

/// Also returns the size of the file.
fn save(sealing: Sealing, file: &Path, remote: Option<&RemoteFile>) -> Result<(SnapshotSummary, u64)> {
    let (seal, mut archive) = sealing.split()?;
    if file == Path::new("-") {
        let (contents, bytes) = snapshot::send(archive, io::stdout().lock(), &seal)?;
        errln!("{}", describe(&contents, bytes));
        return Ok((contents, bytes));
    }
    let mut verifying = None;
    let write = |out: &mut dyn Write| {
        io::copy(&mut archive, out)?;
        verifying = Some(terminal().progress("verifying the snapshot", 0));
        Ok(())
    };
    let saved = match remote {
        Some(remote) => remote.save(&seal, write),
        None => snapshot::save(file, &seal, write),
    };
    drop(verifying);
    let (contents, bytes) = saved?;
    outln!("{}: {}", file.display(), describe(&contents, bytes));
    Ok((contents, bytes))
}

/// The argument of `restore`.
struct SnapshotFile {
    file: PathBuf,
    remote: Option<RemoteFile>,
    opener: Opener,
}

impl SnapshotFile {
    /// `pick` takes from a store that was set aside what `parse` reads from an archive.
    fn read<T>(&self, data_dir: &Path, parse: Parse<T>, pick: fn(Snapshot) -> T) -> reporting::Result<Opened<T>> {
        const STEP: &str = "reading the snapshot";
        // The progress line would overwrite the question for a secret, so it begins after that.
        let parse = |archive: &mut dyn Read| terminal().during(STEP, || parse(archive));
        match &self.remote {
            Some(remote) => remote.read(&self.opener, parse),
            None if self.file.is_dir() => {
                let kept = terminal().during(STEP, || restore::read_kept_store(&self.file, data_dir))?;
                Ok(Opened { contents: pick(kept), secret: None })
            }
            None => snapshot::read(&self.file, &self.opener, parse),
        }
    }
}

fn restore_into(data_dir: &Path, source: &SnapshotFile, mode: RestoreMode) -> Result<()> {
    if mode.keys_only {
        let keys = source.read(data_dir, |archive| SnapshotKeys::read(archive), |kept| kept.keys)?.contents;
        return Ok(restore::keys::restore(data_dir, &keys, mode.force, terminal())?);
    }
    // The store that a wrong file would replace is not even opened. A pipe can be read only once.
    if mode.in_place && source.file != Path::new("-") && source.file.is_file() {
        source.read(data_dir, |archive| Snapshot::inspect(archive).map(drop), drop)?;
    }
    let mut secret = None;
    let read = || {
        let opened = source.read(data_dir, |archive| Snapshot::read(archive), |kept| kept)?;
        secret = opened.secret;
        Ok(opened.contents)
    };
    let mode: restore::RestoreMode = mode.into();
    let read_others = |restored: &Snapshot| {
        Siblings::of(&source.file, source.remote.as_ref(), mode, terminal())?.read(
            restored,
            &source.opener,
            mode,
            terminal(),
        )
    };
    let restore = Restore::prepare(data_dir, read, read_others, mode, terminal())?;
    let flags = restore.start_flags();
    restore.commit(secret.as_ref(), terminal())?;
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

fn describe(SnapshotSummary { revision, keys, .. }: &SnapshotSummary, bytes: u64) -> String {
    format!("revision {revision}, {keys} keys, {bytes} bytes")
}
