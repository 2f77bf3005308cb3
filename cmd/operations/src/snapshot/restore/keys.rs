//! Compares a snapshot's keys and tokens with a data directory's, and writes the missing ones.
//!
//! Invariant: no existing file is overwritten.

use std::{fs, io::ErrorKind, path::Path};

use apiserver::{SnapshotKeys, WrappedKeys, carry_over, create_private_dir, shared_file_path, write_shared_file};
use node::registration::bootstrap::ca_hash;
use reporting::{Context, Reporter, Result, bail, ensure};

/// The file that identifies a cluster.
pub const CA: &str = "tls/ca.crt";
/// What a CA rotation replaces. A restore keeps the newer files, because the nodes trust only the newer CA.
const CA_FILES: [&str; 2] = [CA, "tls/ca.key"];
/// These may always differ from the snapshot's, because they may have been rotated since.
const TOKENS: [&str; 2] = ["token", "server-token"];
/// What `minik8s rotate-credentials` replaces besides.
const ENCRYPTION_KEY: &str = "tls/encryption.key";

#[derive(Default)]
pub struct Comparison {
    missing: Vec<(&'static str, Vec<u8>)>,
    /// The files that differ without a known reason.
    differing: Vec<&'static str>,
    /// Whether a file shows that both are of one cluster.
    has_equal_file: bool,
}

/// `--keys-only`: leaves the store as it is. The server may be running.
pub fn restore(data_dir: &Path, snapshot: &SnapshotKeys, force: bool, reporter: &Reporter) -> Result<()> {
    let config = store::Config::new(data_dir.join("store"));
    ensure!(
        store::store_exists(&config.dir),
        "there is no store in {}: correct --data-dir, and check that its disk is mounted",
        data_dir.display()
    );
    let state = store::ClosedStore::lock(&config).and_then(|store| store.state()).ok();
    let opens_store = state.and_then(|state| snapshot.has_key_of(&WrappedKeys::of(&state)));
    let comparison = Comparison::of(data_dir, snapshot)?;
    if comparison.missing.iter().any(|(name, _)| *name == ENCRYPTION_KEY) {
        let former_keys = apiserver::encryption_keys(data_dir)?;
        let is_former = former_keys.iter().any(|key| Some(key.as_slice()) == snapshot.file(ENCRYPTION_KEY));
        ensure!(
            opens_store.unwrap_or(!is_former),
            "the snapshot is of another cluster than {}, or older than its last `minik8s rotate-credentials`: its \
             encryption key does not open the store. Use a later snapshot of this cluster, or correct --data-dir",
            data_dir.display()
        );
    }
    comparison.check(data_dir, opens_store)?;
    ensure!(
        opens_store.is_some() || comparison.has_equal_file || force,
        "cannot tell whether the snapshot is of the cluster in {}, which has no key left, and whose store cannot be \
         read: stop the server if it runs, or add --force",
        data_dir.display()
    );
    comparison.write_missing(data_dir)?;
    for (name, _) in &comparison.missing {
        reporter.record_change();
        reporter.info(format!("restored {}", shared_file_path(data_dir, name).display()));
    }
    if comparison.missing.is_empty() {
        reporter.info("no key or token is missing");
    }
    reporter.info("the store is unchanged");
    Ok(())
}

impl Comparison {
    pub fn of(data_dir: &Path, snapshot: &SnapshotKeys) -> Result<Comparison> {
        let ca = snapshot.file(CA).and_then(|pem| ca_hash(&String::from_utf8_lossy(pem)));
        let predates_rotation = apiserver::former_ca_hashes(data_dir)?.into_iter().any(|former| Some(former) == ca);
        let has_rotated_credentials = carry_over::has_rotated_credentials(data_dir)?;
        let may_differ = |name: &'static str| {
            TOKENS.contains(&name)
                || (predates_rotation && CA_FILES.contains(&name))
                || (has_rotated_credentials && name == ENCRYPTION_KEY)
        };
        let mut comparison = Comparison::default();
        for (name, content) in &snapshot.files {
            let path = shared_file_path(data_dir, name);
            match fs::read(&path) {
                Ok(current) if current == *content => comparison.has_equal_file = true,
                Ok(_) if may_differ(name) => {}
                Ok(_) => comparison.differing.push(name),
                Err(error) if error.kind() == ErrorKind::NotFound => comparison.missing.push((*name, content.clone())),
                Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
            }
        }
        Ok(comparison)
    }

    /// Fails if the data directory has other keys. `opens_store` is from [`SnapshotKeys::has_key_of`].
    pub fn check(&self, data_dir: &Path, opens_store: Option<bool>) -> Result<()> {
        let is_same_cluster = self.has_equal_file || opens_store.unwrap_or(!self.differing.contains(&CA));
        ensure!(is_same_cluster, another_cluster(data_dir));
        if !self.differing.is_empty() {
            bail!(
                "{} differs from the snapshot in {}: if the snapshot's files are the right ones, move these away and \
                 restore again",
                data_dir.display(),
                self.differing.join(", ")
            );
        }
        Ok(())
    }

    pub fn write_missing(&self, data_dir: &Path) -> Result<()> {
        create_private_dir(&data_dir.join("tls"))?;
        for (name, content) in &self.missing {
            write_shared_file(data_dir, name, content)?;
        }
        Ok(())
    }
}

fn another_cluster(data_dir: &Path) -> String {
    format!(
        "the snapshot is of another cluster than {}: their keys differ. Use a snapshot of this cluster, or correct \
         --data-dir",
        data_dir.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_join_tokens_may_differ() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("tls")).unwrap();
        for (name, opens_store, expected) in [
            (CA, None, "another cluster"),
            (CA, Some(true), "differs"),
            ("tls/ca.key", None, "differs"),
            (ENCRYPTION_KEY, None, "differs"),
            ("token", None, "accepted"),
            ("server-token", None, "accepted"),
            ("token", Some(false), "another cluster"),
        ] {
            fs::write(shared_file_path(root.path(), name), "current").unwrap();
            let snapshot = SnapshotKeys { files: vec![(name, b"saved".to_vec())] };
            let checked = Comparison::of(root.path(), &snapshot).unwrap().check(root.path(), opens_store);
            let outcome = checked.map_or_else(|error| error.to_string(), |()| "accepted".to_owned());
            assert!(outcome.contains(expected), "{name}: {outcome}");
        }
    }
}
