//! Cluster snapshots: a tar archive of the store image and the cluster's keys. It contains every secret, so only
//! administrators get it, and its entries have mode 0600.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

use axum::body::Body;
use bytes::Bytes;
use http::{Response, StatusCode};
use kinds::status::{Reason, Status};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use store::{Revision, Store};

use crate::{
    cluster::ClusterState,
    request::user::MASTERS,
    response,
    storage::{Storage, encryption},
    util::data_dir::{ENCRYPTION_KEY, SERVER_TOKEN, SHARED_FILES},
};

/// Paths under the data directory, and in the archive.
const FILES: [&str; 6] = SHARED_FILES;
/// Missing from archives of releases without encryption at rest, or without support for several servers.
const OPTIONAL_FILES: [&str; 2] = [ENCRYPTION_KEY, SERVER_TOKEN];
/// The format of data directories and snapshots. Increment it when the previous release would misread them.
pub const DATA_FORMAT: u32 = 1;
/// From format 2 on, an archive must begin with this entry, which holds the number. Format 1 omits it, because earlier
/// releases reject unknown entries.
const FORMAT_ENTRY: &str = "format";
/// Written last, so that a truncated archive lacks it.
const IMAGE_ENTRY: &str = "store";
/// Far more than a certificate or key has.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The contents of a snapshot archive.
#[derive(Debug)]
pub struct Snapshot {
    pub image: Bytes,
    /// The keys, certificates and tokens, by path under the data directory.
    pub files: Vec<(&'static str, Vec<u8>)>,
}

impl Snapshot {
    pub fn read(archive: &[u8]) -> Result<Snapshot, String> {
        let mut files: Vec<(&'static str, Vec<u8>)> = Vec::new();
        let mut image = None;
        let unreadable = |_: io::Error| "not a snapshot, or a truncated one: the archive is damaged".to_owned();
        for entry in tar::Archive::new(archive).entries().map_err(unreadable)? {
            let mut entry = entry.map_err(unreadable)?;
            let name = entry.path().map_err(unreadable)?.to_string_lossy().into_owned();
            if name == FORMAT_ENTRY {
                check_format(&io::read_to_string(entry).map_err(unreadable)?)?;
                continue;
            }
            let known_file = FILES.into_iter().find(|file| *file == name);
            if name != IMAGE_ENTRY && (known_file.is_none() || entry.size() > MAX_FILE_BYTES) {
                return Err(format!("{name:?} does not belong in a snapshot, unless a newer release wrote it"));
            }
            let mut content = Vec::new();
            entry.read_to_end(&mut content).map_err(unreadable)?;
            match known_file {
                Some(file) => files.push((file, content)),
                None => image = Some(Bytes::from(content)),
            }
        }
        let missing = |name: &str| format!("not a snapshot, or a truncated one: {name} is missing");
        let is_missing = |file: &&str| files.iter().all(|(name, _)| name != file) && !OPTIONAL_FILES.contains(file);
        if let Some(file) = FILES.into_iter().find(is_missing) {
            return Err(missing(file));
        }
        Ok(Snapshot { image: image.ok_or_else(|| missing(IMAGE_ENTRY))?, files })
    }

    pub fn file(&self, path: &str) -> Option<&[u8]> {
        self.files.iter().find(|(name, _)| *name == path).map(|(_, content)| content.as_slice())
    }

    /// Whether a store is of this snapshot's cluster, judged by the key encryption key, which is never rotated. Returns
    /// `None` if either has no key.
    pub fn has_key_of(&self, store: &store::Snapshot) -> Option<bool> {
        encryption::is_key_of(self.file(ENCRYPTION_KEY)?, store)
    }

    /// Issues an administrator's certificate and key. They are valid under any clock, so they must stay in memory.
    pub fn admin_identity_pem(&self) -> Option<Vec<u8>> {
        let text = |path| std::str::from_utf8(self.file(path)?).ok();
        let ca_key = KeyPair::from_pem(text("tls/ca.key")?).ok()?;
        let issuer = Issuer::from_ca_cert_pem(text("tls/ca.crt")?, ca_key).ok()?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "minik8s-restore");
        params.distinguished_name.push(DnType::OrganizationName, MASTERS);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
        Some([params.signed_by(&key, &issuer).ok()?.pem(), key.serialize_pem()].concat().into_bytes())
    }
}

fn check_format(entry: &str) -> Result<(), String> {
    match entry.trim().parse::<u32>() {
        Ok(format) if format <= DATA_FORMAT => Ok(()),
        Ok(format) => Err(format!(
            "the snapshot has format {format} of a newer release, and this one reads only up to format {DATA_FORMAT}: \
             use the release that wrote it"
        )),
        Err(_) => Err("not a snapshot: its format is not a number".to_owned()),
    }
}

/// A handle for taking snapshots.
#[derive(Clone)]
pub struct Snapshots {
    data_dir: PathBuf,
    store: Store,
}

impl ClusterState {
    pub fn snapshots(&self) -> Snapshots {
        Snapshots { data_dir: self.data_dir.clone(), store: self.store.raw().clone() }
    }
}

impl Snapshots {
    /// The store's current revision.
    pub fn revision(&self) -> Revision {
        self.store.snapshot().revision()
    }

    /// Returns the cluster's generation, if it was restored as a copy beside its original.
    pub fn copy_generation(&self) -> Option<u64> {
        let state = self.store.snapshot();
        state.is_copy().then(|| state.generation())
    }

    pub async fn take(&self) -> Result<SnapshotArchive, String> {
        self.store.read_barrier().await.map_err(|error| error.to_string())?;
        let Snapshots { data_dir, store } = self.clone();
        let packed = tokio::task::spawn_blocking(move || {
            let (revision, image) = store.export();
            Ok(SnapshotArchive { revision, archive: pack(&data_dir, &image)? })
        });
        packed.await.map_err(|error| error.to_string())?
    }
}

pub struct SnapshotArchive {
    /// Orders snapshots independently of the clock.
    pub revision: Revision,
    /// For [`Snapshot::read`].
    pub archive: Vec<u8>,
}

impl SnapshotArchive {
    /// Packs a data directory that another release has written. It adds no file, so that release can restore it.
    pub fn of_existing_files(data_dir: &Path, revision: Revision, image: &[u8]) -> Result<SnapshotArchive, String> {
        let files: Vec<&str> = FILES.into_iter().filter(|name| data_dir.join(name).exists()).collect();
        Ok(SnapshotArchive { revision, archive: pack_files(data_dir, &files, image)? })
    }
}

fn pack(data_dir: &Path, image: &[u8]) -> Result<Vec<u8>, String> {
    pack_files(data_dir, &FILES, image)
}

fn pack_files(data_dir: &Path, files: &[&str], image: &[u8]) -> Result<Vec<u8>, String> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut add = |name: &str, content: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        archive.append_data(&mut header, name, content).map_err(|error| format!("pack {name}: {error}"))
    };
    for name in files {
        let path = data_dir.join(name);
        add(name, &fs::read(&path).map_err(|error| format!("read {}: {error}", path.display()))?)?;
    }
    add(IMAGE_ENTRY, image)?;
    archive.into_inner().map_err(|error| format!("pack: {error}"))
}

pub async fn respond(storage: &Storage, cluster: &ClusterState) -> Result<Response<Body>, Status> {
    storage.read_barrier().await?;
    let snapshot = cluster.snapshots().take().await;
    let snapshot =
        snapshot.map_err(|error| Status::new(Reason::InternalError, format!("failed to take a snapshot: {error}")))?;
    Ok(response::bytes(StatusCode::OK, "application/x-tar", snapshot.archive))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_round_trips_and_rejects_damage() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("tls")).expect("made");
        for name in FILES {
            fs::write(dir.path().join(name), name).expect("written");
        }
        let archive = pack(dir.path(), b"image").expect("packed");
        let snapshot = Snapshot::read(&archive).expect("read");
        assert_eq!(&snapshot.image[..], b"image");
        assert_eq!(snapshot.files, FILES.map(|name| (name, name.as_bytes().to_vec())));

        for end in [0, 512, archive.len() / 2, archive.len() - 2048] {
            let error = Snapshot::read(&archive[..end]).expect_err("truncated archive");
            assert!(error.contains("a truncated one"), "{end}: {error}");
        }
        let required_files: Vec<&str> = FILES.into_iter().filter(|name| !OPTIONAL_FILES.contains(name)).collect();
        let archive = pack_files(dir.path(), &required_files, b"image").expect("packed");
        let files = Snapshot::read(&archive).expect("an older archive is readable").files;
        assert_eq!(files.iter().map(|(name, _)| *name).collect::<Vec<_>>(), required_files);

        let mut builder = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(1);
        builder.append_data(&mut header, "tls/server.key", &b"x"[..]).expect("packed");
        let foreign = Snapshot::read(&builder.into_inner().expect("packed")).expect_err("a foreign file");
        assert!(foreign.contains("\"tls/server.key\" does not belong"), "{foreign}");
    }
}
