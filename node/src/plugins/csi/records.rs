//! How far each pod's volume has got on this node: the kubelet's "actual state of the world".

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use host::{
    mounts,
    paths::{KubeletDirs, PODS_DIR},
    util::{
        blocking::in_place,
        fs_tree::{self, children},
    },
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shared::storage::unique_volume_name;
use tokio::sync::watch;
use utils::AtomicFile;

use super::volumes_dir;
use crate::volumes::kubelet_layout;

pub const RECORD_FILE: &str = "vol_data.json";

/// Mounting goes down this list, and unmounting up. An uncertain call may have succeeded, so it is repeated before the
/// volume is used, and undone before the volume is forgotten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MountState {
    /// The volume must stay attached, but the driver has nothing to undo.
    NotStaged,
    StageUncertain,
    /// Also that of a volume which needs no staging.
    Staged,
    PublishUncertain,
    /// Also that of a stored record without a state. It is trusted only while the volume is mounted.
    #[default]
    Published,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeRecord {
    pub driver_name: String,
    pub volume_handle: String,
    #[serde(default)]
    pub state: MountState,
    /// The node-wide staging path, as the driver sees it.
    pub staging_path: Option<String>,
    #[serde(default)]
    pub skip_attach: bool,
    /// Set before the mount and cleared once `fsGroup` is applied. Recorded here because file modes cannot tell whether
    /// it was applied: the pod may change them.
    #[serde(default)]
    pub fs_group_pending: bool,
    /// The size at which this node mounted or last expanded the volume.
    pub capacity_bytes: Option<i64>,
}

impl VolumeRecord {
    pub fn unique_name(&self) -> String {
        unique_volume_name(&self.driver_name, &self.volume_handle)
    }

    pub fn may_be_published(&self) -> bool {
        self.state >= MountState::PublishUncertain
    }

    /// The path to unstage, if any.
    pub fn staged_path(&self) -> Option<&str> {
        self.staging_path.as_deref().filter(|_| self.state >= MountState::StageUncertain)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodVolume {
    pub pod_uid: String,
    /// The name of its directory.
    pub name: String,
}

impl PodVolume {
    /// As the driver sees it.
    pub fn target_path(&self) -> String {
        format!("{}/{}/mount", volumes_dir(&self.pod_uid), self.name)
    }

    fn target(&self, kubelet: &KubeletDirs) -> PathBuf {
        self.dir(kubelet).join("mount")
    }

    fn dir(&self, kubelet: &KubeletDirs) -> PathBuf {
        kubelet.resolve(Path::new(&volumes_dir(&self.pod_uid))).join(&self.name)
    }
}

/// Invariant: the files never show less to undo than the memory does.
#[derive(Default)]
pub struct Records {
    kubelet: KubeletDirs,
    by_volume: Mutex<BTreeMap<PodVolume, VolumeRecord>>,
    /// The volumes whose files could not be read at the start, with the reason.
    unreadable: BTreeMap<PodVolume, String>,
    /// Signals that `volumesInUse` may have changed.
    pub changed: watch::Sender<()>,
}

impl Records {
    pub fn load(kubelet: KubeletDirs) -> Records {
        let mut records = Records { kubelet, ..Records::default() };
        for volume in in_place(|| list_volumes(&records.kubelet)) {
            let file = volume.dir(&records.kubelet).join(RECORD_FILE);
            match in_place(|| read_record(&file)) {
                Ok(record) => drop(records.by_volume.get_mut().insert(volume, record)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(file = %file.display(), %error, "failed to read the record of a CSI volume");
                    records.unreadable.insert(volume, format!("read {}: {error}", file.display()));
                }
            }
        }
        records
    }

    pub fn get(&self, volume: &PodVolume) -> Option<VolumeRecord> {
        self.by_volume.lock().get(volume).cloned()
    }

    pub fn of_pod(&self, pod_uid: &str) -> Vec<(PodVolume, VolumeRecord)> {
        let records = self.by_volume.lock();
        let own = records.iter().filter(|(volume, _)| volume.pod_uid == pod_uid);
        own.map(|(volume, record)| (volume.clone(), record.clone())).collect()
    }

    pub fn has_mounts(&self, pod_uid: &str) -> bool {
        self.of_pod(pod_uid).iter().any(|(_, record)| record.may_be_published())
            || self
                .unreadable_of_pod(pod_uid)
                .iter()
                .any(|(volume, _)| mounts::is_mounted(&volume.target(&self.kubelet)))
    }

    /// Removes the pod's unreadable records. Fails if such a volume is still mounted, since its driver is unknown.
    pub fn remove_unreadable(&self, pod_uid: &str) -> Result<(), String> {
        for (volume, error) in self.unreadable_of_pod(pod_uid) {
            let target = volume.target(&self.kubelet);
            if mounts::is_mounted(&target) {
                return Err(format!("{error}; unmount {} to continue", target.display()));
            }
            self.remove(volume)?;
        }
        Ok(())
    }

    /// Returns the pod's unreadable records, except those that a refresh has replaced.
    fn unreadable_of_pod(&self, pod_uid: &str) -> Vec<(&PodVolume, &String)> {
        self.unreadable.iter().filter(|(volume, _)| volume.pod_uid == pod_uid && self.get(volume).is_none()).collect()
    }

    /// Whether the kernel has a mount of the pod. Its records also outlast a reboot.
    pub fn is_mounted(&self, pod_uid: &str) -> bool {
        self.of_pod(pod_uid).iter().any(|(volume, _)| mounts::is_mounted(&volume.target(&self.kubelet)))
    }

    pub fn pod_uids(&self) -> BTreeSet<String> {
        self.by_volume.lock().keys().map(|volume| volume.pod_uid.clone()).collect()
    }

    /// Whether another pod's record will see to unstaging this path.
    pub fn is_staged_for_others(&self, volume: &PodVolume, path: &str) -> bool {
        self.by_volume.lock().iter().any(|(other, record)| other != volume && record.staged_path() == Some(path))
    }

    /// Returns the Node's `volumesInUse`, which blocks detaching.
    pub fn volumes_in_use(&self) -> Vec<String> {
        let records = self.by_volume.lock();
        let names: BTreeSet<String> =
            records.values().filter(|record| !record.skip_attach).map(VolumeRecord::unique_name).collect();
        names.into_iter().collect()
    }

    pub fn save(&self, volume: &PodVolume, record: &VolumeRecord) -> Result<(), String> {
        let previous = self.get(volume);
        if previous.as_ref() == Some(record) {
            return Ok(());
        }
        let dir = volume.dir(&self.kubelet);
        let written = in_place(|| write_record(&dir, record));
        // A volume must be able to leave a disk that is full or read-only.
        let is_undo = previous.as_ref().is_some_and(|previous| record.state < previous.state);
        if !is_undo {
            written.map_err(|error| format!("failed to record the mount in {}: {error}", dir.display()))?;
        }
        self.by_volume.lock().insert(volume.clone(), record.clone());
        if previous.map(|previous| previous.skip_attach) != Some(record.skip_attach) {
            self.changed.send_replace(());
        }
        Ok(())
    }

    pub fn remove(&self, volume: &PodVolume) -> Result<(), String> {
        let dir = volume.dir(&self.kubelet);
        let removed = in_place(|| remove_record(&dir));
        removed.map_err(|error| format!("remove {}: {error}", dir.display()))?;
        self.by_volume.lock().remove(volume);
        self.changed.send_replace(());
        Ok(())
    }
}

fn write_record(dir: &Path, record: &VolumeRecord) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    AtomicFile::new(&dir.join(RECORD_FILE)).mode(0o644).without_sync().write(serde_json::to_vec(record)?)
}

/// Directories go only if they are empty: anything else is a user's data.
fn remove_record(dir: &Path) -> io::Result<()> {
    fs_tree::skip_read_only(fs_tree::remove(&dir.join(RECORD_FILE)))?;
    // A raw block volume's target is a file.
    let target = dir.join("mount");
    let _ = fs::remove_dir(&target).or_else(|_| fs::remove_file(&target));
    // The volume's directory, `kubernetes.io~csi`, `volumes` and the pod's directory.
    let _ = dir.ancestors().take(4).try_for_each(fs::remove_dir);
    Ok(())
}

fn read_record(file: &Path) -> io::Result<VolumeRecord> {
    Ok(serde_json::from_slice(&fs::read(file)?)?)
}

fn list_volumes(kubelet: &KubeletDirs) -> Vec<PodVolume> {
    let file_name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut volumes = Vec::new();
    let pods = children(&kubelet.resolve(Path::new(PODS_DIR)));
    // A static pod's alias would count as a second user of its volumes, which then would never be unstaged.
    for pod in pods.iter().filter(|pod| !kubelet_layout::is_alias(pod)) {
        for dir in children(&pod.join("volumes/kubernetes.io~csi")) {
            volumes.push(PodVolume { pod_uid: file_name(pod), name: file_name(&dir) });
        }
    }
    volumes
}
