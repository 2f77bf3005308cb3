//! Finds the directory that a [`Handle`] stands for.
//!
//! Invariant: no path comes from a request. That of an external volume comes from the PersistentVolume and the pods
//! that the node reads itself, and its file system has just responded.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::validation::names;
use client::object;
use host::{mounts, paths::Paths, util::blocking};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use shared::storage::{claim_of, claim_ref, is_block};
use tokio::time::timeout;
use utils::{spawn_blocking, with_causes};
use volume_protocol::{
    NodeDirs,
    handle::{Handle, NodeDir},
};

use super::{Error, capture::NodeVolumes, unpack::has_data};
use crate::{
    plugins::csi,
    registration::node_id,
    volumes::{local, mount_dir, persistent::node_path, responsiveness, volume_dir},
};

const API_TIMEOUT: Duration = Duration::from_secs(20);
/// Work on an external volume is given up once it has made no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub handle: String,
    pub dir: PathBuf,
    /// The directory is there only for as long as a pod runs.
    pub is_pod_mount: bool,
}

impl Location {
    pub fn is_local(&self) -> bool {
        matches!(Handle::parse(&self.handle), Handle::Local(_))
    }

    pub fn is_external(&self) -> bool {
        matches!(Handle::parse(&self.handle), Handle::External(_))
    }
}

impl NodeVolumes {
    /// Returns the directory to read, which may not exist.
    pub async fn locate(&self, handle: &str) -> Result<Location, Error> {
        let dir = match Handle::parse(handle) {
            Handle::Local(_) => blocking::in_place(|| local::directory(&self.storage, handle))?,
            Handle::NodeDir(dir) => self.node_dir_source(dir),
            Handle::External(name) => return self.locate_external(handle, name).await,
        };
        Ok(Location { handle: handle.to_owned(), dir, is_pod_mount: false })
    }

    /// Returns the directory that a restore writes.
    pub async fn locate_target(&self, handle: &str) -> Result<Location, Error> {
        let location = self.locate(handle).await?;
        let Handle::NodeDir(dir) = Handle::parse(handle) else { return Ok(location) };
        Ok(Location { dir: dir.target(&self.paths, self.pod_manifests.as_deref()), ..location })
    }

    /// Blocks.
    pub fn list_node_dirs(&self) -> Result<NodeDirs, Error> {
        let mut handles = Vec::new();
        for dir in NodeDir::ALL {
            let path = self.node_dir_source(dir);
            if path.is_dir() && has_data(&path).map_err(Error::io("read", &path))? {
                handles.push(dir.handle().to_owned());
            }
        }
        let unsaved_images = self.runtime.images().imports_without_archive();
        Ok(NodeDirs {
            handles,
            unsaved_images: unsaved_images.map_err(|error| Error::Transfer(io::Error::other(error.to_string())))?,
            installed_at: installed_at(&self.storage.default_dir),
        })
    }

    /// Returns where a backup reads one of the node's directories.
    fn node_dir_source(&self, dir: NodeDir) -> PathBuf {
        match dir {
            NodeDir::ImportedImages => image::imported_archives_dir(self.paths.data_dir()),
            _ => dir.target(&self.paths, self.pod_manifests.as_deref()),
        }
    }

    async fn locate_external(&self, handle: &str, name: &str) -> Result<Location, Error> {
        let failed = |problem: String| Error::External { volume: name.to_owned(), problem };
        if !names::dns1123_subdomain(name).is_empty() {
            return Err(failed("the name is not valid".to_owned()));
        }
        let volume = match timeout(API_TIMEOUT, self.client.get::<PersistentVolume>("", name)).await {
            Ok(volume) => volume.map_err(|error| failed(format!("the node cannot get it: {}", with_causes(&error))))?,
            Err(_) => return Err(failed("the node cannot get it: timed out".to_owned())),
        };
        if is_block(&volume) || local::handle(&volume).is_some() {
            return Err(failed("it is a block volume, or one of the local provisioner".to_owned()));
        }
        let location = |dir, is_pod_mount| Location { handle: handle.to_owned(), dir, is_pod_mount };
        if let Some(path) = path_on_node(&self.paths, &volume) {
            responsiveness::check(name, &path).await.map_err(|_| Error::Hung(path.clone()))?;
            let data_dir = self.paths.data_dir().to_owned();
            let found = unless_stalled(Some(path.clone()), move |_| directory_at(&path, &data_dir)).await?;
            if let Some(dir) = found.map_err(failed)? {
                return Ok(location(dir, false));
            }
        }
        let mut pods = self.pods.list();
        pods.retain(|pod| self.runtime.has_processes(object::uid(&**pod)));
        let mounted = blocking::in_place(|| pods.iter().find_map(|pod| mount_of(&self.paths, &volume, pod)));
        let dir = mounted.ok_or_else(|| failed("no running pod mounts it: start one, or exclude it".to_owned()))?;
        responsiveness::check(name, &dir).await.map_err(|_| Error::Hung(dir.clone()))?;
        Ok(location(dir, true))
    }
}

/// Runs blocking work, which calls its argument whenever it makes progress. With a `watched` directory, it leaves the
/// thread behind and fails once the work has stalled. Later requests then fail in [`responsiveness::check`].
pub async fn unless_stalled<T: Send + 'static>(
    watched: Option<PathBuf>,
    work: impl FnOnce(&dyn Fn()) -> T + Send + 'static,
) -> Result<T, Error> {
    run_watched(watched, STALL_TIMEOUT, work).await
}

async fn run_watched<T: Send + 'static>(
    watched: Option<PathBuf>,
    stall_timeout: Duration,
    work: impl FnOnce(&dyn Fn()) -> T + Send + 'static,
) -> Result<T, Error> {
    let steps = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&steps);
    let mut task = spawn_blocking(move || {
        work(&|| {
            counter.fetch_add(1, Ordering::Relaxed);
        })
    });
    let Some(dir) = watched else { return Ok(task.await?) };
    loop {
        match timeout(stall_timeout, &mut task).await {
            Ok(output) => return Ok(output?),
            Err(_) if steps.swap(0, Ordering::Relaxed) == 0 => return Err(Error::Hung(dir)),
            Err(_) => {}
        }
    }
}

/// Returns when a node's data directory was set up, in seconds since the epoch. Blocks.
pub(crate) fn installed_at(storage_dir: &Path) -> Option<i64> {
    fs::metadata(storage_dir.with_file_name(node_id::FILE)).ok().map(|meta| meta.mtime())
}

fn path_on_node(paths: &Paths, volume: &PersistentVolume) -> Option<PathBuf> {
    let path = node_path(volume)?;
    let is_host_path = volume.spec.as_ref()?.host_path.is_some();
    Some(if is_host_path { paths.kubelet().resolve(&path) } else { paths.kubelet().through_host_mount(&path) })
}

/// Returns `None` for a block device, whose file system only a pod has mounted.
fn directory_at(path: &Path, data_dir: &Path) -> Result<Option<PathBuf>, String> {
    let failed = |error: io::Error| format!("cannot read {}: {error}", path.display());
    let file_type = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Some(path.to_owned())),
        meta => meta.map_err(failed)?.file_type(),
    };
    if file_type.is_block_device() {
        return Ok(None);
    }
    if !file_type.is_dir() {
        return Err(format!("{} is not a directory: exclude the volume", path.display()));
    }
    let dir = path.canonicalize().map_err(failed)?;
    // The volume would contain its own staged copy.
    if data_dir.canonicalize().is_ok_and(|data_dir| data_dir.starts_with(&dir)) {
        return Err(format!("{} contains the node's data directory: exclude the volume", path.display()));
    }
    Ok(Some(dir))
}

/// Returns where a volume is mounted for a pod. Never touches the mounted file system.
fn mount_of(paths: &Paths, volume: &PersistentVolume, pod: &Pod) -> Option<PathBuf> {
    let claim = claim_ref(volume).filter(|claim| claim.namespace == object::namespace(pod))?;
    let spec = volume.spec.as_ref()?;
    let sources = pod.spec.as_ref()?.volumes.iter().flatten();
    sources.filter(|source| claim_of(pod, source).is_some_and(|name| name == claim.name)).find_map(|source| {
        let point = if spec.csi.is_some() {
            csi::mount_point(&paths.kubelet(), pod, object::name(volume)).ok()?
        } else {
            let dir = volume_dir(&paths.pod(object::uid(pod)).ok()?, &source.name).ok()?;
            let dir = mount_dir(&paths.kubelet(), pod, &dir).ok()?;
            if spec.nfs.is_some() { dir } else { dir.join("mount") }
        };
        let point = point.parent()?.canonicalize().ok()?.join(point.file_name()?);
        // An empty mount point must not pass for an empty volume.
        mounts::is_mounted(&point).then_some(point)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::volumes::mount_options;

    #[tokio::test]
    async fn work_that_makes_no_progress_is_left_behind() {
        let (release, hung) = std::sync::mpsc::channel::<()>();
        let result = run_watched(Some("/share".into()), Duration::from_millis(10), move |progress| {
            progress();
            hung.recv()
        });
        assert!(matches!(result.await, Err(Error::Hung(_))));
        drop(release);
    }

    #[test]
    fn path_must_be_a_directory_without_the_data_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let root = root.path().canonicalize().expect("a path");
        let [data_dir, volume, file, absent] = ["data", "volume", "file", "absent"].map(|name| root.join(name));
        [&data_dir, &volume].into_iter().try_for_each(fs::create_dir).expect("created");
        fs::write(&file, "").expect("written");
        for (path, is_valid) in [(volume, true), (absent, true), (file, false), (root, false)] {
            assert_eq!(directory_at(&path, &data_dir).ok(), is_valid.then(|| Some(path.clone())), "{path:?}");
        }
    }

    #[test]
    fn share_is_found_only_where_a_pod_of_its_claim_has_it_mounted() {
        let root = tempfile::tempdir().expect("a directory");
        let root = root.path().canonicalize().expect("a path");
        let paths = Paths::new(&root);
        let spec = json!({"nfs": {"server": "s", "path": "/"}, "claimRef": {"namespace": "n", "name": "c"}});
        let volume: PersistentVolume = serde_json::from_value(json!({"spec": spec})).expect("a volume");
        let find = |namespace: &str| {
            let spec =
                json!({"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
            let pod = json!({"metadata": {"uid": "u", "namespace": namespace}, "spec": spec});
            mount_of(&paths, &volume, &serde_json::from_value(pod).expect("a pod"))
        };
        let (share, point) = (root.join("share"), paths.pods().join("u/volumes/v"));
        [&share, &point].into_iter().try_for_each(fs::create_dir_all).expect("created");
        assert_eq!(find("n"), None);
        mount_options::bind(&share, &point, nix::mount::MsFlags::MS_RDONLY).expect("mounted");
        let found = [find("n"), find("other")];
        mounts::unmount_below(&root).expect("unmounted");
        assert_eq!(found, [Some(point), None]);
    }
}
