//! `minik8s snapshot restore`: into an empty data directory, or in place of a stopped server's store.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use apiserver::{Snapshot, create_private_dir};
use node::registration::bootstrap::ca_hash;
use store::SnapshotSummary;
use utils::AtomicFile;

use crate::util::rollback::Rollback;

/// The file that identifies a cluster.
const CA: &str = "tls/ca.crt";
/// What a CA rotation replaces. A restore keeps the newer files, because the nodes trust only the newer CA.
const ROTATED_FILES: [&str; 3] = [CA, "tls/ca.key", "server-token"];
/// This file may always differ from the snapshot's copy, because the token may have been rotated since. If the
/// restored store records a rotation, the server overwrites this file at startup.
const JOIN_TOKEN: &str = "token";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    EmptyDirectory,
    InPlace,
}

#[derive(Debug)]
pub struct Restored {
    pub contents: SnapshotSummary,
    /// Where the replaced store is kept, if there was one.
    pub replaced: Option<PathBuf>,
}

/// Restores a verified snapshot. The store comes last, so that an interrupted restore can be repeated.
pub fn restore(data_dir: &Path, snapshot: Snapshot, target: Target) -> Result<Restored> {
    let store_dir = data_dir.join("store");
    let has_store = fs::read_dir(&store_dir).is_ok_and(|mut entries| entries.next().is_some());
    match target {
        Target::EmptyDirectory => ensure!(
            !has_store,
            "{} already exists: to replace it and keep this node's images and volumes, stop the server and add \
             --in-place; or restore into an empty --data-dir",
            store_dir.display()
        ),
        Target::InPlace => ensure!(
            has_store || data_dir.join(CA).try_exists().with_context(|| format!("read {}", data_dir.display()))?,
            "there is no server in {}: correct --data-dir, or omit --in-place to restore into an empty directory",
            data_dir.display()
        ),
    }
    let missing = missing_files(data_dir, &snapshot.files)?;

    let mut rollback = Rollback::default();
    rollback.track_server(data_dir)?;
    create_private_dir(&data_dir.join("tls"))?;
    for (path, content) in missing {
        rollback.track_file(&path);
        AtomicFile::new(&path).write(content).with_context(|| format!("write {}", path.display()))?;
    }
    // If the store directory is a symbolic link, restore into its target, so that the store stays on the same disk.
    let is_link = store_dir.is_symlink();
    let dir = if is_link { store_dir.canonicalize() } else { Ok(store_dir.clone()) };
    let config = store::Config::new(dir.with_context(|| format!("resolve {}", store_dir.display()))?);
    let restored = if has_store {
        store::replace(&config, snapshot.image)
            .map(|(contents, backup_dir)| Restored { contents, replaced: Some(backup_dir) })
    } else {
        store::restore(&config, snapshot.image).map(|contents| Restored { contents, replaced: None })
    };
    let restored = restored.map_err(|error| explain_store_error(error, data_dir))?;
    rollback.commit();
    crate::commands::server::upgrade::record_build(data_dir);
    Ok(restored)
}

/// The snapshot's files that the data directory lacks. Fails if it has the keys of another cluster.
fn missing_files<'a>(data_dir: &Path, files: &'a [(&'static str, Vec<u8>)]) -> Result<Vec<(PathBuf, &'a [u8])>> {
    let ca = files.iter().find(|(name, _)| *name == CA).and_then(|(_, pem)| ca_hash(&String::from_utf8_lossy(pem)));
    let predates_rotation = apiserver::former_ca_hashes(data_dir)?.into_iter().any(|former| Some(former) == ca);
    let mut missing = Vec::new();
    for (name, content) in files {
        let path = data_dir.join(name);
        match fs::read(&path) {
            Ok(current) if current == *content || *name == JOIN_TOKEN => {}
            Ok(_) if predates_rotation && ROTATED_FILES.contains(name) => {}
            Ok(_) if *name == CA => bail!(
                "the snapshot is of another cluster than {}: their certificate authorities differ. Use a snapshot of \
                 this cluster, or restore into an empty --data-dir",
                data_dir.display()
            ),
            Ok(_) => bail!(
                "{} differs from the snapshot's copy: if the snapshot's is the right one, move this file away and \
                 restore again",
                path.display()
            ),
            Err(error) if error.kind() == ErrorKind::NotFound => missing.push((path, content.as_slice())),
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        }
    }
    Ok(missing)
}

fn explain_store_error(error: store::Error, data_dir: &Path) -> anyhow::Error {
    let data_dir = data_dir.display();
    match error {
        store::Error::InUse { .. } => anyhow!("the server in {data_dir} is running: stop it, then restore again"),
        store::Error::Disk { kind: ErrorKind::ResourceBusy, .. } => anyhow!(
            "{data_dir}/store is a mount point and cannot be replaced: restore into an empty --data-dir, then replace \
             the contents of {data_dir}/store with those of its store directory"
        ),
        error => anyhow::Error::new(error).context("restore the store"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(files: &[(&'static str, &str)]) -> Snapshot {
        let files = files.iter().map(|(name, content)| (*name, content.as_bytes().to_vec())).collect();
        Snapshot { image: b"not an image".to_vec().into(), files }
    }

    #[test]
    fn failed_restore_leaves_nothing_behind() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("data");
        for (target, message) in [(Target::EmptyDirectory, "restore the store"), (Target::InPlace, "omit --in-place")] {
            let error = restore(&data_dir, snapshot(&[(CA, "ca"), (JOIN_TOKEN, "token")]), target).unwrap_err();
            assert!(error.to_string().contains(message), "{error}");
            assert!(!data_dir.exists());
        }
    }

    #[test]
    fn only_the_join_token_may_differ() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("tls")).unwrap();
        for (name, expected_error) in
            [(CA, Some("another cluster")), ("tls/ca.key", Some("differs")), (JOIN_TOKEN, None)]
        {
            fs::write(root.path().join(name), "current").unwrap();
            let files = snapshot(&[(name, "saved")]).files;
            match (missing_files(root.path(), &files), expected_error) {
                (Ok(missing), None) => assert!(missing.is_empty()),
                (Err(error), Some(expected_error)) => assert!(error.to_string().contains(expected_error), "{error}"),
                (outcome, _) => panic!("{name}: {outcome:?}"),
            }
        }
    }
}
