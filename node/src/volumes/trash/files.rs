//! The trash on disk. Everything here blocks, and the caller keeps changes of one entry apart.
//!
//! An entry is the directory `.trash+ID` beside the volume's former one, and the record `.trash+ID.json` in the storage
//! directory. No handle begins with a dot or has a `+`, so no release takes either for a volume.
//!
//! Invariant: the record is written before the directory arrives, and is removed after it is empty. A purge begins by
//! renaming the record to `.trash+ID.purging`, so a half removed directory is never restored.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use client::object;
use host::{paths::StorageDirs, project_quota, util::fs_tree};
use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::protocol::{Entry, Restore};
use crate::{
    state_files,
    volumes::{
        backup::replaced,
        local::{self, deletion},
        transfer::sync_parent,
    },
};

const PREFIX: &str = ".trash+";
const RECORD_SUFFIX: &str = ".json";
const PURGING_SUFFIX: &str = ".purging";
/// Holds the trash's clock, in seconds.
const CLOCK_FILE: &str = ".trash-clock";
const ID_BYTES: usize = 8;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    #[serde(flatten)]
    pub entry: Entry,
    /// The directory that holds the entry, unless that is the storage directory.
    parent: Option<PathBuf>,
    /// When the PersistentVolume was created, in Unix seconds.
    pub created: i64,
    /// The trash's clock at the deletion.
    pub deleted_at: Duration,
    pub inodes: Option<u64>,
    #[serde(skip)]
    pub is_purging: bool,
}

impl Record {
    /// Describes a volume whose directory is `dir`. An attempt that is repeated after a crash gets the same ID.
    pub fn new(storage: &StorageDirs, volume: &PersistentVolume, dir: &Path, time: i64) -> io::Result<Record> {
        let handle = local::handle(volume).unwrap_or_default();
        let identity = format!("{handle} {} {}", object::uid(volume), dir.symlink_metadata()?.ino());
        let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone()).unwrap_or_default();
        let entry = Entry {
            id: hex::encode(&Sha256::digest(identity)[..ID_BYTES]),
            time,
            handle: handle.to_owned(),
            volume: object::to_value(volume)?,
            namespace: claim.namespace.unwrap_or_default(),
            claim: claim.name.unwrap_or_default(),
            claim_uid: claim.uid.unwrap_or_default(),
            ..Entry::default()
        };
        Ok(Record {
            entry,
            parent: dir.parent().filter(|parent| *parent != storage.default_dir).map(Path::to_owned),
            created: volume.metadata.creation_timestamp.as_ref().map_or(time, |created| created.0.as_second()),
            ..Record::default()
        })
    }

    pub fn dir(&self, storage: &StorageDirs) -> PathBuf {
        self.parent.as_ref().unwrap_or(&storage.default_dir).join(self.file_name(""))
    }

    pub fn is_external(&self) -> bool {
        self.parent.is_some()
    }

    /// Whether a missing directory may be on a disk that is not mounted. The record is then all that leads to it.
    pub fn may_be_unmounted(&self) -> bool {
        self.is_external() && self.entry.restored_as.is_none()
    }

    /// Returns the file system of the entry's directory. There is none if it is restored, or its disk is not mounted.
    pub fn device(&self, storage: &StorageDirs) -> Option<u64> {
        let dir = self.dir(storage);
        let found = dir.symlink_metadata();
        // An interrupted purge may have left only the replaced data.
        let found = if self.is_purging { found.or_else(|_| replaced::copies_of(&dir).metadata()) } else { found };
        found.ok().map(|meta| meta.dev())
    }

    pub fn save(&self, storage: &StorageDirs) -> io::Result<()> {
        write_state(storage, &self.file_name(RECORD_SUFFIX), &serde_json::to_string(self)?)
    }

    /// Moves the volume's directory into the trash.
    pub fn move_in(&self, storage: &StorageDirs, volume_dir: &Path) -> io::Result<()> {
        self.save(storage)?;
        deletion::detach(volume_dir, &self.dir(storage))
    }

    /// Makes the entry's directory that of a volume. The record stays, so that a repeated request is recognized.
    pub fn move_out(&mut self, storage: &StorageDirs, request: &Restore) -> io::Result<()> {
        self.entry.restored_as = Some(request.handle.clone());
        self.save(storage)?;
        let dir = self.dir(storage);
        if let Err(error) = project_quota::keep_after_rename(&dir, Path::new(&self.entry.handle)) {
            tracing::warn!(volume = request.handle, %error, "failed to keep the project quota of a restored volume");
        }
        deletion::attach(storage, &dir, request)
    }

    /// Needs no free space.
    pub fn begin_purge(&self, storage: &StorageDirs) -> io::Result<()> {
        let purging = storage.default_dir.join(self.file_name(PURGING_SUFFIX));
        match fs::rename(storage.default_dir.join(self.file_name(RECORD_SUFFIX)), &purging) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            renamed => renamed.and_then(|()| sync_parent(&purging)),
        }
    }

    /// The empty directory outlasts the record, so a record without a directory never means a finished purge.
    pub fn finish_purge(&self, storage: &StorageDirs) -> io::Result<()> {
        let dir = self.dir(storage);
        let disk = || dir.parent()?.metadata().ok().map(|meta| meta.dev());
        let disk_before = disk();
        let was_present = self.device(storage).is_some();
        replaced::remove(&dir)?;
        if dir.symlink_metadata().is_ok_and(|meta| meta.is_dir()) {
            fs_tree::clear(&dir)?;
            fs::File::open(&dir)?.sync_all()?;
        }
        if was_present {
            sync_parent(&dir)?;
        }
        if self.may_be_unmounted() && (!was_present || disk() != disk_before) {
            return Err(io::Error::other("its disk is not mounted"));
        }
        fs_tree::remove(&storage.default_dir.join(self.file_name(PURGING_SUFFIX)))?;
        fs_tree::remove(&dir)
    }

    /// Includes the replaced data. What cannot be counted is left out.
    pub fn measure_usage(&self, storage: &StorageDirs) -> fs_tree::TreeUsage {
        let dir = self.dir(storage);
        let of_tree = |tree: &Path| fs_tree::measure(tree).ok().flatten().unwrap_or_default();
        let (volume, copies) = (of_tree(&dir), of_tree(&replaced::copies_of(&dir)));
        fs_tree::TreeUsage { bytes: volume.bytes + copies.bytes, inodes: volume.inodes + copies.inodes }
    }

    fn file_name(&self, suffix: &str) -> String {
        format!("{PREFIX}{}{suffix}", self.entry.id)
    }
}

/// Reads all records, in the order of their deletion. An entry whose record is damaged can still be purged.
pub fn read_records(storage: &StorageDirs) -> Vec<Record> {
    let read_record = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.strip_prefix(PREFIX)?;
        let id = name.strip_suffix(RECORD_SUFFIX).or(name.strip_suffix(PURGING_SUFFIX))?;
        let mut record: Record = serde_json::from_slice(&fs::read(&path).ok()?).unwrap_or_default();
        record.entry.id = id.to_owned();
        record.is_purging = name.ends_with(PURGING_SUFFIX);
        Some(record)
    };
    let mut records: Vec<Record> =
        fs_tree::children(&storage.default_dir).into_iter().filter_map(read_record).collect();
    records.sort_by_key(|record| record.deleted_at);
    records
}

pub fn read_clock(storage: &StorageDirs) -> Duration {
    let text = fs::read_to_string(storage.default_dir.join(CLOCK_FILE)).unwrap_or_default();
    Duration::from_secs(text.trim().parse::<u32>().unwrap_or(0).into())
}

/// An empty trash needs no clock.
pub fn write_clock(storage: &StorageDirs, clock: Option<Duration>) -> io::Result<()> {
    match clock {
        Some(clock) => write_state(storage, CLOCK_FILE, &clock.as_secs().to_string()),
        None => fs_tree::remove(&storage.default_dir.join(CLOCK_FILE)),
    }
}

/// Keeps the kind of the error, by which a full disk is recognized.
fn write_state(storage: &StorageDirs, name: &str, text: &str) -> io::Result<()> {
    state_files::write(&storage.default_dir, name, &format!("{text}\n")).map_err(|error| {
        let kind = if let crate::Error::Io { source, .. } = &error { source.kind() } else { io::ErrorKind::Other };
        io::Error::new(kind, utils::with_causes(&error))
    })
}
