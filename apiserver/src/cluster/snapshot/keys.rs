//! The keys, certificates and tokens in a snapshot.

use std::{fs, path::Path};

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};

use crate::{
    request::user::MASTERS,
    storage::encryption::{WrappedKeys, encryption_key_of},
    util::data_dir::{ENCRYPTION_KEY, SERVER_TOKEN, SHARED_FILES, shared_path},
};

/// Missing from the archive of a cluster that had no encryption at rest, or no server token.
pub(super) const OPTIONAL_FILES: [&str; 2] = [ENCRYPTION_KEY, SERVER_TOKEN];

#[derive(Clone, Default)]
pub struct SnapshotKeys {
    /// By path under the data directory, which is also the path in the archive.
    pub files: Vec<(&'static str, Vec<u8>)>,
}

impl SnapshotKeys {
    /// The user of [`SnapshotKeys::admin_identity_pem`], as which a restore asks the cluster for its state.
    pub const RESTORE_USER: &str = "minik8s-restore";

    pub fn file(&self, path: &str) -> Option<&[u8]> {
        self.files.iter().find(|(name, _)| *name == path).map(|(_, content)| content.as_slice())
    }

    /// Returns a file without which no server starts, if one is missing.
    pub fn missing(&self) -> Option<&'static str> {
        SHARED_FILES.into_iter().find(|file| self.file(file).is_none() && !OPTIONAL_FILES.contains(file))
    }

    /// Whether this snapshot's key encryption key opens a store. It opens none of another cluster, nor one from the other
    /// side of a replacement of that key. Returns `None` if either has no key.
    pub fn has_key_of(&self, store: &WrappedKeys) -> Option<bool> {
        store.opens_with(self.file(ENCRYPTION_KEY)?)
    }

    /// Issues an administrator's certificate and key. They are valid under any clock, so they must stay in memory.
    pub fn admin_identity_pem(&self) -> Option<Vec<u8>> {
        let text = |path| std::str::from_utf8(self.file(path)?).ok();
        let ca_key = KeyPair::from_pem(text("tls/ca.key")?).ok()?;
        let issuer = Issuer::from_ca_cert_pem(text("tls/ca.crt")?, ca_key).ok()?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, Self::RESTORE_USER);
        params.distinguished_name.push(DnType::OrganizationName, MASTERS);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
        Some([params.signed_by(&key, &issuer).ok()?.pem(), key.serialize_pem()].concat().into_bytes())
    }

    pub(super) fn load(data_dir: &Path) -> Result<SnapshotKeys, String> {
        SnapshotKeys::load_files(data_dir, SHARED_FILES.into_iter())
    }

    pub(super) fn load_existing(data_dir: &Path) -> Result<SnapshotKeys, String> {
        SnapshotKeys::load_files(data_dir, SHARED_FILES.into_iter().filter(|name| shared_path(data_dir, name).exists()))
    }

    /// Takes the key that opens `store` from the data directory, whose current key differs around a replacement.
    pub(super) fn with_key_of(mut self, store: &store::Export, data_dir: &Path) -> SnapshotKeys {
        let wrapped = WrappedKeys::of(&store.state());
        if self.has_key_of(&wrapped) == Some(false)
            && let Ok(Some(key)) = encryption_key_of(data_dir, &wrapped)
            && let Some((_, content)) = self.files.iter_mut().find(|(name, _)| *name == ENCRYPTION_KEY)
        {
            *content = key;
        }
        self
    }

    fn load_files(data_dir: &Path, names: impl Iterator<Item = &'static str>) -> Result<SnapshotKeys, String> {
        let mut files = Vec::new();
        for name in names {
            let path = shared_path(data_dir, name);
            files.push((name, fs::read(&path).map_err(|error| format!("read {}: {error}", path.display()))?));
        }
        Ok(SnapshotKeys { files })
    }
}
