//! Adapts the bind mounts of an OCI config to runc and crun, which set mount options differently from libcontainer.

use std::path::PathBuf;

use nix::sys::statvfs::{FsFlags, statvfs};
use serde_json::{Value, json};

/// These runtimes remount with exactly the listed options. That would clear the source's restrictions, or fail in a
/// user namespace, where they are locked.
const INHERITED_FLAGS: [(FsFlags, &str); 4] = [
    (FsFlags::ST_RDONLY, "ro"),
    (FsFlags::ST_NOSUID, "nosuid"),
    (FsFlags::ST_NODEV, "nodev"),
    (FsFlags::ST_NOEXEC, "noexec"),
];

/// crun applies recursive options only to directories. A file has no submounts, so the plain option does the same.
const FILE_OPTIONS: [(&str, &str); 2] = [("rro", "ro"), ("rnodev", "nodev")];

pub fn adapt(config: &mut Value) {
    for mount in config["mounts"].as_array_mut().into_iter().flatten().filter(|mount| mount["type"] == "bind") {
        let source = PathBuf::from(mount["source"].as_str().unwrap_or_default());
        // The runtime creates the container's cgroups, and reports any other missing source.
        let (Ok(stats), Some(options)) = (statvfs(&source), mount["options"].as_array_mut()) else { continue };
        options.extend(
            INHERITED_FLAGS.iter().filter(|(flag, _)| stats.flags().contains(*flag)).map(|(_, name)| json!(name)),
        );
        if source.is_dir() {
            continue;
        }
        for option in options {
            if let Some((_, plain)) = FILE_OPTIONS.iter().find(|(recursive, _)| option == recursive) {
                *option = json!(plain);
            }
        }
    }
}
