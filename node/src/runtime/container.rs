//! Container lifecycle: prepares OCI bundles and sends requests to the shim.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::LinuxContainerUser;
use nix::mount::MsFlags;
use serde::{Deserialize, Serialize};

use super::{
    Edits, Error, Runtime, Seccomp, cdi_specs,
    device_filter::{DeviceGuard, attach_filter},
    device_mounts, external_mounts,
    features::host_devices,
    image_volumes, mount_points, nvidia, oci, rootfs,
    sandbox::remove_dir,
    seccomp, shim_client,
    types::{ContainerId, ContainerSpec, ContainerState, ImageMount, WritableTree},
    user,
    user::UserError,
};
use crate::{
    host,
    host::{id_map, mounts, selinux},
    image::{Image, LeaseHolder, Root},
    paths::component,
    protocol::{
        BIND_SOURCES_FILE, Create, Exit, Request, RunState, SECCOMP_FILTER_FILE, SandboxSpec, ShimResponse, read_exit,
        user_namespace_path,
    },
    util::{blocking::in_place, crashes},
};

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
    image: String,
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
            let prepare = move || runtime.prepare(&sandbox, &spec, &task_id, &cgroup, target_pid);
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

    /// Prepares the bundle: mounts the rootfs and writes the config.
    fn prepare(
        &self,
        sandbox: &SandboxSpec,
        spec: &ContainerSpec,
        id: &ContainerId,
        cgroup: &str,
        target_pid: Option<i32>,
    ) -> Result<(), Error> {
        let invalid = |message: String| Error::Invalid { subject: id.to_string(), message };
        let profile = match &spec.security.seccomp {
            Seccomp::Profile(path) => Some(seccomp::read(path).map_err(Error::io("read the seccomp profile", path))?),
            Seccomp::Unspecified | Seccomp::RuntimeDefault | Seccomp::Unconfined => None,
        };
        let apparmor_profile = self.apply_security_modules(id, spec)?;
        check_mount_propagation(spec)?;
        let bundle = self.bundle(id);
        let target = bundle.join("rootfs");
        fs::create_dir_all(&target).map_err(Error::io("create directory", &target))?;
        // Block garbage collection until the image is leased.
        let images = &self.inner.images;
        let gc_guard = images.block_gc()?;
        let image = &*spec.image;
        if !images.is_complete(image) {
            return Err(Error::NoImage(image.id.clone()));
        }
        let local = id.local_name();
        let holder = LeaseHolder { pod_uid: &id.pod_uid, container: &local };
        images.acquire_lease(holder, format!("{}/{}", sandbox.namespace, sandbox.name), image)?;
        drop(gc_guard);
        let record = ContainerRecord {
            name: spec.name.clone(),
            attempt: spec.attempt,
            image: image.id.clone(),
            cgroup: cgroup.to_owned(),
        };
        write_json(&bundle.join(RECORD_FILE), &record)?;
        let privileged = spec.security.privileged;
        self.mount_rootfs(sandbox, id, image, privileged, &target)
            .map_err(Error::io("mount the root file system", &target))?;
        let root = Root::open(&target).map_err(Error::io("open", &target))?;
        let container_description =
            format!("(pod: \"{}_{}({})\", container: {})", sandbox.name, sandbox.namespace, sandbox.uid, spec.name);
        let mut user = user::resolve(&root, &image.config.user, &spec.user).map_err(|error| match error {
            // The kubelet itself checks only `runAsNonRoot`, so this one is a `CreateContainerError`.
            UserError::Unknown(message) => Error::io("find the user of", &id.name)(io::Error::other(message)),
            UserError::Root(message) => invalid(format!("{message} {container_description}")),
        })?;
        let cwd = oci::working_dir(spec, &image.config);
        // Create a missing working directory, as other runtimes do. Start reports any failure.
        let _ = rootfs::make_dirs(&root, &cwd, sandbox.id_range);
        let devices = if privileged { host_devices() } else { Vec::new() };
        let mut edits = device_edits(sandbox, spec, image).map_err(invalid)?;
        let nodes = edits.nodes().map_err(invalid)?;
        edits.mounts.extend(device_mounts::create(&bundle, &nodes).map_err(Error::io("create devices in", &bundle))?);
        // An external runtime attaches its own filter.
        if self.inner.host_features.device_guard == DeviceGuard::Filter
            && !privileged
            && sandbox.external_runtime.is_none()
        {
            let group = self.inner.host_features.cgroups.unified_dir(cgroup);
            group
                .and_then(|dir| attach_filter(&dir, &nodes))
                .map_err(Error::io("attach the device filter for", id.to_string()))?;
        }
        self.prepare_container_cgroup(id, cgroup, &spec.resources)?;

        let mut mounts = mount_points::resolve_mounts(&root, &spec.mounts).map_err(invalid)?;
        if host::isolation::is_rootless() && mounts.iter().any(|mount| mount.container_path == Path::new("/dev")) {
            // A user cannot create its mount point in the host's /dev.
            mounts.retain(|mount| mount.container_path != Path::new(oci::TERMINATION_LOG));
        }
        if let Some(passwd) = mount_points::read_mounted(&root, &mounts, "/etc/passwd".as_ref(), user::MAX_FILE_BYTES) {
            user.home = user::home_in(&String::from_utf8_lossy(&passwd), user.uid);
        }
        let volumes_dir = self.writable_dir(id).join("volumes");
        let volumes = image_volumes::create(&root, &image.config, &mounts, &volumes_dir, sandbox.id_range);
        mounts.extend(volumes.map_err(Error::io("copy the image's VOLUME paths to", &volumes_dir))?);
        let mut security = spec.security.clone();
        if security.seccomp == Seccomp::Unspecified && self.inner.config.disable_default_seccomp {
            security.seccomp = Seccomp::Unconfined;
        }
        let spec = &ContainerSpec { mounts, edits, security, ..spec.clone() };
        if sandbox.user_namespace {
            oci::user_namespace::check(spec, &user).map_err(invalid)?;
        } else {
            check_ids_are_mapped(&user).map_err(invalid)?;
        }
        mount_points::make_working_dir(&spec.mounts, &cwd);
        let host_hostname = sandbox.host_network.then(|| host::info::read("/proc/sys/kernel/hostname"));
        let mut config = oci::config(&oci::OciInput {
            sandbox,
            hostname: host_hostname.as_deref().unwrap_or(&sandbox.hostname),
            pod_dir: &self.pod_dir(&id.pod_uid),
            spec,
            image: &image.config,
            user: &user,
            rootfs: &target,
            cgroup,
            host_features: &self.inner.host_features,
            devices: &devices,
            profile: profile.as_ref(),
            apparmor_profile: apparmor_profile.as_deref(),
            target_pid,
        })
        .map_err(invalid)?;
        spec.edits.apply(&nodes, &mut config).map_err(invalid)?;
        if sandbox.external_runtime.is_some() {
            external_mounts::adapt(&mut config);
        } else if let Some(default_profile) = config["linux"].get("seccomp").filter(|_| profile.is_none()) {
            let program = self.inner.seccomp_cache.program(default_profile);
            let program = program.map_err(Error::io("compile the seccomp profile of", id.to_string()))?;
            let file = bundle.join(SECCOMP_FILTER_FILE);
            fs::write(&file, program).map_err(Error::io("write", &file))?;
        }
        if let Some(ids) = sandbox.id_range {
            write_json(&bundle.join(BIND_SOURCES_FILE), &oci::user_namespace::apply(&mut config, ids, spec, &bundle))?;
        }
        write_json(&bundle.join("config.json"), &config)
    }

    fn mount_rootfs(
        &self,
        sandbox: &SandboxSpec,
        id: &ContainerId,
        image: &Image,
        privileged: bool,
        target: &Path,
    ) -> io::Result<()> {
        let scratch_dir = self.writable_dir(id);
        let mut layers = self.inner.images.layer_dirs(image);
        if layers.is_empty() {
            // An overlay needs a lower directory.
            layers.push(scratch_dir.join("empty"));
            fs::create_dir_all(&layers[0])?;
        }
        let flags = if self.inner.host_features.needs_nodev(privileged) { MsFlags::MS_NODEV } else { MsFlags::empty() };
        if let Some(ids) = sandbox.id_range {
            let namespace = user_namespace_path(&self.pod_dir(&id.pod_uid));
            return rootfs::mount_id_mapped_overlay(&layers, &scratch_dir, target, flags, &namespace, ids);
        }

        rootfs::mount_overlay(&layers, &scratch_dir, target, flags)
    }

    /// Returns the container's AppArmor profile, or fails if the host cannot confine the container as it asks. Admission
    /// does not see ephemeral containers that are added to a running pod.
    fn apply_security_modules(&self, id: &ContainerId, spec: &ContainerSpec) -> Result<Option<String>, Error> {
        let security = &spec.security;
        if security.needs_selinux_label
            && let Some(reason) = selinux::mode().label_refusal()
        {
            let message = format!("cannot apply seLinuxOptions: {reason}");
            return Err(Error::Invalid { subject: id.to_string(), message });
        }
        self.inner.apparmor.prepare(security).map_err(Error::io("apply the AppArmor profile of", &id.name))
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
        let exists = |holder: LeaseHolder<'_>| {
            self.pod_dir(holder.pod_uid).join("containers").join(holder.container).exists()
        };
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

/// Fails for a Bidirectional mount that cannot propagate to the host.
fn check_mount_propagation(spec: &ContainerSpec) -> Result<(), Error> {
    for mount in &spec.mounts {
        mount_points::check_propagation(mount)
            .map_err(Error::io("set mountPropagation: Bidirectional for", &mount.host_path))?;
    }
    Ok(())
}

fn check_ids_are_mapped(user: &user::User) -> Result<(), String> {
    id_map::UIDS.check("runAsUser", user.uid)?;
    id_map::GIDS.check("runAsGroup", user.gid)?;
    user.additional_gids.iter().try_for_each(|gid| id_map::GIDS.check("fsGroup or supplemental group", *gid))
}

/// Returns the CDI edits for the container's allocated devices, and for those that the `nvidia` handler adds.
fn device_edits(sandbox: &SandboxSpec, spec: &ContainerSpec, image: &Image) -> Result<Edits, String> {
    let mut edits = spec.edits.clone();
    if sandbox.runtime_handler == nvidia::HANDLER && sandbox.external_runtime.is_none() {
        let gpus = cdi_specs::edits(&nvidia::requested_devices(spec, &image.config)?);
        edits.extend(gpus.map_err(|error| {
            format!("{error}: check NVIDIA_VISIBLE_DEVICES, and run `nvidia-ctk cdi generate` on the node")
        })?);
    }
    Ok(edits)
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
