//! Snapshots in S3, as `FOLDER/CLUSTER/TIME-REVISION.snapshot`. Every call blocks.

use std::{
    io::{self, Read, Write},
    path::Path,
};

use apiserver::{SealFormat, Snapshot, SnapshotStream};
use backup::{BucketPath, ReadMode, Storage};
use jiff::Timestamp;
use reporting::{Context, Result, ensure};
use store::SnapshotSummary;

use super::{
    EXTENSION, Opened, Opener, Seal, Secret, TIME_FORMAT, decode, encode, read_back,
    retention::{self, EXTRA_SUFFIX, Entry},
};
use crate::s3::S3Settings;

/// Where scheduled snapshots go.
#[derive(Clone)]
pub struct Destination {
    pub path: BucketPath,
    pub settings: S3Settings,
    pub secret: Secret,
}

impl Destination {
    pub fn storage(&self) -> Result<Storage> {
        self.settings.storage(self.path.clone())
    }

    /// An extra snapshot displaces no regular one.
    pub fn upload(
        &self,
        data_dir: &Path,
        cluster: &str,
        snapshot: SnapshotStream,
        is_extra: bool,
    ) -> Result<RemoteFile> {
        let time = Timestamp::now().strftime(TIME_FORMAT);
        let suffix = if is_extra { EXTRA_SUFFIX } else { "" };
        let key = format!("{cluster}/{time}-{}{suffix}.{EXTENSION}", snapshot.summary.revision);
        let file = RemoteFile { storage: self.storage()?, key };
        file.save(&self.secret.seal(data_dir, SealFormat::Any)?, |out| snapshot.write_to(out))?;
        Ok(file)
    }
}

pub struct RemoteFile {
    storage: Storage,
    key: String,
}

impl RemoteFile {
    /// Returns `None` for a local file.
    pub fn parse(file: &Path, settings: &S3Settings) -> Result<Option<RemoteFile>> {
        let Some(path) = file.to_str().and_then(|url| url.strip_prefix("s3://")) else { return Ok(None) };
        let parts = path.rsplit_once('/').filter(|(_, name)| !["", ".", ".."].contains(name));
        let (folder, name) = parts.context("expected s3://BUCKET/PATH/FILE")?;
        let storage = settings.storage(format!("s3://{folder}").parse()?)?;
        Ok(Some(RemoteFile { storage, key: name.to_owned() }))
    }

    pub fn url(&self) -> String {
        format!("{}/{}", self.storage, self.key)
    }

    /// Reads the snapshot with `parse`, such as [`Snapshot::read`].
    pub fn read<T>(&self, opener: &Opener, parse: impl FnOnce(&mut dyn Read) -> io::Result<T>) -> Result<Opened<T>> {
        // The keys in an unencrypted archive have no checksum, which would reveal damage on their way here.
        self.read_in_mode(ReadMode::Confirmed, |object| decode(object, opener, parse))
    }

    /// Uploads the archive that `write` produces, and verifies it by reading it back. Also returns its size in bytes.
    pub fn save(
        &self,
        seal: &Seal,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(SnapshotSummary, u64)> {
        ensure!(!self.storage.contains(&self.key)?, "{} already exists: choose another name", self.url());
        let mut object = self.storage.writer(&self.key);
        encode(&mut object, seal, |out| Ok(write(out)?))?;
        let bytes = object.finish()?;
        let inspect =
            |mode| self.read_in_mode(mode, |object| read_back(object, seal, |archive| Snapshot::inspect(archive)));
        let summary = inspect(ReadMode::Once).or_else(|_| inspect(ReadMode::Confirmed));
        if summary.is_err() {
            // It would look like a valid snapshot, and count for the retention.
            let _ = self.storage.delete(&self.key);
        }
        Ok((summary.with_context(|| format!("{} could not be read back", self.url()))?, bytes))
    }

    /// Lists the other files in its folder that are named like snapshots, or like this one.
    pub(super) fn siblings(&self) -> Result<Vec<RemoteFile>> {
        let own = Path::new(&self.key);
        let is_sibling = |key: &Path| {
            let has_extension = key.extension() == own.extension() || key.extension().is_some_and(|it| it == EXTENSION);
            key != own && key.parent() == own.parent() && has_extension
        };
        let keys = self.storage.list("")?.into_iter().map(|object| object.key).filter(|key| is_sibling(Path::new(key)));
        Ok(keys.map(|key| RemoteFile { storage: self.storage.clone(), key }).collect())
    }

    /// Keeps `keep` scheduled snapshots of a cluster, including this one.
    pub fn retain(&self, cluster: &str, keep: usize) -> Result<()> {
        let saved = entry(&self.key).with_context(|| format!("{} is not a scheduled snapshot", self.url()))?;
        let keys = self.storage.list(cluster)?.into_iter().map(|object| object.key);
        let keys = keys.filter(|key| *key != self.key && Path::new(key).parent() == Some(Path::new(cluster)));
        let earlier = keys.filter_map(|key| Some((entry(&key)?, key))).collect();
        for key in retention::expired(earlier, saved, keep) {
            self.storage.delete(&key)?;
        }
        Ok(())
    }

    fn read_in_mode<T>(&self, mode: ReadMode, read: impl FnOnce(&mut dyn Read) -> Result<T>) -> Result<T> {
        let missing = || format!("{} does not exist: see `minik8s snapshot ls {}`", self.url(), self.storage);
        let mut object = self.storage.reader(&self.key, mode)?.with_context(missing)?;
        read(&mut object).with_context(|| format!("read {}", self.url()))
    }
}

pub struct Listed {
    pub url: String,
    pub modified: Timestamp,
    pub bytes: u64,
}

/// Lists the snapshots of all clusters below a folder, each cluster's by revision.
pub fn list(folder: BucketPath, settings: &S3Settings) -> Result<Vec<Listed>> {
    let storage = settings.storage(folder)?;
    let mut objects = storage.list("")?;
    objects.retain(|object| object.key.rsplit('.').next() == Some(EXTENSION));
    objects.sort_by_cached_key(|object| {
        (Path::new(&object.key).parent().map(Path::to_owned), entry(&object.key).map(|it| it.revision))
    });
    Ok(objects
        .iter()
        .map(|it| Listed { url: format!("{storage}/{}", it.key), modified: it.modified, bytes: it.size })
        .collect())
}

/// Parses the name of a scheduled snapshot. Returns `None` for a file that a user has put beside them.
pub(super) fn entry(key: &str) -> Option<Entry> {
    let stem = key.rsplit('/').next()?.strip_suffix(EXTENSION)?.strip_suffix('.')?;
    let of_extra = stem.strip_suffix(EXTRA_SUFFIX);
    let (time, revision) = of_extra.unwrap_or(stem).split_once('-')?;
    let revision = revision.parse().ok().filter(|_| time.chars().filter(|c| !c.is_ascii_digit()).eq("TZ".chars()))?;
    Some(Entry { revision, is_extra: of_extra.is_some() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_ignores_the_time_and_spares_other_clusters_and_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::directory(dir.path().into());
        let key = |cluster: &str, year: u32, revision: u64| format!("{cluster}/{year}0101T000000Z-{revision}.snapshot");
        let kept = [key("a", 1970, 11), key("a", 2020, 10), "a/mine.snapshot".to_owned(), key("b", 2020, 1)];
        for key in kept.iter().chain([&key("a", 2030, 9), &"a/20200101T000000Z-10-credentials.snapshot".to_owned()]) {
            storage.put(key, Vec::new().into()).unwrap();
        }
        RemoteFile { storage: storage.clone(), key: key("a", 1970, 11) }.retain("a", 2).unwrap();
        assert_eq!(Vec::from_iter(storage.list("").unwrap().into_iter().map(|object| object.key)), kept);
    }
}
