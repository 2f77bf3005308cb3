//! Project quotas: directory size limits enforced by XFS and ext4 when mounted with `prjquota`. See quotactl(2) and
//! ioctl_xfs_fsgetxattr(2). All functions block.
//!
//! Invariant: a directory becomes a project only while empty, so all its contents are counted.

use std::{
    fs::{self, File},
    io, mem,
    os::fd::AsRawFd,
    path::Path,
};

use nix::{
    errno::Errno,
    libc::{self, dqblk},
};
use sha2::{Digest, Sha256};

/// The quota block size in bytes.
const QUOTA_BLOCK_BYTES: u64 = 1024;
/// The kernel's quota type for projects, as opposed to users and groups.
const PRJQUOTA: libc::c_int = 2;
/// Files created in a directory with this flag inherit its project.
const PROJINHERIT: u32 = 0x200;
/// Avoids the low IDs that administrators and other runtimes use.
const FIRST_PROJECT: u32 = 1 << 30;
/// Candidate IDs for a new project. Collisions among a billion are rare.
const MAX_CANDIDATES: u32 = 16;
/// Names the project of a directory that has been renamed. No container without `CAP_SYS_ADMIN` can set it.
const PROJECT_XATTR: &str = "trusted.minik8s.project";

/// The kernel's `fsxattr`.
#[repr(C)]
#[derive(Default)]
pub struct Attributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    rest: [u32; 3],
}

nix::ioctl_read!(get_attributes, b'X', 31, Attributes);
nix::ioctl_write_ptr!(set_attributes, b'X', 32, Attributes);

/// Sets or raises a directory's quota; never lowers it. Does nothing if the filesystem has no project quotas, or the
/// directory is already populated or in another project.
pub fn set_limit(path: &Path, bytes: u64) -> io::Result<()> {
    let (dir, blocks) = (File::open(path)?, bytes.div_ceil(QUOTA_BLOCK_BYTES));
    if let Some((project, quota)) = owned_project(path, &dir) {
        return if quota.dqb_bhardlimit < blocks { set_quota(&dir, project, blocks) } else { Ok(()) };
    }
    let Ok(mut attributes) = attributes(&dir) else { return Ok(()) };
    if attributes.project != 0 || fs::read_dir(path)?.next().is_some() {
        return Ok(());
    }
    let is_free =
        |project: &u32| get_quota(&dir, *project).is_ok_and(|it| it.dqb_curinodes == 0 && it.dqb_bhardlimit == 0);
    let Some(project) = candidates(path).find(is_free) else { return Ok(()) };
    set_quota(&dir, project, blocks)?;
    (attributes.project, attributes.flags) = (project, attributes.flags | PROJINHERIT);
    // SAFETY: the descriptor is open, and the kernel reads a value of this layout.
    unsafe { set_attributes(dir.as_raw_fd(), &attributes) }?;
    Ok(())
}

/// Whether a new directory in `dir` would get a quota.
pub fn is_supported(dir: &File) -> bool {
    attributes(dir).is_ok_and(|it| it.project == 0) && get_quota(dir, FIRST_PROJECT).is_ok()
}

/// The bytes that a directory holds, if the file system counts them.
pub fn used_bytes(path: &Path) -> Option<u64> {
    owned_project(path, &File::open(path).ok()?).map(|(_, quota)| quota.dqb_curspace)
}

/// Clears the quota of a directory that is about to be removed.
pub fn release(path: &Path) -> io::Result<()> {
    release_renamed(path, path)
}

/// Like [`release`], for a directory that got its quota at `former_path`.
pub fn release_renamed(path: &Path, former_path: &Path) -> io::Result<()> {
    let Ok(dir) = File::open(path) else { return Ok(()) };
    owned_project(former_path, &dir).map_or(Ok(()), |(project, _)| set_quota(&dir, project, 0))
}

/// Lets a directory that got its quota at `former_path` keep it under any name.
pub fn keep_after_rename(path: &Path, former_path: &Path) -> io::Result<()> {
    let dir = File::open(path)?;
    let Some((project, _)) = owned_project(former_path, &dir) else { return Ok(()) };
    Ok(rustix::fs::fsetxattr(&dir, PROJECT_XATTR, &project.to_be_bytes(), rustix::fs::XattrFlags::empty())?)
}

/// Derives candidate project IDs from the directory's name, so no allocator is needed.
fn candidates(path: &Path) -> impl Iterator<Item = u32> {
    let digest = Sha256::digest(path.file_name().unwrap_or_default().as_encoded_bytes());
    let first = FIRST_PROJECT + u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]) % FIRST_PROJECT;
    first..first + MAX_CANDIDATES
}

/// Returns the project that [`set_limit`] assigned to a directory, and its quota.
fn owned_project(path: &Path, dir: &File) -> Option<(u32, dqblk)> {
    let project = attributes(dir).ok()?.project;
    let is_recorded = || {
        let mut value = [0; 4];
        let is_read = project >= FIRST_PROJECT && rustix::fs::fgetxattr(dir, PROJECT_XATTR, &mut value[..]).is_ok();
        is_read && u32::from_be_bytes(value) == project
    };
    if !candidates(path).any(|candidate| candidate == project) && !is_recorded() {
        return None;
    }
    Some((project, get_quota(dir, project).ok()?))
}

fn attributes(dir: &File) -> nix::Result<Attributes> {
    let mut attributes = Attributes::default();
    // SAFETY: the descriptor is open, and the kernel writes a value of this layout.
    unsafe { get_attributes(dir.as_raw_fd(), &mut attributes) }?;
    Ok(attributes)
}

fn get_quota(dir: &File, project: u32) -> nix::Result<dqblk> {
    let mut quota = empty_quota();
    match quotactl(dir, libc::Q_GETQUOTA, project, &mut quota) {
        // XFS returns ENOENT for a project without files or limits.
        Ok(()) | Err(Errno::ENOENT) => Ok(quota),
        Err(error) => Err(error),
    }
}

/// Zero blocks means unlimited.
fn set_quota(dir: &File, project: u32, blocks: u64) -> io::Result<()> {
    let mut quota = dqblk { dqb_bhardlimit: blocks, dqb_valid: libc::QIF_BLIMITS, ..empty_quota() };
    Ok(quotactl(dir, libc::Q_SETQUOTA, project, &mut quota)?)
}

fn empty_quota() -> dqblk {
    // SAFETY: it consists of integers.
    unsafe { mem::zeroed() }
}

fn quotactl(dir: &File, command: libc::c_int, project: u32, quota: &mut dqblk) -> nix::Result<()> {
    let (command, quota) = (libc::QCMD(command, PRJQUOTA), std::ptr::from_mut(quota));
    // SAFETY: the descriptor is open, and both commands that come here read or write one `dqblk`.
    Errno::result(unsafe { libc::syscall(libc::SYS_quotactl_fd, dir.as_raw_fd(), command, project, quota) }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `e2e/machines/vm/quotas.sh` covers filesystems with quotas.
    #[test]
    fn accepts_file_system_without_quotas() {
        let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
        set_limit(dir.path(), 1).expect("no limit");
        fs::write(dir.path().join("file"), [0; 8192]).expect("room");
        assert_eq!(used_bytes(dir.path()), None);
        release(dir.path()).expect("nothing to release");
        release(&dir.path().join("gone")).expect("nothing to release");
    }

    #[test]
    fn project_id_depends_only_on_directory_name() {
        let candidates_of = |path: &str| candidates(Path::new(path)).collect::<Vec<_>>();
        assert_eq!(candidates_of("/old/pvc-1"), candidates_of("/new/pvc-1"));
        assert!(candidates_of("/old/pvc-1").iter().all(|project| !candidates_of("/old/pvc-2").contains(project)));
    }
}
