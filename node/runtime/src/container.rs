//! Container lifecycle: creates and removes containers by requests to the shim.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use host::{
    mounts,
    paths::component,
    util::{blocking::in_place, crashes},
};
use image::LeaseHolder;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::LinuxContainerUser;
use serde::{Deserialize, Serialize};

use super::{
    Error, Runtime,
    bundle::NewBundle,
    rootfs,
    sandbox::remove_dir,
    shim_client,
    types::{ContainerId, ContainerSpec, ContainerState, ImageMount, WritableTree},
};
use crate::protocol::{Create, Exit, Request, RunState, ShimResponse, read_exit};

/// An image can put a user in so many groups that the pod's status could not be written.
const MAX_REPORTED_GROUPS: usize = 1024;
/// The exit code of a container whose exit was not observed.
const UNKNOWN_EXIT_CODE: i32 = 255;

/// The agent's record in a container's bundle.
pub(super) const RECORD_FILE: &str = "container.json";

#[derive(Serialize, Deserialize)]
pub(super) struct ContainerRecord {
    pub name: String,
    pub attempt: u32,
    pub image: String,
    pub cgroup: String,
}

impl Runtime {
    /// Mounts the rootfs and creates the container, without starting its command.
    pub async fn create_container(&self, spec: &ContainerSpec) -> Result<ContainerId, Error> {
        component(&spec.name).map_err(Error::invalid_name("container name"))?;
        component(&spec.pod_uid).map_err(Error::invalid_name("pod uid"))?;
        let id = ContainerId { pod_uid: spec.pod_uid.clone(), name: spec.name.clone(), attempt: spec.attempt };
        let sandbox = self.read_spec(&id.pod_uid).ok_or_else(|| Error::NoSandbox { uid: id.pod_uid.clone() })?;
        let bundle = self.bundle(&id);
        if in_place(|| bundle.exists()) {
            // A bundle is an error if its container exists. Otherwise an agent stopped before creating the container:
            // remove the bundle and start over.
            if self.status(&id.pod_uid).await?.iter().any(|c| c.id == id) {
                return Err(Error::Invalid {
                    subject: id.to_string(),
                    message: "the container already exists".to_owned(),
                });
            }
            self.remove_files(&id).await?;
        }
        // Join the target container's PID namespace only if containers have their own. In a shared one, its processes
        // are visible anyway.
        let has_own_pid_ns = !sandbox.host_pid && !sandbox.share_process_namespace;
        let target_pid = match spec.target_container.as_deref().filter(|name| !name.is_empty() && has_own_pid_ns) {
            Some(name) => Some(self.target_pid_of(&id, name).await?),
            None => None,
        };
        let create = Create {
            container: id.local_name(),
            name: spec.name.clone(),
            attempt: spec.attempt,
            cgroup: self.container_cgroup(&sandbox, &id),
            log_path: spec.log_path.clone(),
            log_rotation: self.inner.config.log_rotation,
            terminal: spec.tty,
            stdin: spec.stdin,
            stdin_once: spec.stdin_once,
            oom_score_adj: spec.oom_score_adj.unwrap_or(0),
            for_external_runtime: sandbox.external_runtime.is_some(),
        };
        let is_privileged = spec.security.privileged;
        let work = async {
            let (runtime, spec, task_id) = (self.clone(), spec.clone(), id.clone());
            let cgroup = create.cgroup.clone();
            let prepare = move || {
                NewBundle { runtime: &runtime, sandbox: &sandbox, id: &task_id, cgroup: &cgroup, target_pid }
                    .prepare(&spec)
            };
            crashes::spawn_blocking(prepare)
                .await
                .map_err(|e| Error::io("prepare", &bundle)(io::Error::other(e)))??;
            let cgroup = create.cgroup.clone();
            self.call_shim(&id, "create", &Request::Create(create)).await?;
            if !is_privileged {
                self.deny_host_console(&cgroup)?;
            }
            Ok(())
        };
        if let Err(e) = self.throttled(work).await {
            if let Err(cleanup_error) = self.remove_files(&id).await {
                tracing::warn!(container = %id, error = %cleanup_error, "failed to clean up a partially created container; it is removed with its pod");
            }
            return Err(e);
        }
        Ok(id)
    }

    /// Mounts an image volume.
    pub async fn mount_image(&self, mount: ImageMount<'_>) -> Result<(), Error> {
        let ImageMount { pod_uid, volume, target, .. } = mount;
        component(volume).map_err(Error::invalid_name("volume name"))?;
        component(pod_uid).map_err(Error::invalid_name("pod uid"))?;
        let (runtime, pod_name, image) = (self.clone(), mount.pod_name.to_owned(), mount.image.clone());
        let (uid, volume, target) = (pod_uid.to_owned(), volume.to_owned(), target.to_owned());
        let work = move || {
            let mount = |layers: &[PathBuf]| rootfs::mount_read_only(layers, &target);
            Ok(runtime.inner.images.mount_as_volume(&uid, &volume, pod_name, &image, &target, mount)?)
        };
        crashes::spawn_blocking(work).await.map_err(|e| Error::io("mount", "image")(io::Error::other(e)))?
    }

    /// Returns the init PID of another container in the pod.
    async fn target_pid_of(&self, id: &ContainerId, name: &str) -> Result<i32, Error> {
        let containers = self.status(&id.pod_uid).await?;
        let running = |c: &ContainerState| c.id.name == name && matches!(c.state, RunState::Running { .. });
        containers.into_iter().find(running).and_then(|c| c.pid).ok_or_else(|| {
            let message = format!("target container {name} is not running");
            Error::Invalid { subject: id.to_string(), message }
        })
    }

    pub async fn start(&self, id: &ContainerId) -> Result<(), Error> {
        self.throttled(self.call_shim(id, "start", &Request::Start { container: id.local_name() })).await.map(drop)
    }

    /// Sends a signal to the container's init process. It is not an error if the process has exited.
    pub async fn signal(&self, id: &ContainerId, signal: i32) -> Result<(), Error> {
        self.call_shim(id, "signal", &Request::Signal { container: id.local_name(), signal }).await.map(drop)
    }

    /// Kills what is left of the container and removes its root file system and cgroup; its log stays. Idempotent.
    pub async fn remove(&self, id: &ContainerId) -> Result<(), Error> {
        let work = async {
            match self.call_shim(id, "remove", &Request::Remove { container: id.local_name() }).await {
                // Without a shim, clean up from the files.
                Ok(_) | Err(Error::NoSandbox { .. }) => self.remove_files(id).await,
                Err(e) => Err(e),
            }
        };
        self.throttled(work).await
    }

    async fn remove_files(&self, id: &ContainerId) -> Result<(), Error> {
        let (runtime, id) = (self.clone(), id.clone());
        let work = move || {
            let bundle = runtime.bundle(&id);
            if let Some(record) = read_record(&bundle) {
                let cgroups = &runtime.inner.host_features.cgroups;
                cgroups.kill(&record.cgroup);
                cgroups.remove(&record.cgroup).map_err(Error::io("remove the cgroup of", id.to_string()))?;
            }
            mounts::unmount_below(&bundle).map_err(Error::io("unmount everything in", &bundle))?;
            let local = id.local_name();
            remove_dir(&runtime.writable_dir(&id))?;
            remove_dir(&bundle)?;
            Ok(runtime.inner.images.release_lease(LeaseHolder { pod_uid: &id.pod_uid, container: &local })?)
        };
        crashes::spawn_blocking(work).await.map_err(|e| Error::io("remove", "container")(io::Error::other(e)))?
    }

    /// Returns the pod's containers. Falls back to exit records if the shim is gone. Touches no disk.
    pub async fn status(&self, pod_uid: &str) -> Result<Vec<ContainerState>, Error> {
        let dir = self.pod_dir(pod_uid);
        if !dir.exists() {
            return Err(Error::NoSandbox { uid: pod_uid.to_owned() });
        }
        let records = records(&dir);
        match shim_client::call_once(&dir, pod_uid, "ask for the status of pod", pod_uid, &Request::Status).await {
            Ok(ShimResponse::Status { containers }) => {
                let by_name: BTreeMap<String, _> = containers.into_iter().map(|c| (c.container.clone(), c)).collect();
                let state = |record: ContainerRecord| {
                    let id = ContainerId { pod_uid: pod_uid.to_owned(), name: record.name, attempt: record.attempt };
                    let reported = by_name.get(&id.local_name())?;
                    Some(ContainerState { id, pid: reported.pid, image: record.image, state: reported.state.clone() })
                };
                Ok(records.into_iter().filter_map(state).collect())
            }
            Ok(_) | Err(Error::NoSandbox { .. }) => {
                Ok(records.into_iter().map(|r| self.last_known(pod_uid, r)).collect())
            }
            Err(e) => Err(e),
        }
    }

    fn last_known(&self, pod_uid: &str, record: ContainerRecord) -> ContainerState {
        let id = ContainerId { pod_uid: pod_uid.to_owned(), name: record.name, attempt: record.attempt };
        let exit = read_exit(&self.bundle(&id)).unwrap_or_else(|| Exit {
            code: UNKNOWN_EXIT_CODE,
            signal: None,
            oom_killed: false,
            started_at: None,
            finished_at: Timestamp::now(),
        });
        ContainerState { id, pid: None, image: record.image, state: RunState::Exited(exit) }
    }

    /// Releases the image leases of containers that are gone, which a killed agent may have left.
    pub(super) fn release_stale_leases(&self) -> Result<(), Error> {
        let exists =
            |holder: LeaseHolder<'_>| self.pod_dir(holder.pod_uid).join("containers").join(holder.container).exists();
        Ok(self.inner.images.retain_leases(exists)?)
    }

    /// Reads the user and groups of a created container from its bundle.
    pub fn user(&self, id: &ContainerId) -> Option<LinuxContainerUser> {
        #[derive(Deserialize)]
        struct Config {
            process: Process,
        }
        #[derive(Deserialize)]
        struct Process {
            user: oci_spec::runtime::User,
        }
        let bytes = fs::read(self.bundle(id).join("config.json")).ok()?;
        let user = serde_json::from_slice::<Config>(&bytes).ok()?.process.user;
        let groups = user.additional_gids().iter().flatten().take(MAX_REPORTED_GROUPS).map(|gid| i64::from(*gid));
        Some(LinuxContainerUser {
            uid: user.uid().into(),
            gid: user.gid().into(),
            supplemental_groups: Some(groups.collect()),
        })
    }

    /// Returns the directory with the container's writable layer, and the `VOLUME` paths of its image.
    pub fn writable_dir(&self, id: &ContainerId) -> PathBuf {
        self.upper_dir(&id.pod_uid).join(id.local_name())
    }

    /// Returns what is in [`Runtime::writable_dir`], by the mounts in the container's bundle.
    pub fn writable_trees(&self, id: &ContainerId) -> Vec<WritableTree> {
        #[derive(Deserialize)]
        struct Config {
            mounts: Vec<oci_spec::runtime::Mount>,
        }
        let dir = self.writable_dir(id);
        let bytes = fs::read(self.bundle(id).join("config.json")).unwrap_or_default();
        let mounts = serde_json::from_slice::<Config>(&bytes).map(|config| config.mounts).unwrap_or_default();
        let volumes = mounts.iter().filter_map(|mount| {
            let host_path = mount.source().clone().filter(|source| source.starts_with(&dir))?;
            Some(WritableTree { host_path, container_path: mount.destination().clone() })
        });
        volumes.chain([WritableTree { host_path: dir.join("upper"), container_path: "/".into() }]).collect()
    }

    pub(super) async fn call_shim(
        &self,
        id: &ContainerId,
        operation: &'static str,
        request: &Request,
    ) -> Result<ShimResponse, Error> {
        shim_client::call_once(&self.pod_dir(&id.pod_uid), &id.pod_uid, operation, &id.to_string(), request).await
    }

    pub(super) fn bundle(&self, id: &ContainerId) -> PathBuf {
        self.pod_dir(&id.pod_uid).join("containers").join(id.local_name())
    }
}

fn records(pod_dir: &Path) -> Vec<ContainerRecord> {
    let entries = fs::read_dir(pod_dir.join("containers")).into_iter().flatten().flatten();
    entries.filter_map(|e| read_record(&e.path())).collect()
}

pub(super) fn read_record(bundle: &Path) -> Option<ContainerRecord> {
    serde_json::from_slice(&fs::read(bundle.join(RECORD_FILE)).ok()?).ok()
}

pub(super) fn write_json(path: &Path, value: &impl Serialize) -> Result<(), Error> {
    let bytes = serde_json::to_vec(value).map_err(|e| Error::io("encode", path)(e.into()))?;
    fs::write(path, bytes).map_err(Error::io("write", path))
}
