//! The OCI `createContainer` hook for volume mounts that cover a container's `/dev`, or device nodes in it.
//!
//! libcontainer creates symlinks and device nodes in `/dev` after its mounts. With the host's `/dev` mounted there, the
//! start would fail or change host entries such as `/dev/ptmx`. Such mounts are therefore staged inside the container's
//! private `/dev` and moved into place by this hook, before the root is pivoted.

use std::{
    ffi::OsString,
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

use image::Root;
use nix::{
    errno::Errno,
    fcntl::OFlag,
    mount::{MsFlags, mount},
    sys::stat::{SFlag, fstat},
    unistd::{UnlinkatFlags, unlinkat},
};
use serde_json::Value;

use crate::protocol::DEV_MOUNTS_FLAG;

/// Moves the staged mounts into place. `args` is the container's root, then pairs of staged and target paths.
pub fn move_staged(args: impl Iterator<Item = OsString>) -> io::Result<()> {
    let mut paths = args.map(PathBuf::from);
    let missing = || io::Error::new(io::ErrorKind::InvalidInput, "a path is missing");
    let root = Root::open(&paths.next().ok_or_else(missing)?)?;
    let dev = root.open_at(Path::new("dev"), OFlag::O_PATH)?;
    let mut staged: Vec<(OwnedFd, PathBuf, PathBuf)> = Vec::new();
    while let Some(from) = paths.next() {
        let to = paths.next().ok_or_else(missing)?;
        staged.push((root.open_at(relative_to_root(&from), OFlag::O_PATH)?, from, to));
    }
    for (mounted, from, to) in staged {
        let target = open_target(&root, relative_to_root(&to), &mounted)?;
        let path = |fd: &OwnedFd| format!("/proc/self/fd/{}", fd.as_raw_fd());
        mount(Some(path(&mounted).as_str()), path(&target).as_str(), None::<&str>, MsFlags::MS_MOVE, None::<&str>)?;
        // Remove the staging directory once it is empty.
        for leftover in from.ancestors().filter_map(|leftover| leftover.strip_prefix("/dev").ok()) {
            let remove = |kind| unlinkat(&dev, leftover, kind);
            let _ = remove(UnlinkatFlags::NoRemoveDir).or_else(|_| remove(UnlinkatFlags::RemoveDir));
        }
    }
    Ok(())
}

/// Whether this hook puts a volume over the whole /dev of the container with this OCI config.
pub fn replaces_dev(config: &Value) -> bool {
    let Some(args) = config["hooks"]["createContainer"][0]["args"].as_array() else { return false };
    args.contains(&DEV_MOUNTS_FLAG.into()) && args.contains(&"/dev".into())
}

fn relative_to_root(path: &Path) -> &Path {
    path.strip_prefix("/").unwrap_or(path)
}

/// Opens a mount target, creating it with the same type as the source if needed.
fn open_target(root: &Root, path: &Path, source: &OwnedFd) -> io::Result<OwnedFd> {
    let is_dir = SFlag::from_bits_truncate(fstat(source)?.st_mode) & SFlag::S_IFMT == SFlag::S_IFDIR;
    if is_dir {
        return Ok(root.make_dirs(path)?);
    }
    match root.open_at(path, OFlag::O_PATH) {
        Err(Errno::ENOENT) => Ok(root.make_file(path)?),
        found => Ok(found?),
    }
}
