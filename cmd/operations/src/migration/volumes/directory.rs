//! The directory of a stopped cluster's volume on this machine. It is only read. Everything blocks.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use files::walk::read_tree;
use reporting::{Context, Result, bail, ensure};

/// Fails if this user cannot read the directory.
pub fn check_readable(dir: &Path) -> Result<()> {
    let path = dir.display();
    match fs::read_dir(dir).map(drop) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            bail!("this machine has no directory {path}: mount its disk again, or run the import on its node")
        }
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => bail!("cannot read {path}: run this as root"),
        result => result.with_context(|| format!("cannot read {path}")),
    }
}

pub fn has_files(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// Fails if a process has the directory mounted. The pods of k3s outlive its service.
pub fn check_unused(dir: &Path) -> Result<()> {
    let own_mounts = fs::read("/proc/self/mountinfo")?;
    let own_mounts = String::from_utf8_lossy(&own_mounts);
    let place = Place::of(&dir.canonicalize()?, &own_mounts).context("cannot find the volume's file system")?;
    for process in fs::read_dir("/proc")?.flatten() {
        let mounts = fs::read(process.path().join("mountinfo")).unwrap_or_default();
        ensure!(
            !place.is_mounted(&String::from_utf8_lossy(&mounts), &own_mounts),
            "process {} still has {} mounted: stop the source's pods; for k3s, run `k3s-killall.sh`",
            process.file_name().display(),
            dir.display()
        );
    }
    Ok(())
}

/// Returns the size of the files, without holes.
pub fn data_bytes(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    read_tree(dir, &mut |entry, _| {
        bytes += entry.size();
        Ok(())
    })?;
    Ok(bytes)
}

/// A directory as mount tables name it.
struct Place {
    device: String,
    /// Within its file system.
    path: PathBuf,
}

struct Mount<'a> {
    device: &'a str,
    root: PathBuf,
    mount_point: PathBuf,
}

impl Place {
    fn of(dir: &Path, mountinfo: &str) -> Option<Place> {
        let above = mounts(mountinfo).filter(|mount| dir.starts_with(&mount.mount_point));
        let mount = above.max_by_key(|mount| mount.mount_point.as_os_str().len())?;
        Some(Place {
            device: mount.device.to_owned(),
            path: mount.root.join(dir.strip_prefix(&mount.mount_point).ok()?),
        })
    }

    /// The volume may be a disk of its own, which the host and every copy of its mounts have at the same path.
    fn is_mounted(&self, mountinfo: &str, own_mountinfo: &str) -> bool {
        let is_of_host = |mount: &Mount<'_>| mounts(own_mountinfo).any(|own| own.mount_point == mount.mount_point);
        mounts(mountinfo).any(|it| it.device == self.device && it.root.starts_with(&self.path) && !is_of_host(&it))
    }
}

fn mounts(mountinfo: &str) -> impl Iterator<Item = Mount<'_>> {
    let unescape = |text: &str| PathBuf::from(text.replace("\\040", " "));
    mountinfo.lines().filter_map(move |line| {
        let [_, _, device, root, mount_point, ..] = Vec::from_iter(line.split(' '))[..] else { return None };
        Some(Mount { device, root: unescape(root), mount_point: unescape(mount_point) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_mounts_of_a_volume_and_of_its_sub_paths() {
        let host = "1 0 8:1 / / rw\n2 1 8:2 /k3s /var/lib/rancher rw\n3 2 8:3 / /var/lib/rancher/disk rw";
        for (dir, mount, expected) in [
            ("data", "8:2 /k3s/data /data", true),
            ("data", "8:2 /k3s/data/sub /data", true),
            ("data", "8:2 /k3s/database /data", false),
            ("data", "8:1 /k3s/data /data", false),
            ("disk", "8:3 / /data", true),
            ("disk", "8:3 / /var/lib/rancher/disk", false),
        ] {
            let place = Place::of(&Path::new("/var/lib/rancher").join(dir), host).expect("a place");
            assert_eq!(place.is_mounted(&format!("9 1 {mount} rw"), host), expected, "{dir} {mount}");
        }
    }
}
