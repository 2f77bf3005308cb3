//! The registry's files. Each is synced before it gets its name.
//!
//! | path | content |
//! |---|---|
//! | `blobs/HEX` | a layer, configuration or manifest |
//! | `manifests/HEX` | the media type of a manifest |
//! | `tags/REPOSITORY/TAG` | the digest of a manifest; `+` stands for `/` in the repository's name |
//! | `deleted/REPOSITORY/HEX` | empty: the manifest was deleted from this repository, but others may use it |
//! | `uploads/` | unfinished files |

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use axum::body::Body;
use futures_util::StreamExt;
use parking_lot::{Mutex, MutexGuard};
use tempfile::{NamedTempFile, TempPath};
use tokio::{fs, io::AsyncWriteExt};

use super::{
    error::Error,
    route::{Digest, Reference, Repository, UploadId},
};

/// Each upload holds an open file. Clients push about six layers at a time.
const MAX_UPLOADS: usize = 256;
/// Frees the disk space of an interrupted push.
const UPLOAD_TTL: Duration = Duration::from_secs(600);
/// Above the largest layers of machine learning images.
const MAX_BLOB_BYTES: u64 = 64 << 30;

pub struct Storage {
    dir: PathBuf,
    /// A request takes its upload out of this map, so an upload has one writer, and is deleted if a request fails.
    idle_uploads: Mutex<HashMap<UploadId, Upload>>,
}

struct Upload {
    file: fs::File,
    path: TempPath,
    hash: ring::digest::Context,
    size: u64,
    idle_since: Instant,
}

impl Storage {
    pub fn open(dir: &Path) -> io::Result<Storage> {
        host::paths::create_private_dir(dir)?;
        if dir.join("uploads").exists() {
            std::fs::remove_dir_all(dir.join("uploads"))?;
        }
        for name in ["blobs", "manifests", "tags", "uploads"] {
            std::fs::create_dir_all(dir.join(name))?;
        }
        Ok(Storage { dir: dir.to_owned(), idle_uploads: Mutex::default() })
    }

    pub fn has_blob(&self, digest: &Digest) -> bool {
        self.blob_path(digest).exists()
    }

    pub async fn open_blob(&self, digest: &Digest) -> Result<fs::File, Error> {
        fs::File::open(self.blob_path(digest)).await.map_err(if_missing(Error::BlobUnknown))
    }

    pub fn begin_upload(&self) -> Result<UploadId, Error> {
        let mut uploads = self.idle_uploads();
        uploads.retain(|_, upload| upload.idle_since.elapsed() < UPLOAD_TTL);
        if uploads.len() >= MAX_UPLOADS {
            return Err(Error::TooManyUploads);
        }
        let (file, path) = self.temp_file()?;
        let (id, hash) = (fastrand::u64(..), ring::digest::Context::new(&ring::digest::SHA256));
        uploads.insert(id, Upload { file, path, hash, size: 0, idle_since: Instant::now() });
        Ok(id)
    }

    pub fn upload_size(&self, id: &UploadId) -> Result<u64, Error> {
        self.idle_uploads().get(id).map(|upload| upload.size).ok_or(Error::UploadUnknown)
    }

    /// Returns the new size of the upload.
    pub async fn append(&self, id: &UploadId, offset: Option<u64>, body: Body) -> Result<u64, Error> {
        if offset.is_some() && offset != Some(self.upload_size(id)?) {
            return Err(Error::InvalidRange);
        }
        let (mut upload, mut chunks) = (self.take_upload(id)?, body.into_data_stream());
        loop {
            let next = tokio::time::timeout(super::BODY_TIMEOUT, chunks.next()).await.map_err(io::Error::from)?;
            let Some(chunk) = next.transpose().map_err(io::Error::other)? else { break };
            upload.size += chunk.len() as u64;
            if upload.size > MAX_BLOB_BYTES {
                return Err(Error::BlobTooLarge);
            }
            upload.hash.update(&chunk);
            upload.file.write_all(&chunk).await?;
        }
        let size = upload.size;
        self.idle_uploads().insert(*id, Upload { idle_since: Instant::now(), ..upload });
        Ok(size)
    }

    pub async fn commit_upload(&self, id: &UploadId, digest: &Digest) -> Result<(), Error> {
        let Upload { file, path, hash, .. } = self.take_upload(id)?;
        if Digest::from(hash.finish()) != *digest {
            return Err(Error::DigestMismatch);
        }
        Ok(persist(file, path, &self.blob_path(digest)).await?)
    }

    pub fn cancel_upload(&self, id: &UploadId) -> Result<(), Error> {
        self.take_upload(id).map(drop)
    }

    /// Marks a blob as a manifest, and points a tag at it.
    pub async fn record_manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
        digest: &Digest,
        media_type: &str,
    ) -> io::Result<()> {
        self.write(&self.manifest_path(digest), media_type).await?;
        match fs::remove_file(self.deleted_dir(repository).join(digest.hex())).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
        let Reference::Tag(tag) = reference else { return Ok(()) };
        fs::create_dir_all(self.tags_dir(repository)).await?;
        self.write(&self.tags_dir(repository).join(tag), &digest.to_string()).await
    }

    /// Returns the digest and the media type of a manifest.
    pub async fn resolve(&self, repository: &Repository, reference: &Reference) -> Result<(Digest, String), Error> {
        let read = |path: PathBuf| async { fs::read_to_string(path).await.map_err(if_missing(Error::ManifestUnknown)) };
        let digest = match reference {
            Reference::Tag(tag) => Digest::parse(&read(self.tags_dir(repository).join(tag)).await?)?,
            Reference::Digest(digest) => digest.clone(),
        };
        if self.deleted_dir(repository).join(digest.hex()).exists() {
            return Err(Error::ManifestUnknown);
        }
        let media_type = read(self.manifest_path(&digest)).await?;
        Ok((digest, media_type))
    }

    /// Deletes a tag, or a manifest with its tags, from one repository.
    pub async fn delete_manifest(&self, repository: &Repository, reference: &Reference) -> Result<(), Error> {
        let (digest, _) = self.resolve(repository, reference).await?;
        let tags_dir = self.tags_dir(repository);
        if let Reference::Tag(tag) = reference {
            return fs::remove_file(tags_dir.join(tag)).await.map_err(if_missing(Error::ManifestUnknown));
        }
        let tags = if tags_dir.exists() { list(&tags_dir).await? } else { Vec::new() };
        for tag in tags {
            let path = tags_dir.join(tag);
            if fs::read_to_string(&path).await? == digest.to_string() {
                fs::remove_file(path).await?;
            }
        }
        fs::create_dir_all(self.deleted_dir(repository)).await?;
        Ok(self.write(&self.deleted_dir(repository).join(digest.hex()), "").await?)
    }

    pub async fn tags(&self, repository: &Repository) -> Result<Vec<String>, Error> {
        list(&self.tags_dir(repository)).await.map_err(if_missing(Error::NameUnknown))
    }

    pub async fn repositories(&self) -> io::Result<Vec<String>> {
        Ok(list(&self.dir.join("tags")).await?.iter().map(|name| name.replace('+', "/")).collect())
    }

    fn take_upload(&self, id: &UploadId) -> Result<Upload, Error> {
        self.idle_uploads().remove(id).ok_or(Error::UploadUnknown)
    }

    fn idle_uploads(&self) -> MutexGuard<'_, HashMap<UploadId, Upload>> {
        self.idle_uploads.lock()
    }

    async fn write(&self, destination: &Path, text: &str) -> io::Result<()> {
        let (mut file, path) = self.temp_file()?;
        file.write_all(text.as_bytes()).await?;
        persist(file, path, destination).await
    }

    fn temp_file(&self) -> io::Result<(fs::File, TempPath)> {
        let (file, path) = NamedTempFile::new_in(self.dir.join("uploads"))?.into_parts();
        Ok((file.into(), path))
    }

    fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.dir.join("blobs").join(digest.hex())
    }

    fn manifest_path(&self, digest: &Digest) -> PathBuf {
        self.dir.join("manifests").join(digest.hex())
    }

    fn deleted_dir(&self, repository: &Repository) -> PathBuf {
        self.dir.join("deleted").join(repository.as_str().replace('/', "+"))
    }

    fn tags_dir(&self, repository: &Repository) -> PathBuf {
        self.dir.join("tags").join(repository.as_str().replace('/', "+"))
    }
}

async fn persist(mut file: fs::File, path: TempPath, destination: &Path) -> io::Result<()> {
    // Only `flush` reports a failure of the last write.
    file.flush().await?;
    file.sync_data().await?;
    Ok(path.persist(destination)?)
}

async fn list(dir: &Path) -> io::Result<Vec<String>> {
    let (mut entries, mut names) = (fs::read_dir(dir).await?, Vec::new());
    while let Some(entry) = entries.next_entry().await? {
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

fn if_missing(missing: Error) -> impl FnOnce(io::Error) -> Error {
    |error| if error.kind() == io::ErrorKind::NotFound { missing } else { error.into() }
}
