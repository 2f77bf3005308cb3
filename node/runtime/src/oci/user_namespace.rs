//! Adapts a finished OCI config to the pod's user namespace. Pure.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::{
    ContainerSpec, DeviceNode, Propagation,
    protocol::{BindSource, IdRange},
    user::User,
};

/// Fails for a container that cannot run in a user namespace.
pub fn check(spec: &ContainerSpec, user: &User) -> Result<(), String> {
    let groups = user.additional_gids.iter().chain(&spec.edits.gids).map(|gid| ("fsGroup or supplemental group", *gid));
    let mut ids = [("runAsUser", user.uid), ("runAsGroup", user.gid)].into_iter().chain(groups);
    if let Some((field, id)) = ids.find(|(_, id)| *id >= IdRange::SIZE) {
        return Err(format!(
            "{field} {id} is out of range: with hostUsers: false, IDs must be below {}",
            IdRange::SIZE
        ));
    }
    if let Some(mount) = spec.mounts.iter().find(|mount| mount.propagation == Propagation::Bidirectional) {
        let path = mount.container_path.display();
        return Err(format!("{path} cannot have mountPropagation: Bidirectional with hostUsers: false"));
    }
    // A user namespace cannot create device nodes, so the runtime bind-mounts the host's node of the same path.
    let is_renamed = |device: &&DeviceNode| device.host_path.as_ref().is_some_and(|path| *path != device.path);
    if let Some(device) = spec.edits.device_nodes.iter().find(is_renamed) {
        return Err(format!(
            "device {} must have the same path on the host with hostUsers: false",
            device.path.display()
        ));
    }
    Ok(())
}

/// Adds the ID mappings, and replaces the source of each bind mount with a path in `bundle`. Returns what the shim must
/// mount at those paths.
pub fn apply(config: &mut Value, ids: IdRange, spec: &ContainerSpec, bundle: &Path) -> Vec<BindSource> {
    for field in ["uidMappings", "gidMappings"] {
        config["linux"][field] = json!([{"containerID": 0, "hostID": ids.first, "size": IdRange::SIZE}]);
    }
    let mounts = config["mounts"].as_array_mut().into_iter().flatten().filter(|mount| mount["type"] == "bind");
    let mut sources = Vec::new();
    for mount in mounts {
        let path = |field: &str| PathBuf::from(mount[field].as_str().unwrap_or_default());
        let has_option = |name: &str| mount["options"].as_array().is_some_and(|options| options.contains(&json!(name)));
        let host_path = path("source");
        let is_volume = spec.mounts.iter().any(|volume| volume.host_path == host_path);
        // The container's cgroups do not exist yet, and any user can reach them.
        if !is_volume && host_path.starts_with("/sys/fs/cgroup") {
            continue;
        }
        let source = BindSource {
            host_path,
            bundle_path: bundle.join(format!("mount-{}", sources.len())),
            container_path: path("destination"),
            id_mapped: is_volume,
            read_only: has_option("ro"),
            recursive_read_only: has_option("rro"),
        };
        mount["source"] = json!(source.bundle_path);
        sources.push(source);
    }
    sources
}
