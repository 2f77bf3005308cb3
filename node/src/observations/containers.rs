//! Examines the image, user, program and mounts of a pod's containers that fail or have a volume, on request.
//!
//! It reads the image's layers and the pod's volumes, so the container need not have started. `filesystem` resolves
//! paths as the container would, and `program` examines the file that it executes. `written` finds
//! data that a container keeps outside its volumes.
//!
//! Invariant: nothing here expands a variable or reads a file of a Secret, so no result holds a Secret's value.

mod filesystem;
mod program;
#[cfg(test)]
mod tests;
mod written;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use api::cluster_api::observations::{ContainerObservations, ImageObservations, MountObservations, ProcessUser};
use client::object;
use host::{
    mounts::{self, LocalFilesystems},
    util::pod_object::{container_statuses, containers, is_static},
};
use image::{Access, Image, ImageStore};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodSpec, VolumeMount};
use runtime::{ContainerId, ContainerPhase, Runtime, UserSpec};
use tokio::{sync::Semaphore, time::timeout};
use utils::spawn_blocking;

use self::filesystem::{Filesystem, Volume};
use crate::{
    pod::{inputs::Inputs, spec},
    volumes,
};

/// Well within the time that a server waits for a node.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// A pod takes milliseconds. One with a huge image or spec must leave time for the others.
const POD_BUDGET: Duration = Duration::from_millis(500);
/// Bounds the threads that a hung disk can hold.
static PERMITS: Semaphore = Semaphore::const_new(4);
/// Bounds each list in the result, since an image or a spec can make them arbitrarily long.
const MAX_ITEMS: usize = 32;
const MAX_TEXT_CHARS: usize = 512;
const MAX_PASSWD_BYTES: u64 = 1 << 20;

/// Examines the containers that fail, and all of a pod whose volumes can fill up. Returns nothing if that takes too long.
pub async fn observe(runtime: &Runtime, pod: &Arc<Pod>) -> Vec<ContainerObservations> {
    if !has_failing(pod) && !has_limited_volume(pod) {
        return Vec::new();
    }
    let runtime = runtime.clone();
    let pod = Arc::clone(pod);
    let work = async move {
        let permit = PERMITS.acquire().await;
        let examine = move || {
            let _permit = permit;
            examine_pod(&runtime, &pod)
        };
        spawn_blocking(examine).await.ok().flatten()
    };
    timeout(TIMEOUT, work).await.ok().flatten().unwrap_or_default()
}

/// Whether a container is not ready, or has restarted.
pub fn has_failing(pod: &Pod) -> bool {
    container_statuses(pod).any(is_failing)
}

/// Another emptyDir fills the node's disk, which the node's conditions show.
fn has_limited_volume(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|it| {
        let is_in_memory = it.empty_dir.as_ref().is_some_and(|dir| dir.medium.as_deref() == Some("Memory"));
        is_in_memory || it.persistent_volume_claim.is_some() || it.ephemeral.is_some() || it.host_path.is_some()
    })
}

fn is_failing(status: &ContainerStatus) -> bool {
    let exit = status.state.as_ref().and_then(|state| state.terminated.as_ref());
    status.restart_count > 0 || !status.ready && exit.is_none_or(|exit| exit.exit_code != 0)
}

fn examine_pod(runtime: &Runtime, pod: &Pod) -> Option<Vec<ContainerObservations>> {
    let deadline = Instant::now() + POD_BUDGET;
    let spec = pod.spec.as_ref()?;
    let volumes = PodVolumes::load(runtime, pod)?;
    let readings = runtime.readings(object::uid(pod), ContainerPhase::Running);
    let imported_ids = runtime.images().imported_ids().unwrap_or_default();
    let examine = |status: &ContainerStatus| {
        let container = containers(spec).find(|container| container.name == status.name)?;
        let mut observed = ContainerObservations { name: status.name.clone(), ..ContainerObservations::default() };
        let reading = readings.iter().find(|reading| reading.name == status.name);
        if let Some(reading) = reading {
            let percent = (reading.usage.throttled_periods * 100).checked_div(reading.usage.periods);
            observed.throttled_percent = percent.map(|percent| percent.min(100) as u8);
        }
        if let Some(image) = permitted_image(runtime.images(), container, status) {
            let files = Filesystem::new(runtime.images().layer_dirs(&image), volumes.of(spec, container), deadline);
            observed.image = Some(describe_image(&image, imported_ids.contains(&image.id)));
            observed.user = user(&files.image(), &image, spec::user(spec, container));
            observed.program = program::examine(&files, container, &image.config);
            observed.mounts = files.describe_mounts();
            if let Some(reading) = reading.filter(|_| has_empty_claim(spec, container, &observed.mounts)) {
                let pod_uid = object::uid(pod).to_owned();
                let id = ContainerId { pod_uid, name: reading.name.clone(), attempt: reading.attempt };
                let is_in_image = |path: &Path| !files.names_in_image(path).is_empty();
                observed.written =
                    written::directories(&runtime.writable_trees(&id), is_in_image, reading.created.into(), deadline);
            }
        }
        Some(observed)
    };
    let is_running = |status: &ContainerStatus| readings.iter().any(|reading| reading.name == status.name);
    let statuses = container_statuses(pod).filter(|it| is_failing(it) || has_limited_volume(pod) && is_running(it));
    Some(statuses.take(MAX_ITEMS).filter_map(examine).collect())
}

fn has_empty_claim(spec: &PodSpec, container: &Container, observed: &[MountObservations]) -> bool {
    let is_claim =
        |name: &str| spec.volumes.iter().flatten().any(|it| it.name == name && it.persistent_volume_claim.is_some());
    let mut claims = container.volume_mounts.iter().flatten().filter(|mount| is_claim(&mount.name));
    claims.any(|mount| observed.iter().any(|it| it.empty && it.mount_path == mount.mount_path))
}

/// An image that needs a pull secret counts only once the pod has been given it.
fn permitted_image(images: &ImageStore, container: &Container, status: &ContainerStatus) -> Option<Image> {
    let image = images.get(container.image.as_deref()?)?;
    (image.access == Access::Public || image.repo_digest() == status.image_id).then_some(image)
}

fn describe_image(image: &Image, imported: bool) -> ImageObservations {
    let list = |words: &[String]| words.iter().take(MAX_ITEMS).map(|word| bounded(word)).collect();
    ImageObservations {
        imported,
        entrypoint: list(&image.config.entrypoint),
        cmd: list(&image.config.cmd),
        working_dir: bounded(&image.config.working_dir),
        user: bounded(&image.config.user),
    }
}

fn user(files: &Filesystem, image: &Image, spec: UserSpec) -> Option<ProcessUser> {
    let read = |path: &str| {
        let bytes = files.find(Path::new(path)).ok()?.and_then(|file| file.read(MAX_PASSWD_BYTES));
        Some(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
    };
    // The user that `runAsNonRoot` rejects is of interest too.
    let spec = UserSpec { run_as_non_root: false, ..spec };
    let user = runtime::resolve_user(&read("/etc/passwd")?, &read("/etc/group")?, &image.config.user, &spec).ok()?;
    let others = user.additional_gids.iter().copied().filter(|gid| *gid != user.gid);
    Some(ProcessUser { uid: user.uid, groups: std::iter::once(user.gid).chain(others).take(MAX_ITEMS).collect() })
}

fn bounded(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

/// Finds a pod's volumes on the host.
struct PodVolumes {
    /// Where subPaths are mounted.
    pins_dir: PathBuf,
    /// `None` before the volumes are set up, and after the pod has ended.
    inputs: Option<Inputs>,
    local: LocalFilesystems,
}

impl PodVolumes {
    fn load(runtime: &Runtime, pod: &Pod) -> Option<PodVolumes> {
        let pod_dir = runtime.paths().pod(object::uid(pod)).ok()?;
        let inputs_dir = if is_static(pod) { pod_dir } else { runtime.pod_dir(object::uid(pod)) };
        let pins_dir = runtime.pod_dir(object::uid(pod));
        Some(PodVolumes { pins_dir, inputs: Inputs::load(&inputs_dir), local: LocalFilesystems::read() })
    }

    fn of(&self, spec: &PodSpec, container: &Container) -> Vec<Volume> {
        let volume = |(index, mount): (usize, &VolumeMount)| {
            let source = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name);
            Volume {
                mount_path: mount.mount_path.clone(),
                // Any call on a network file system can hang for as long as its server is down.
                host_path: self.host_path(container, index, mount).filter(|path| self.local.contains(path)),
                is_secret: source.is_none_or(|it| it.secret.is_some() || it.projected.is_some() || it.csi.is_some()),
            }
        };
        container.volume_mounts.iter().flatten().enumerate().map(volume).collect()
    }

    fn host_path(&self, container: &Container, index: usize, mount: &VolumeMount) -> Option<PathBuf> {
        let volume = self.inputs.as_ref()?.volume_path(&mount.name)?;
        if [&mount.sub_path, &mount.sub_path_expr].into_iter().flatten().all(String::is_empty) {
            return Some(volume.to_owned());
        }
        volumes::sub_path_pin(&self.pins_dir, &container.name, index).ok().filter(|pin| mounts::is_mounted(pin))
    }
}
