//! Checks the keys and tokens that identify an existing cluster. Only a first start generates them: new ones would lock
//! out every node, peer and user.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{
    TokenKey, TrustState, authority, fingerprint,
    token_files::{GivenSecrets, JoinSecrets},
    token_key, trust_file,
};
use crate::{
    error::Error,
    storage::{encryption::EncryptedStore, keys},
    trust,
    util::{
        clock,
        data_dir::{ENCRYPTION_KEY, SERVER_TOKEN, SHARED_FILES, read, shared_path, stored_name},
    },
};

const CA_CERTIFICATE: &str = "tls/ca.crt";
const CA_FILES: [&str; 2] = [CA_CERTIFICATE, "tls/ca.key"];
const SERVICE_ACCOUNT_KEY: &str = "tls/service-account.key";

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error(
        "{} lacks {}, which only a cluster's first start creates. Mount the disk that has the keys, copy them from \
         another server, or run `minik8s snapshot restore --keys-only FILE` or `minik8s backup restore --keys-only`. \
         After a reset, they are in tls/before-TIME and before-TIME. If no copy is left, see \
         `minik8s server generate-keys`",
        data_dir.display(),
        files.join(", ")
    )]
    Missing { data_dir: PathBuf, files: Vec<&'static str> },

    #[error(
        "ca.key is not the key of ca.crt in {}: copy both from another server, or move both away and run `minik8s \
         snapshot restore --keys-only FILE`",
        tls_dir.display()
    )]
    Mismatch { tls_dir: PathBuf },

    #[error(
        "{} is missing, and the store does not know the CA in ca.crt: copy the file from another server. To go back to \
         the store's CA, run `minik8s server generate-keys --force`",
        path.display()
    )]
    MissingTrust { path: PathBuf },
}

/// Fails unless a data directory has intact keys. Writes nothing.
pub fn check_keys(data_dir: &Path) -> Result<(), Error> {
    // An intact data directory may lack both files, so only the store tells whether they are lost.
    check_files(data_dir, &[ENCRYPTION_KEY, SERVER_TOKEN])
}

/// Fails if the local replica shows that a key is lost or wrong. Writes nothing.
pub fn check_against_store(data_dir: &Path, store: &EncryptedStore) -> Result<(), Error> {
    let snapshot = store.raw().snapshot();
    let objects = keys::Range::prefix(keys::REGISTRY.to_owned());
    // A first start writes its files before it records its member, and that before any object.
    if !snapshot.members().is_empty() {
        check_files(data_dir, &[ENCRYPTION_KEY])?;
    } else if snapshot.range(&objects.start..&objects.end).next().is_some() {
        check_keys(data_dir)?;
    }
    store.check_key()?;
    trust::stored(store).map_or(Ok(()), |(state, _)| check_trust_file(data_dir, &state))
}

/// Lists the keys and tokens that a data directory lacks.
pub fn missing_keys(data_dir: &Path) -> Result<Vec<&'static str>, Error> {
    let trust_file_has_ca = trust_file::load(data_dir)?.authorities.is_some();
    let mut missing = Vec::new();
    for name in SHARED_FILES {
        let is_copy = trust_file_has_ca && CA_FILES.contains(&name);
        if !is_copy && read(&shared_path(data_dir, name))?.is_none() {
            missing.push(name);
        }
    }
    Ok(missing)
}

/// Replaces the [`missing_keys`] with new ones. What is left of a CA is kept as `FILE.before-TIME`.
pub fn generate_missing_keys(data_dir: &Path) -> Result<(), Error> {
    let missing = missing_keys(data_dir)?;
    if missing.contains(&ENCRYPTION_KEY) {
        return Err(Error::MissingEncryptionKey { path: data_dir.join(ENCRYPTION_KEY) });
    }
    let now = clock::seconds();
    let has_ca = CA_FILES.iter().all(|name| !missing.contains(name));
    let has_trust_file = data_dir.join(trust_file::FILE).exists();
    for name in CA_FILES.into_iter().filter(|name| !missing.contains(name)) {
        let path = data_dir.join(name);
        let kept = data_dir.join(format!("{name}.before-{now}"));
        let result = if !has_ca {
            fs::rename(&path, kept)
        } else if !has_trust_file && missing.is_empty() {
            // The next start may replace it with the store's CA.
            fs::copy(&path, kept).map(drop)
        } else {
            Ok(())
        };
        result.map_err(|source| Error::File { action: "keep a copy of", path, source })?;
    }
    let state = trust_file::load(data_dir)?;
    if !has_ca || missing.is_empty() {
        trust_file::save(data_dir, &state)?;
    }
    let tls_dir = data_dir.join("tls");
    let (ca, _) = authority::load(&tls_dir, &state, now)?;
    token_key(&tls_dir)?;
    JoinSecrets::load(data_dir, &ca, &state, &GivenSecrets::default(), now).map(drop)
}

fn check_files(data_dir: &Path, optional: &[&str]) -> Result<(), Error> {
    let files = missing_keys(data_dir)?;
    if files.iter().any(|name| !optional.contains(name)) {
        let files = files.into_iter().map(stored_name).collect();
        return Err(KeyError::Missing { data_dir: data_dir.to_owned(), files }.into());
    }
    if trust_file::load(data_dir)?.authorities.is_none() {
        authority::check_files(&data_dir.join("tls"))?;
    }
    let path = data_dir.join(SERVICE_ACCOUNT_KEY);
    let pem = read(&path)?.unwrap_or_default();
    TokenKey::from_pem(&pem).map(drop).map_err(|problem| Error::Damaged { path, problem })
}

/// A lost trust file is rebuilt from the store. A store that predates the last CA rotation, as after a restore, would
/// then overwrite the current CA.
fn check_trust_file(data_dir: &Path, stored: &TrustState) -> Result<(), Error> {
    let path = data_dir.join(trust_file::FILE);
    if stored.authorities.is_none() || path.exists() {
        return Ok(());
    }
    match read(&data_dir.join(CA_CERTIFICATE))?.as_deref().and_then(fingerprint) {
        Some(hash) if !stored.ca_hashes().contains(&hash) => Err(KeyError::MissingTrust { path }.into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::{
        pki::{
            Pki,
            tests::{NOW, inputs},
        },
        util::data_dir::JOIN_TOKEN,
    };

    fn load(dir: &TempDir) -> Pki {
        Pki::load(&inputs(dir.path(), &["a"], None, NOW)).unwrap()
    }

    fn server() -> (TempDir, Pki) {
        let dir = tempfile::tempdir().unwrap();
        let pki = load(&dir);
        fs::write(dir.path().join(ENCRYPTION_KEY), "").unwrap();
        (dir, pki)
    }

    #[test]
    fn files_that_early_releases_lack_are_optional() {
        let (dir, _) = server();
        for name in [ENCRYPTION_KEY, SERVER_TOKEN] {
            fs::remove_file(shared_path(dir.path(), name)).unwrap();
        }
        check_keys(dir.path()).unwrap();
        assert!(matches!(generate_missing_keys(dir.path()), Err(Error::MissingEncryptionKey { .. })));
    }

    #[test]
    fn rejects_the_key_of_another_certificate() {
        let (dir, _) = server();
        fs::copy(dir.path().join("tls/admin.key"), dir.path().join("tls/ca.key")).unwrap();
        assert!(matches!(check_keys(dir.path()), Err(Error::Keys(KeyError::Mismatch { .. }))));
    }

    #[test]
    fn generates_only_what_is_missing() {
        for name in ["tls/ca.key", CA_CERTIFICATE, SERVICE_ACCOUNT_KEY, JOIN_TOKEN] {
            let (dir, old) = server();
            fs::remove_file(shared_path(dir.path(), name)).unwrap();
            assert!(matches!(check_keys(dir.path()), Err(Error::Keys(KeyError::Missing { .. }))), "{name}");
            generate_missing_keys(dir.path()).unwrap();
            check_keys(dir.path()).unwrap();
            let new = load(&dir);
            assert_eq!(new.ca_pem != old.ca_pem, CA_FILES.contains(&name), "{name}");
            assert_eq!(new.own_clients != old.own_clients, CA_FILES.contains(&name), "{name}");
            assert_eq!(new.join_secrets.agent.secret != old.join_secrets.agent.secret, name == JOIN_TOKEN, "{name}");
        }
    }

    #[test]
    fn trust_file_is_not_rebuilt_from_an_older_store() {
        let (dir, _) = server();
        let [older, current] = [(); 2].map(|()| {
            let mut state = load(&dir).begin_rotation(NOW).unwrap();
            state.advance();
            trust_file::update(dir.path(), &state).unwrap();
            state
        });
        load(&dir);
        check_trust_file(dir.path(), &older).unwrap();
        fs::remove_file(dir.path().join(trust_file::FILE)).unwrap();
        check_trust_file(dir.path(), &current).unwrap();
        assert!(check_trust_file(dir.path(), &older).is_err());
        generate_missing_keys(dir.path()).unwrap();
        check_trust_file(dir.path(), &older).unwrap();
    }
}
