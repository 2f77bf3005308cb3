//! `minik8s snapshot`: saves, lists and restores cluster snapshots.

mod ls;

use std::{
    io::{IsTerminal, Write},
    path::Path,
};

use anyhow::{Context, Result, ensure};
use api::cluster_api::paths;
use machine::dev::isolated::isolated_cluster;
use operations::snapshot::{
    NEW_ADDRESS_HINT, SERVICE_HINT, contents, decode,
    passphrase::{self, Passphrase},
    read,
    restore::{self, Restore},
    s3::RemoteFile,
    save,
};
use store::SnapshotSummary;

use crate::cli::{
    cluster_choice::Effect,
    flags::{PassphraseFile, RestoreMode, SnapshotAction},
    output::{errln, outln},
    terminal::terminal,
};

pub async fn run(action: SnapshotAction) -> Result<()> {
    match action {
        SnapshotAction::Save { server, secret, s3, file } => {
            let remote = RemoteFile::parse(&file, &s3.settings())?;
            let is_piped = file == Path::new("-");
            ensure!(is_piped || !file.exists(), "{} already exists: choose another name", file.display());
            ensure!(
                !is_piped || !std::io::stdout().is_terminal(),
                "refusing to write a snapshot to a terminal: give a file name, or pipe it into a command such as `ssh HOST 'cat >FILE'`"
            );
            let passphrase = secret.passphrase_file.as_deref().map(Passphrase::read).transpose()?;
            let server = server.connect(Effect::Read)?;
            let progress = terminal().progress("downloading the snapshot", 0);
            let archive = server.download(paths::SNAPSHOT, "take a snapshot", progress).await?;
            if is_piped {
                return write_verified(&mut std::io::stdout().lock(), archive, passphrase.as_ref());
            }
            let (contents, bytes) = terminal().during("writing and verifying the snapshot", || match remote {
                Some(remote) => remote.save(archive, passphrase.as_ref()),
                None => save(&file, &archive, passphrase.as_ref()),
            })?;
            outln!("{}: {}", file.display(), describe(contents, bytes));
        }
        SnapshotAction::Ls { s3, folder: Some(folder), output, .. } => ls::remote(folder, &s3.settings(), output)?,
        SnapshotAction::Ls { cluster, secret, folder: None, output, .. } => {
            ls::local(&cluster.data_dir(), passphrase_to_decrypt(&secret)?.as_ref(), output)?
        }
        SnapshotAction::Restore { mode, cluster, secret, s3, file } => {
            let data_dir = cluster.data_dir();
            let passphrase = passphrase_to_decrypt(&secret)?;
            let remote = RemoteFile::parse(&file, &s3.settings())?;
            let snapshot = terminal().during("reading the snapshot", || match remote {
                Some(remote) => remote.read(passphrase.as_ref()),
                None if file.is_dir() => restore::read_kept_store(&file, &data_dir),
                None => read(&file, passphrase.as_ref()).map(|(snapshot, _)| snapshot),
            })?;
            // `image` is the serialized store, not a container image. Summarizing it also verifies it.
            let verified = terminal().during("verifying the snapshot", || SnapshotSummary::of(snapshot.image.clone()));
            verified.map_err(anyhow::Error::msg).with_context(|| format!("the store in {}", file.display()))?;
            tokio::task::spawn_blocking(move || restore_into(&data_dir, &snapshot, mode)).await??;
        }
    }
    Ok(())
}

fn restore_into(data_dir: &Path, snapshot: &apiserver::Snapshot, mode: RestoreMode) -> Result<()> {
    if mode.keys_only {
        return Ok(restore::keys::restore(data_dir, snapshot, mode.force, terminal())?);
    }
    Restore::prepare(data_dir, snapshot, mode.into(), terminal())?.commit(terminal())?;
    if isolated_cluster(data_dir).is_some() {
        outln!("start the cluster with `minik8s dev` and its previous flags");
        return Ok(());
    }
    let server = format!("minik8s server --node --data-dir {}", data_dir.display());
    outln!("start the server with its previous flags, for example:  {server}");
    outln!("{SERVICE_HINT}");
    outln!("{NEW_ADDRESS_HINT}");
    Ok(())
}

fn passphrase_to_decrypt(passphrase_flag: &PassphraseFile) -> Result<Option<Passphrase>> {
    Ok(passphrase_flag.passphrase_file.as_deref().map(Passphrase::read_to_decrypt).transpose()?)
}

fn describe(SnapshotSummary { revision, keys, .. }: SnapshotSummary, bytes: u64) -> String {
    format!("revision {revision}, {keys} keys, {bytes} bytes")
}

/// Writes an archive to standard output. Verifies it first, because the reader of a pipe cannot see this command fail.
fn write_verified(out: &mut impl Write, archive: Vec<u8>, passphrase: Option<&Passphrase>) -> Result<()> {
    let written = match passphrase {
        Some(passphrase) => passphrase::seal(passphrase, &archive)?,
        None => archive,
    };
    let contents = terminal().during("verifying the snapshot", || contents(decode(&written, passphrase)?))?;
    out.write_all(&written).and_then(|()| out.flush()).context("write to the standard output")?;
    errln!("{}", describe(contents, written.len() as u64));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_archive_is_not_written_to_stdout() {
        let mut out = Vec::new();
        assert!(write_verified(&mut out, b"nothing".to_vec(), None).is_err() && out.is_empty());
    }
}
