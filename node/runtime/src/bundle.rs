//! Prepares a container's OCI bundle: its root file system, its devices and its `config.json`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use host::{id_map, selinux};
use image::{Image, LeaseHolder, Root};
use libcontainer::oci_spec::runtime::LinuxSeccomp;
use nix::mount::MsFlags;
use serde_json::Value;

use super::{
    Edits, Error, Runtime, Seccomp, Security,
    cdi_edits::ResolvedDevice,
    cdi_specs,
    container::{ContainerRecord, RECORD_FILE, write_json},
    device_filter::{DeviceGuard, attach_filter},
    device_mounts, external_mounts,
    features::host_devices,
    image_volumes, mount_points, nvidia, oci, rootfs, seccomp,
    types::{ContainerId, ContainerSpec, Mount},
    user::{self, User, UserError},
};
use crate::protocol::{BIND_SOURCES_FILE, SECCOMP_FILTER_FILE, SandboxSpec, user_namespace_path};

/// The container that a bundle is prepared for.
pub(super) struct NewBundle<'a> {
    pub runtime: &'a Runtime,
    pub sandbox: &'a SandboxSpec,
    pub id: &'a ContainerId,
    pub cgroup: &'a str,
    /// A process whose PID namespace the container joins.
    pub target_pid: Option<i32>,
}

struct Profiles {
    /// Only for a Localhost profile.
    seccomp: Option<LinuxSeccomp>,
    /// The name of a loaded profile.
    apparmor: Option<String>,
}

impl NewBundle<'_> {
    /// Blocks. After a failure the caller removes the bundle, with its mounts, its cgroup and its image lease.
    pub fn prepare(&self, spec: &ContainerSpec) -> Result<(), Error> {
        let profiles = self.load_profiles(&spec.security)?;
        check_mount_propagation(spec)?;
        self.create_dir()?;
        self.lease_image(&spec.image)?;
        self.write_record(&spec.image)?;
        let root = self.mount_rootfs(spec)?;
        let mut user = self.resolve_user(&root, spec)?;
        let cwd = oci::working_dir(spec, &spec.image.config);
        // Create a missing working directory, as other runtimes do. Start reports any failure.
        let _ = rootfs::make_dirs(&root, &cwd, self.sandbox.id_range);
        let (edits, nodes) = self.create_devices(spec)?;
        self.attach_device_filter(&spec.security, &nodes)?;
        self.runtime.prepare_container_cgroup(self.id, self.cgroup, &spec.resources)?;
        let mut mounts = self.resolve_mounts(&root, spec)?;
        if let Some(passwd) = mount_points::read_mounted(&root, &mounts, "/etc/passwd".as_ref(), user::MAX_FILE_BYTES) {
            user.home = user::home_in(&String::from_utf8_lossy(&passwd), user.uid);
        }
        self.add_image_volumes(&root, &spec.image, &mut mounts)?;

        let spec = &ContainerSpec { mounts, edits, security: self.with_defaults(&spec.security), ..spec.clone() };
        self.check_ids(spec, &user)?;
        mount_points::make_working_dir(&spec.mounts, &cwd);
        let mut config = self.oci_config(spec, &user, &profiles)?;
        spec.edits.apply(&nodes, &mut config).map_err(|message| self.invalid(message))?;
        if self.sandbox.external_runtime.is_some() {
            external_mounts::adapt(&mut config);
        } else if profiles.seccomp.is_none() {
            self.compile_default_seccomp(&config)?;
        }
        self.apply_user_namespace(spec, &mut config)?;
        write_json(&self.dir().join("config.json"), &config)
    }

    /// Fails if the host cannot confine the container as it asks. Admission does not see ephemeral containers that are
    /// added to a running pod.
    fn load_profiles(&self, security: &Security) -> Result<Profiles, Error> {
        let seccomp = match &security.seccomp {
            Seccomp::Profile(path) => Some(seccomp::read(path).map_err(Error::io("read the seccomp profile", path))?),
            Seccomp::Unspecified | Seccomp::RuntimeDefault | Seccomp::Unconfined => None,
        };
        if security.needs_selinux_label
            && let Some(reason) = selinux::mode().label_refusal()
        {
            return Err(self.invalid(format!("cannot apply seLinuxOptions: {reason}")));
        }
        let apparmor = self.runtime.inner.apparmor.prepare(security);
        let apparmor = apparmor.map_err(Error::io("apply the AppArmor profile of", &self.id.name))?;
        Ok(Profiles { seccomp, apparmor })
    }

    fn create_dir(&self) -> Result<(), Error> {
        let target = self.rootfs_dir();
        fs::create_dir_all(&target).map_err(Error::io("create directory", &target))
    }

    fn lease_image(&self, image: &Image) -> Result<(), Error> {
        let images = self.runtime.images();
        // Block garbage collection until the image is leased.
        let _gc_guard = images.block_gc()?;
        if !images.is_complete(image) {
            return Err(Error::NoImage(image.id.clone()));
        }
        let local = self.id.local_name();
        let holder = LeaseHolder { pod_uid: &self.id.pod_uid, container: &local };
        images.acquire_lease(holder, format!("{}/{}", self.sandbox.namespace, self.sandbox.name), image)?;
        Ok(())
    }

    fn write_record(&self, image: &Image) -> Result<(), Error> {
        let record = ContainerRecord {
            name: self.id.name.clone(),
            attempt: self.id.attempt,
            image: image.id.clone(),
            cgroup: self.cgroup.to_owned(),
        };
        write_json(&self.dir().join(RECORD_FILE), &record)
    }

    fn mount_rootfs(&self, spec: &ContainerSpec) -> Result<Root, Error> {
        let target = self.rootfs_dir();
        self.mount_overlay(spec, &target).map_err(Error::io("mount the root file system", &target))?;
        Root::open(&target).map_err(Error::io("open", &target))
    }

    fn mount_overlay(&self, spec: &ContainerSpec, target: &Path) -> io::Result<()> {
        let scratch_dir = self.runtime.writable_dir(self.id);
        let mut layers = self.runtime.images().layer_dirs(&spec.image);
        if layers.is_empty() {
            // An overlay needs a lower directory.
            layers.push(scratch_dir.join("empty"));
            fs::create_dir_all(&layers[0])?;
        }
        let needs_nodev = self.runtime.inner.host_features.needs_nodev(spec.security.privileged);
        let flags = if needs_nodev { MsFlags::MS_NODEV } else { MsFlags::empty() };
        if let Some(ids) = self.sandbox.id_range {
            let namespace = user_namespace_path(&self.runtime.pod_dir(&self.id.pod_uid));
            return rootfs::mount_id_mapped_overlay(&layers, &scratch_dir, target, flags, &namespace, ids);
        }
        rootfs::mount_overlay(&layers, &scratch_dir, target, flags)
    }

    fn resolve_user(&self, root: &Root, spec: &ContainerSpec) -> Result<User, Error> {
        let SandboxSpec { name, namespace, uid, .. } = self.sandbox;
        user::resolve(root, &spec.image.config.user, &spec.user).map_err(|error| match error {
            // The kubelet itself checks only `runAsNonRoot`, so this one is a `CreateContainerError`.
            UserError::Unknown(message) => Error::io("find the user of", &self.id.name)(io::Error::other(message)),
            UserError::Root(message) => {
                self.invalid(format!("{message} (pod: \"{name}_{namespace}({uid})\", container: {})", spec.name))
            }
        })
    }

    /// Returns the container's CDI edits, with the mounts of the device nodes that it has created, and those nodes.
    fn create_devices(&self, spec: &ContainerSpec) -> Result<(Edits, Vec<ResolvedDevice>), Error> {
        let mut edits = device_edits(self.sandbox, spec, &spec.image).map_err(|message| self.invalid(message))?;
        let nodes = edits.nodes().map_err(|message| self.invalid(message))?;
        let dir = self.dir();
        edits.mounts.extend(device_mounts::create(&dir, &nodes).map_err(Error::io("create devices in", &dir))?);
        Ok((edits, nodes))
    }

    fn attach_device_filter(&self, security: &Security, nodes: &[ResolvedDevice]) -> Result<(), Error> {
        let host_features = &self.runtime.inner.host_features;
        // An external runtime attaches its own filter.
        if host_features.device_guard != DeviceGuard::Filter
            || security.privileged
            || self.sandbox.external_runtime.is_some()
        {
            return Ok(());
        }
        let attached = host_features.cgroups.unified_dir(self.cgroup).and_then(|dir| attach_filter(&dir, nodes));
        attached.map_err(Error::io("attach the device filter for", self.id.to_string()))
    }

    fn resolve_mounts(&self, root: &Root, spec: &ContainerSpec) -> Result<Vec<Mount>, Error> {
        let mut mounts = mount_points::resolve_mounts(root, &spec.mounts).map_err(|message| self.invalid(message))?;
        if host::isolation::is_rootless() && mounts.iter().any(|mount| mount.container_path == Path::new("/dev")) {
            // A user cannot create its mount point in the host's /dev.
            mounts.retain(|mount| mount.container_path != Path::new(oci::TERMINATION_LOG));
        }
        Ok(mounts)
    }

    fn add_image_volumes(&self, root: &Root, image: &Image, mounts: &mut Vec<Mount>) -> Result<(), Error> {
        let dir = self.runtime.writable_dir(self.id).join("volumes");
        let volumes = image_volumes::create(root, &image.config, mounts, &dir, self.sandbox.id_range);
        mounts.extend(volumes.map_err(Error::io("copy the image's VOLUME paths to", &dir))?);
        Ok(())
    }

    fn with_defaults(&self, security: &Security) -> Security {
        let mut security = security.clone();
        if security.seccomp == Seccomp::Unspecified && self.runtime.inner.config.disable_default_seccomp {
            security.seccomp = Seccomp::Unconfined;
        }
        security
    }

    fn check_ids(&self, spec: &ContainerSpec, user: &User) -> Result<(), Error> {
        let checked = if self.sandbox.user_namespace {
            oci::user_namespace::check(spec, user)
        } else {
            check_ids_are_mapped(user)
        };
        checked.map_err(|message| self.invalid(message))
    }

    fn oci_config(&self, spec: &ContainerSpec, user: &User, profiles: &Profiles) -> Result<Value, Error> {
        let devices = if spec.security.privileged { host_devices() } else { Vec::new() };
        let host_hostname = self.sandbox.host_network.then(|| host::info::read("/proc/sys/kernel/hostname"));
        oci::config(&oci::OciInput {
            sandbox: self.sandbox,
            hostname: host_hostname.as_deref().unwrap_or(&self.sandbox.hostname),
            pod_dir: &self.runtime.pod_dir(&self.id.pod_uid),
            spec,
            image: &spec.image.config,
            user,
            rootfs: &self.rootfs_dir(),
            cgroup: self.cgroup,
            host_features: &self.runtime.inner.host_features,
            devices: &devices,
            profile: profiles.seccomp.as_ref(),
            apparmor_profile: profiles.apparmor.as_deref(),
            target_pid: self.target_pid,
        })
        .map_err(|message| self.invalid(message))
    }

    /// Writes the default profile as a BPF program, unless the container is unconfined.
    fn compile_default_seccomp(&self, config: &Value) -> Result<(), Error> {
        let Some(profile) = config["linux"].get("seccomp") else { return Ok(()) };
        let program = self.runtime.inner.seccomp_cache.program(profile);
        let program = program.map_err(Error::io("compile the seccomp profile of", self.id.to_string()))?;
        let file = self.dir().join(SECCOMP_FILTER_FILE);
        fs::write(&file, program).map_err(Error::io("write", &file))
    }

    fn apply_user_namespace(&self, spec: &ContainerSpec, config: &mut Value) -> Result<(), Error> {
        let Some(ids) = self.sandbox.id_range else { return Ok(()) };
        let dir = self.dir();
        write_json(&dir.join(BIND_SOURCES_FILE), &oci::user_namespace::apply(config, ids, spec, &dir))
    }

    fn dir(&self) -> PathBuf {
        self.runtime.bundle(self.id)
    }

    fn rootfs_dir(&self) -> PathBuf {
        self.dir().join("rootfs")
    }

    fn invalid(&self, message: String) -> Error {
        Error::Invalid { subject: self.id.to_string(), message }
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

fn check_ids_are_mapped(user: &User) -> Result<(), String> {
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
