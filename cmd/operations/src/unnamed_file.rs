//! A file that has no name until it is complete, so that a crash or a kill leaves none of its secrets behind.
//! Everything blocks.

use std::{
    fs::{self, File},
    io::{self, Seek},
    os::{fd::AsRawFd, unix::fs::OpenOptionsExt},
    path::Path,
    process,
};

use nix::{
    fcntl::{AT_FDCWD, AtFlags, OFlag},
    unistd::linkat,
};
use utils::AtomicFile;

/// Creates one on the file system of `dir`. Only its owner can read it.
pub fn create(dir: &Path) -> io::Result<File> {
    let unnamed = File::options().read(true).write(true).mode(0o600).custom_flags(OFlag::O_TMPFILE.bits()).open(dir);
    // NFS and FAT have no unnamed files. There, the library deletes one as soon as it is open.
    unnamed.or_else(|_| tempfile::tempfile_in(dir))
}

/// Fails if the name is taken, or the file was deleted and cannot be linked again.
pub fn link(file: &File, path: &Path) -> io::Result<()> {
    let open_file = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok(linkat(AT_FDCWD, open_file.as_str(), AT_FDCWD, path, AtFlags::AT_SYMLINK_FOLLOW)?)
}

/// Creates or replaces `path`, atomically and durably. Returns the file of that name, which may be a copy.
pub fn publish(mut file: File, path: &Path) -> io::Result<File> {
    let dir = dir_of(path);
    file.sync_all()?;
    if link(&file, path).is_err() {
        // Only a rename replaces a file.
        let temp_path = dir.join(format!(".tmp{}", process::id()));
        if link(&file, &temp_path).is_err() {
            file.rewind()?;
            AtomicFile::new(path).unique_temp_in(dir).write_with(|copy| {
                io::copy(&mut file, copy)?;
                file = copy.try_clone()?;
                Ok(())
            })?;
        } else if let Err(error) = fs::rename(&temp_path, path) {
            let _ = fs::remove_file(&temp_path);
            return Err(error);
        }
    }
    file.sync_all()?;
    File::open(dir)?.sync_all()?;
    Ok(file)
}

pub fn dir_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn file_has_no_name_until_it_is_published() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file_count = || fs::read_dir(dir.path()).unwrap().count();
        for (content, count_before) in [("new", 0), ("replaced", 1), ("copied", 1)] {
            let mut file = create(dir.path()).unwrap();
            if content == "copied" {
                file = tempfile::NamedTempFile::new_in(dir.path()).unwrap().into_file();
            }
            file.write_all(content.as_bytes()).unwrap();
            assert_eq!(file_count(), count_before, "{content}");
            publish(file, &path).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(file_count(), 1, "{content}");
        }
    }
}
