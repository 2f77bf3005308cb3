//! Mounts the filesystem of a local PersistentVolume whose path is a block device. Each pod has its own mount, and the
//! kernel shares the filesystem between them.
//!
//! Invariant: a device is formatted only if every byte of it is zero. The absence of a known signature is not enough,
//! since a raw database, plain dm-crypt and a damaged filesystem have none.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    process::Command,
};

use host::mounts;
use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
};
use runtime::{Access, handlers::find_program};

use super::mount_options;

const DEFAULT_FS_TYPE: &str = "ext4";
/// The largest device that is formatted. The pod can neither start nor terminate while its device is read, which takes
/// a hard disk about 15 minutes at this size.
const MAX_FORMAT_BYTES: u64 = 128 << 30;
const READ_BYTES: usize = 1 << 20;

pub struct BlockDevice<'a> {
    /// An absolute path.
    pub path: &'a Path,
    pub fs_type: Option<&'a str>,
    pub mount_options: &'a [String],
}

impl BlockDevice<'_> {
    /// Mounts the device at `target`, after formatting it if it is blank. Idempotent.
    pub fn mount(&self, target: &Path, access: Access) -> io::Result<()> {
        if mounts::is_mounted(target) {
            return Ok(());
        }
        let fs_type = self.fs_type.filter(|name| !name.is_empty()).unwrap_or(DEFAULT_FS_TYPE);
        if !fs_type.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(io::Error::other(format!("fsType {fs_type:?} is not the name of a filesystem")));
        }
        let (flags, fs_options) = mount_options::split(self.mount_options);
        let mut device = File::open(self.path)?;
        // Keeps other pods, and udev, from reading a partly written filesystem.
        device.lock()?;
        // Every filesystem has data in its first MiB. Reading the rest is slow and is repeated with each retry, so it
        // comes after the other checks.
        if has_only_zeros((&device).take(READ_BYTES as u64))? {
            if access != Access::Write || flags.contains(MsFlags::MS_RDONLY) {
                return Err(io::Error::other("the device has no filesystem, and a read-only volume is not formatted"));
            }
            let program = find_program(&format!("mkfs.{fs_type}"))
                .ok_or_else(|| io::Error::other(format!("cannot find mkfs.{fs_type}: install it on the node")))?;
            if is_blank(&mut device)? {
                make_filesystem(&program, self.path, fs_type)?;
            }
        }
        fs::create_dir_all(target)?;
        let data = fs_options.join(",");
        let mount_with = |flags| mount(Some(self.path), target, Some(fs_type), flags, Some(data.as_str()));
        // A read-only claim restricts only the container's mount: a read-only filesystem would lock out other pods.
        let result = match mount_with(flags) {
            Err(Errno::EACCES | Errno::EROFS) if access != Access::Write => mount_with(flags | MsFlags::MS_RDONLY),
            result => result,
        };
        result.map_err(|errno| io::Error::other(mount_failure(errno, fs_type)))
    }
}

/// Whether the device is known to hold only zeros.
fn is_blank(device: &mut File) -> io::Result<bool> {
    if device.seek(SeekFrom::End(0))? > MAX_FORMAT_BYTES {
        return Ok(false);
    }
    device.rewind()?;
    has_only_zeros(device)
}

fn has_only_zeros(mut reader: impl Read) -> io::Result<bool> {
    let (mut chunk, zeros) = (vec![0u8; READ_BYTES], vec![0u8; READ_BYTES]);
    loop {
        match reader.read(&mut chunk)? {
            0 => return Ok(true),
            count if chunk[..count] != zeros[..count] => return Ok(false),
            _ => {}
        }
    }
}

fn make_filesystem(program: &Path, device: &Path, fs_type: &str) -> io::Result<()> {
    tracing::info!(device = %device.display(), fs_type, "formatting blank device");
    // Blocks that are reserved for root would be lost to most pods.
    let no_reserved_blocks = fs_type.starts_with("ext").then_some("-m0");
    let output = Command::new(program).args(no_reserved_blocks).arg(device).output();
    let program = program.display();
    let output = output.map_err(|error| io::Error::other(format!("cannot run {program} on the node: {error}")))?;
    if !output.status.success() {
        return Err(io::Error::other(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(())
}

fn mount_failure(errno: Errno, fs_type: &str) -> String {
    match errno {
        Errno::ENODEV => format!("the node's kernel does not support {fs_type}"),
        Errno::EINVAL => format!(
            "cannot mount the device as {fs_type}: check fsType and mountOptions. The node formats only devices of up \
             to {} GiB that hold nothing but zeros; to erase this one, run mkfs.{fs_type} on it",
            MAX_FORMAT_BYTES >> 30
        ),
        _ => format!("cannot mount the device as {fs_type}: {}", errno.desc()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn only_zeros_are_blank() {
        const SIZE: u64 = 3 * READ_BYTES as u64 + 512;
        for (size, data_at, expected) in [
            (SIZE, None, true),
            (SIZE, Some(0), false),
            (SIZE, Some(SIZE / 2), false),
            (SIZE, Some(SIZE - 1), false),
            (MAX_FORMAT_BYTES + 1, None, false),
        ] {
            let mut file = tempfile::tempfile().expect("a file");
            file.set_len(size).expect("resized");
            if let Some(offset) = data_at {
                file.write_all_at(&[1], offset).expect("written");
            }
            assert_eq!(is_blank(&mut file).expect("read"), expected, "{size} {data_at:?}");
        }
    }

    #[test]
    fn read_only_volume_or_invalid_type_is_not_formatted() {
        for (fs_type, option, access, expected) in [
            (None, "", Access::Read, "read-only"),
            (None, "ro", Access::Write, "read-only"),
            (Some("a/b"), "", Access::Write, "not the name of a filesystem"),
            (Some("unknown"), "", Access::Write, "cannot find mkfs.unknown"),
        ] {
            let file = tempfile::NamedTempFile::new().expect("a file");
            file.as_file().set_len(4 << 20).expect("resized");
            // Reading as far as this byte would lead to another error.
            file.as_file().write_all_at(&[1], 3 << 20).expect("written");
            let before = fs::read(file.path()).expect("read");
            let device = BlockDevice { path: file.path(), fs_type, mount_options: &[option.to_owned()] };
            let error = device.mount(&file.path().join("target"), access).expect_err("refused");
            assert!(error.to_string().contains(expected), "{error}");
            assert!(fs::read(file.path()).expect("read") == before, "the device has changed");
        }
    }
}
