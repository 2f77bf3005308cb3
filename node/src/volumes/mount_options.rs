//! Parses filesystem-independent `mountOptions`, and applies them to bind mounts.

use std::{fs, io, path::Path};

use host::{isolation, mounts};
use nix::{
    mount::{MsFlags, mount},
    sys::statvfs::{FsFlags, statvfs},
};

const FLAGS: [(&str, MsFlags); 9] = [
    ("ro", MsFlags::MS_RDONLY),
    ("noatime", MsFlags::MS_NOATIME),
    ("nodiratime", MsFlags::MS_NODIRATIME),
    ("relatime", MsFlags::MS_RELATIME),
    ("nodev", MsFlags::MS_NODEV),
    ("nosuid", MsFlags::MS_NOSUID),
    ("noexec", MsFlags::MS_NOEXEC),
    ("sync", MsFlags::MS_SYNCHRONOUS),
    ("dirsync", MsFlags::MS_DIRSYNC),
];
/// Options that are defaults or have no effect.
const IGNORED_OPTIONS: [&str; 10] =
    ["rw", "defaults", "atime", "diratime", "dev", "suid", "exec", "async", "_netdev", "nofail"];
/// Flags of the underlying mount that a remount must preserve.
const INHERITED_FLAGS: [(FsFlags, MsFlags); 4] = [
    (FsFlags::ST_RDONLY, MsFlags::MS_RDONLY),
    (FsFlags::ST_NODEV, MsFlags::MS_NODEV),
    (FsFlags::ST_NOSUID, MsFlags::MS_NOSUID),
    (FsFlags::ST_NOEXEC, MsFlags::MS_NOEXEC),
];

/// Splits options into mount flags and filesystem-specific options.
pub fn split(mount_options: &[String]) -> (MsFlags, Vec<&str>) {
    let (mut flags, mut fs_options) = (MsFlags::empty(), Vec::new());
    for option in mount_options.iter().flat_map(|options| options.split(',')).map(str::trim) {
        if let Some((_, flag)) = FLAGS.iter().find(|(name, _)| *name == option) {
            flags |= *flag;
        } else if !option.is_empty() && !IGNORED_OPTIONS.contains(&option) {
            fs_options.push(option);
        }
    }
    (flags, fs_options)
}

/// Bind-mounts `dir` at `target` with additional flags. Idempotent.
pub fn bind(dir: &Path, target: &Path, mut flags: MsFlags) -> io::Result<()> {
    let none = None::<&str>;
    if !mounts::is_mounted(target) {
        fs::create_dir_all(target)?;
        mount(Some(dir), target, none, MsFlags::MS_BIND, none)?;
    }
    // Unmounts at pod teardown must not propagate back to `dir`.
    mount(none, target, none, MsFlags::MS_SLAVE, none)?;
    if isolation::is_rootless() {
        // The kernel locks these flags of the host's mounts. They only save writes.
        flags -= MsFlags::MS_NOATIME | MsFlags::MS_NODIRATIME | MsFlags::MS_RELATIME;
    }
    let current_flags = statvfs(target)?.flags();
    flags.extend(
        INHERITED_FLAGS.iter().filter(|(statvfs_flag, _)| current_flags.contains(*statvfs_flag)).map(|(_, flag)| *flag),
    );
    Ok(mount(none, target, none, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flags, none)?)
}
