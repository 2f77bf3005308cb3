//! Small agent state files in a private directory.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use host::util::blocking::in_place;
use utils::AtomicFile;

use crate::Error;

/// Reads a file; `None` if it does not exist.
pub fn read(dir: &Path, name: &str) -> Result<Option<String>, Error> {
    in_place(|| {
        let path = dir.join(name);
        match fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::io("read", path)(error)),
        }
    })
}

/// Writes a file atomically, also across a power failure.
pub fn write(dir: &Path, name: &str, text: &str) -> Result<(), Error> {
    in_place(|| {
        fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o700)).map_err(Error::io("protect", dir))?;
        let path = dir.join(name);
        // Skip unchanged content, so that the agent can start on a full disk.
        if fs::read(&path).is_ok_and(|current| current == text.as_bytes()) {
            return Ok(());
        }
        AtomicFile::new(&path).write(text).map_err(Error::io("write", &path))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_write_of_unchanged_content() {
        let tmp = tempfile::tempdir().expect("a directory");
        let inode = || {
            let meta = fs::metadata(tmp.path().join("x")).expect("a file");
            (std::os::unix::fs::MetadataExt::ino(&meta), meta.permissions().mode() & 0o777)
        };
        write(tmp.path(), "x", "one").expect("written");
        let first = inode();
        assert_eq!(first.1, 0o600);
        // A real write would replace this leftover temporary file.
        fs::write(tmp.path().join("x.next"), "left").expect("written");
        write(tmp.path(), "x", "one").expect("nothing to do");
        assert_eq!((inode(), fs::read(tmp.path().join("x.next")).is_ok()), (first, true));
        write(tmp.path(), "x", "two").expect("written");
        assert_eq!(fs::read_to_string(tmp.path().join("x")).expect("read"), "two");
        assert!(!tmp.path().join("x.next").exists());
    }
}
