//! Provides devices at paths outside `/dev`, such as a raw block volume with `devicePath: /mnt/disk`.
//!
//! The root filesystem and volumes can be `nodev`, so a device node in them may not work. Each node is created in a
//! tmpfs in the bundle instead, and bind-mounted. The host's own node is not used: a container could change its mode.

use std::{
    fs, io,
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
};

use nix::{
    mount::{MsFlags, mount},
    sys::stat::{Mode, SFlag, makedev, mknod},
};

use super::cdi_edits::{CdiMount, ResolvedDevice};

/// Creates the nodes of the devices outside `/dev`, and returns their mounts. They are removed with the bundle.
pub fn create(bundle: &Path, devices: &[ResolvedDevice]) -> io::Result<Vec<CdiMount>> {
    let dir = bundle.join("devices");
    let mut mounts = Vec::new();
    for device in devices.iter().filter(|device| !device.is_in_dev()) {
        if mounts.is_empty() {
            fs::create_dir_all(&dir)?;
            mount(Some("tmpfs"), &dir, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC, Some("mode=0700"))?;
        }
        let host_path = dir.join(mounts.len().to_string());
        let kind = match device.kind {
            'b' => SFlag::S_IFBLK,
            'p' => SFlag::S_IFIFO,
            _ => SFlag::S_IFCHR,
        };
        mknod(&host_path, kind, Mode::empty(), makedev(device.major, device.minor))?;
        chown(&host_path, Some(device.owner.0), Some(device.owner.1))?;
        fs::set_permissions(&host_path, fs::Permissions::from_mode(device.mode))?;
        mounts.push(CdiMount { host_path, container_path: device.path.clone(), kind: None, options: Vec::new() });
    }
    Ok(mounts)
}
