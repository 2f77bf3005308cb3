//! On-disk leases that protect layers from garbage collection: `uses/<boot id>/<pod uid>/<container>` per mounted
//! rootfs, `uses/pulls/..` per in-flight pull or import, and `uses/volumes/<pod uid>.<volume>` per image volume.
//!
//! Leases live with the layers so that any process opening the store sees them, whatever the agent's run directory.
//! They list layers, not just images: an image can be untagged, or return with the same ID and other layers, while a
//! container still uses the old ones.
//!
//! Invariant: a lease is written while garbage collection is blocked, before anything relies on its layers.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use host::{mounts::is_mounted, util::fs_tree::skip_read_only};
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

use super::{
    Image, ImageError, ImageStore,
    store::{file_name_of, list_dir, remove_tree},
};

const PULLS_DIR: &str = "pulls";
const VOLUMES_DIR: &str = "volumes";

/// The layers that one container, pull or import depends on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImageLease {
    /// `namespace/pod`; empty for a pull.
    #[serde(rename = "by")]
    pub holder: String,
    /// The image's id; empty for a pull.
    pub image: String,
    pub layers: Vec<String>,
    /// The mount point of an image volume. The lease ends when it is unmounted.
    #[serde(rename = "at", default, skip_serializing_if = "Option::is_none")]
    pub mount_point: Option<PathBuf>,
}

impl ImageLease {
    fn is_mounted(&self) -> bool {
        self.mount_point.as_deref().is_some_and(is_mounted)
    }
}

/// Identifies a container's lease. The caller has checked that both fields are single path components.
#[derive(Clone, Copy, Debug)]
pub struct LeaseHolder<'a> {
    pub pod_uid: &'a str,
    pub container: &'a str,
}

/// Protects the layers of an in-flight pull until dropped, or until its process dies.
pub(super) struct LayerPin {
    file: Flock<fs::File>,
    path: PathBuf,
}

impl Drop for LayerPin {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl LayerPin {
    /// Pins layers. Call before checking whether they exist.
    pub(super) fn add_layers(&mut self, store: &ImageStore, layers: Vec<String>) -> Result<(), ImageError> {
        let _gc_guard = store.block_gc()?;
        let text =
            encode(&ImageLease { holder: String::new(), image: String::new(), layers, mount_point: None }, &self.path)?;
        self.file.write_all(&text).map_err(ImageError::io("write", &self.path))
    }
}

impl ImageStore {
    /// Records that a container uses an image. Garbage collection must stay blocked until it is mounted.
    pub fn acquire_lease(&self, holder: LeaseHolder<'_>, pod_key: String, image: &Image) -> Result<(), ImageError> {
        let path = self.boot_leases_dir()?.join(holder.pod_uid).join(holder.container);
        self.write_lease(
            &path,
            &ImageLease { holder: pod_key, image: image.id.clone(), layers: image.layers.clone(), mount_point: None },
        )
    }

    /// Mounts an image volume and records its lease.
    pub fn mount_as_volume(
        &self,
        pod_uid: &str,
        volume: &str,
        pod_key: String,
        image: &Image,
        mount_point: &Path,
        mount: impl FnOnce(&[PathBuf]) -> io::Result<()>,
    ) -> Result<(), ImageError> {
        let _gc_guard = self.block_gc()?;
        let path = self.leases_dir().join(VOLUMES_DIR).join(format!("{pod_uid}.{volume}"));
        let layers = image.layers.clone();
        self.write_lease(
            &path,
            &ImageLease { holder: pod_key, image: image.id.clone(), layers, mount_point: Some(mount_point.to_owned()) },
        )?;
        mount(&self.layer_dirs(image)).map_err(ImageError::io("mount the image at", mount_point))
    }

    fn write_lease(&self, path: &Path, lease: &ImageLease) -> Result<(), ImageError> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir).map_err(ImageError::io("create directory", dir))?;
        }
        let text = encode(lease, path)?;
        // No fsync: mounts do not survive a power failure either.
        let file = AtomicFile::new(path).temp_path(self.tmp_path("use")).mode(0o644).without_sync();
        file.write(text).map_err(ImageError::io("write", path))
    }

    /// Releases a container's lease after its rootfs is unmounted.
    pub fn release_lease(&self, holder: LeaseHolder<'_>) -> Result<(), ImageError> {
        let pod = self.boot_leases_dir()?.join(holder.pod_uid);
        remove_if_exists(&pod.join(holder.container), |path| fs::remove_file(path))?;
        // Fails if the pod has other leases.
        let _ = fs::remove_dir(&pod);
        Ok(())
    }

    /// Releases all of a pod's leases.
    pub fn release_pod_leases(&self, pod_uid: &str) -> Result<(), ImageError> {
        remove_if_exists(&self.boot_leases_dir()?.join(pod_uid), |dir| fs::remove_dir_all(dir))
    }

    /// Drops the leases of missing containers, left by an agent killed between unmount and release. Only the agent that
    /// owns the store may call this.
    pub fn retain_leases(&self, exists: impl Fn(LeaseHolder<'_>) -> bool) -> Result<(), ImageError> {
        let root = self.boot_leases_dir()?;
        for pod in list_dir(&root)? {
            let uid = file_name_of(&pod);
            for path in list_dir(&pod)? {
                let holder = LeaseHolder { pod_uid: &uid, container: &file_name_of(&path) };
                if !exists(holder) {
                    self.release_lease(holder)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the IDs of images used by containers and volumes.
    pub fn in_use(&self) -> Result<BTreeSet<String>, ImageError> {
        Ok(self.container_leases()?.into_iter().chain(self.volume_leases()?).map(|u| u.image).collect())
    }

    /// Returns all leases and removes stale ones. Requires the garbage collection lock, or a starting pull would look
    /// dead.
    pub(super) fn leases(&self) -> Result<Vec<ImageLease>, ImageError> {
        let mut out = self.container_leases()?;
        for (path, lease) in self.volume_records()? {
            match lease.is_mounted() {
                true => out.push(lease),
                false => remove_if_exists(&path, |path| fs::remove_file(path))?,
            }
        }
        for path in list_dir(&self.leases_dir().join(PULLS_DIR))? {
            let Ok(file) = fs::File::open(&path) else { continue };
            match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                // Its holder died.
                Ok(_) => remove_if_exists(&path, |path| fs::remove_file(path))?,
                Err(_) => match fs::read(&path) {
                    // No layers pinned yet.
                    Ok(text) if text.is_empty() => {}
                    Ok(text) => out.push(decode(&text, &path)?),
                    Err(_) => {}
                },
            }
        }
        Ok(out)
    }

    /// Fails on an unreadable lease, because it could cover any layer.
    fn container_leases(&self) -> Result<Vec<ImageLease>, ImageError> {
        let mut out = Vec::new();
        for pod in list_dir(&self.boot_leases_dir()?)? {
            for path in list_dir(&pod)? {
                match fs::read(&path) {
                    Ok(text) => out.push(decode(&text, &path)?),
                    Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                    Err(e) => return Err(ImageError::io("read", &path)(e)),
                }
            }
        }
        Ok(out)
    }

    fn volume_leases(&self) -> Result<Vec<ImageLease>, ImageError> {
        Ok(self.volume_records()?.into_iter().map(|(_, lease)| lease).filter(ImageLease::is_mounted).collect())
    }

    /// Returns every image volume's lease file and its content, whether or not the volume is still mounted.
    fn volume_records(&self) -> Result<Vec<(PathBuf, ImageLease)>, ImageError> {
        let paths = list_dir(&self.leases_dir().join(VOLUMES_DIR))?.into_iter();
        let read = paths.filter_map(|path| fs::read(&path).ok().map(|text| (path, text)));
        // Delete a lease that cannot be parsed. Leases are written atomically, so it must be from an earlier boot that
        // crashed.
        let valid = read.filter_map(|(path, text)| match decode(&text, &path) {
            Ok(lease) => Some(Ok((path, lease))),
            Err(_) => remove_if_exists(&path, |path| fs::remove_file(path)).err().map(Err),
        });
        valid.collect()
    }

    /// Creates an empty lease for a pull or import. The lock on its file shows that the holder is alive.
    pub(super) fn pin(&self) -> Result<LayerPin, ImageError> {
        let _gc_guard = self.block_gc()?;
        let dir = self.leases_dir().join(PULLS_DIR);
        fs::create_dir_all(&dir).map_err(ImageError::io("create directory", &dir))?;
        let path = dir.join(file_name_of(&self.tmp_path("pull")));
        let file = fs::File::create(&path).map_err(ImageError::io("create", &path))?;
        let file =
            Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, e)| ImageError::io("lock", &path)(e.into()))?;
        Ok(LayerPin { file, path })
    }

    /// Removes leases from earlier boots, whose mounts are gone.
    pub(super) fn clear_stale_boots(&self) -> Result<(), ImageError> {
        let current_boot = self.boot_leases_dir()?;
        let stale = list_dir(&self.leases_dir())?
            .into_iter()
            .filter(|dir| *dir != current_boot && !dir.ends_with(PULLS_DIR) && !dir.ends_with(VOLUMES_DIR));
        stale.for_each(|dir| remove_tree(&dir));
        Ok(())
    }

    fn leases_dir(&self) -> PathBuf {
        self.inner.root.join("uses")
    }

    fn boot_leases_dir(&self) -> Result<PathBuf, ImageError> {
        const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";
        let boot = fs::read_to_string(BOOT_ID_FILE).map_err(ImageError::io("read", BOOT_ID_FILE))?;
        Ok(self.leases_dir().join(boot.trim()))
    }
}

fn encode(lease: &ImageLease, path: &Path) -> Result<Vec<u8>, ImageError> {
    serde_json::to_vec(lease).map_err(|e| ImageError::io("encode", path)(e.into()))
}

fn decode(text: &[u8], path: &Path) -> Result<ImageLease, ImageError> {
    serde_json::from_slice(text).map_err(|e| ImageError::io("parse", path)(e.into()))
}

fn remove_if_exists(path: &Path, remove: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), ImageError> {
    match skip_read_only(remove(path)) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(ImageError::io("remove", path)(e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
