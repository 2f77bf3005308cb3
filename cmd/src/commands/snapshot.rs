//! `minik8s snapshot`: saves, lists and restores cluster snapshots.

use std::{
    io::{IsTerminal, Write},
    path::Path,
};

use anyhow::{Context, Result, ensure};
use api::cluster_api::paths;
use store::SnapshotSummary;

use crate::{
    admin_client::AdminClient,
    cli::flags::{PassphraseFile, RestoreMode, SnapshotAction},
    machine::dev::isolated::isolated_cluster,
    operations::snapshot::{
        NEW_ADDRESS_HINT, NeedsPassphrase, SERVICE_HINT, contents, decode, directory, inspect, passphrase,
        passphrase::Passphrase, read, restore, restore::Restore, s3, s3::RemoteFile, save, schedule,
    },
    reporting::progress::Progress,
};

pub async fn run(action: SnapshotAction) -> Result<()> {
    match action {
        SnapshotAction::Save { server, secret, s3, file } => {
            let remote = RemoteFile::parse(&file, &s3)?;
            let is_piped = file == Path::new("-");
            ensure!(is_piped || !file.exists(), "{} already exists: choose another name", file.display());
            ensure!(
                !is_piped || !std::io::stdout().is_terminal(),
                "refusing to write a snapshot to a terminal: give a file name, or pipe it into a command such as `ssh HOST 'cat >FILE'`"
            );
            let passphrase = secret.passphrase_file.as_deref().map(Passphrase::read).transpose()?;
            let server = AdminClient::find(server)?;
            let progress = Progress::start("downloading the snapshot", 0);
            let archive = server.download(paths::SNAPSHOT, "take a snapshot", progress).await?;
            if is_piped {
                return write_verified(&mut std::io::stdout().lock(), archive, passphrase.as_ref());
            }
            let (contents, bytes) = Progress::during("writing and verifying the snapshot", || match remote {
                Some(remote) => remote.save(archive, passphrase.as_ref()),
                None => save(&file, &archive, passphrase.as_ref()),
            })?;
            println!("{}: {}", file.display(), describe(contents, bytes));
        }
        SnapshotAction::Ls { s3, folder: Some(folder), .. } => s3::list(folder, &s3)?,
        SnapshotAction::Ls { cluster, secret, folder: None, .. } => {
            let passphrase = passphrase_to_decrypt(&secret)?;
            let dir = schedule::dir(&cluster.data_dir());
            let found = [
                directory::list(&dir)?,
                crate::operations::snapshot::store_version::snapshots(&cluster.data_dir())?,
                crate::operations::upgrade::snapshot::list(&cluster.data_dir())?,
            ]
            .concat();
            if found.is_empty() {
                println!("there are no snapshots in {}", dir.display());
            }
            for path in found {
                match inspect(&path, passphrase.as_ref()) {
                    Ok((contents, bytes)) => println!("{}\t{}", path.display(), describe(contents, bytes)),
                    // The schedule deleted it after it was listed.
                    Err(_) if !path.exists() => {}
                    Err(error) if error.is::<NeedsPassphrase>() => println!("{}\tencrypted", path.display()),
                    Err(error) => println!("{}\tdamaged: {error:#}", path.display()),
                }
            }
        }
        SnapshotAction::Restore { mode, cluster, secret, s3, file } => {
            let data_dir = cluster.data_dir();
            let passphrase = passphrase_to_decrypt(&secret)?;
            let remote = RemoteFile::parse(&file, &s3)?;
            let snapshot = Progress::during("reading the snapshot", || match remote {
                Some(remote) => remote.read(passphrase.as_ref()),
                None if file.is_dir() => restore::read_kept_store(&file, &data_dir),
                None => read(&file, passphrase.as_ref()).map(|(snapshot, _)| snapshot),
            })?;
            // `image` is the serialized store, not a container image. Summarizing it also verifies it.
            let verified = Progress::during("verifying the snapshot", || SnapshotSummary::of(snapshot.image.clone()));
            verified.map_err(anyhow::Error::msg).with_context(|| format!("the store in {}", file.display()))?;
            tokio::task::spawn_blocking(move || restore_into(&data_dir, &snapshot, mode)).await??;
        }
    }
    Ok(())
}

fn restore_into(data_dir: &Path, snapshot: &apiserver::Snapshot, mode: RestoreMode) -> Result<()> {
    if mode.keys_only {
        return restore::keys::restore(data_dir, snapshot, mode.force);
    }
    Restore::prepare(data_dir, snapshot, mode)?.commit()?;
    if isolated_cluster(data_dir).is_some() {
        println!("start the cluster with `minik8s dev` and its previous flags");
        return Ok(());
    }
    let server = format!("minik8s server --node --data-dir {}", data_dir.display());
    println!("start the server with its previous flags, for example:  {server}");
    println!("{SERVICE_HINT}");
    println!("{NEW_ADDRESS_HINT}");
    Ok(())
}

fn passphrase_to_decrypt(passphrase_flag: &PassphraseFile) -> Result<Option<Passphrase>> {
    passphrase_flag.passphrase_file.as_deref().map(Passphrase::read_to_decrypt).transpose()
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
    let contents = Progress::during("verifying the snapshot", || contents(decode(&written, passphrase)?))?;
    out.write_all(&written).and_then(|()| out.flush()).context("write to the standard output")?;
    eprintln!("{}", describe(contents, written.len() as u64));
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
