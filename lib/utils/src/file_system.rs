//! Identifies a file system, so that two processes can tell whether their directories are on the same one.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::Path,
};

/// Returns `BOOT_ID/MAJOR:MINOR`, which differs between machines, and is the same for all bind mounts, mount namespaces
/// and btrfs subvolumes of a file system. The `st_dev` of a subvolume is not. Blocks.
pub fn id(dir: &Path) -> io::Result<String> {
    let file = File::open(dir)?;
    let fdinfo = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let mountinfo = fs::read("/proc/thread-self/mountinfo")?;
    let mountinfo = String::from_utf8_lossy(&mountinfo);
    let device = device(&fdinfo, &mountinfo).ok_or_else(|| io::Error::other("its mount is not in mountinfo"))?;
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(format!("{}/{device}", boot_id.trim()))
}

fn device<'a>(fdinfo: &str, mountinfo: &'a str) -> Option<&'a str> {
    let mount_id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
    mountinfo.lines().find(|line| line.split(' ').next() == Some(mount_id))?.split(' ').nth(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_mount_has_the_device_of_its_source() {
        let mountinfo = "2 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                         21 2 8:17 / /mnt/usb rw - ext4 /dev/sdb1 rw\n\
                         22 2 8:1 /srv /mnt/backups rw - ext4 /dev/sda1 rw\n";
        let devices = [2, 21, 22, 23].map(|id| device(&format!("pos:\t0\nmnt_id:\t{id}\nino:\t2\n"), mountinfo));
        assert_eq!(devices, [Some("8:1"), Some("8:17"), Some("8:1"), None]);
    }

    #[test]
    fn symlink_is_on_the_file_system_of_its_target() {
        let dir = tempfile::tempdir().expect("a directory");
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("/proc", &link).expect("a symlink");
        let [of_dir, of_link, of_proc] = [dir.path(), &link, Path::new("/proc")].map(|it| id(it).expect("an ID"));
        assert_eq!(of_link, of_proc);
        assert_ne!(of_link, of_dir);
    }
}
