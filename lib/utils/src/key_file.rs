//! A file that is stored in the key directory, `tls`, and read through a symbolic link elsewhere in the data directory.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, symlink},
    path::{self, Path, PathBuf},
};

use parking_lot::Mutex;

use crate::AtomicFile;

/// Concurrent writers of a link would remove each other's temporary one.
static LINKING: Mutex<()> = Mutex::new(());

/// Readers use only [`KeyFile::path`], so the file counts as deleted once the link is, and a regular file in place of
/// the link wins. The link is made last: after a crash, the path has the old content or the new.
#[derive(Clone, Debug)]
pub struct KeyFile {
    data_dir: PathBuf,
    /// Both are relative to `data_dir`.
    link: PathBuf,
    stored: PathBuf,
}

impl KeyFile {
    /// The key directory, in the data directory. It can be a link to another medium, or its mount point.
    pub const DIR: &str = "tls";
    /// The part of it that belongs to a node. Its files never mean that the machine is a server.
    pub const NODE_DIR: &str = "tls/node";

    /// The file `name` of `data_dir`, stored as `tls/NAME`.
    pub fn new(data_dir: &Path, name: &str) -> KeyFile {
        KeyFile { data_dir: data_dir.to_owned(), link: name.into(), stored: Path::new(Self::DIR).join(name) }
    }

    /// A node's file at `link` in `data_dir`, such as `agent/secret`, stored as `tls/node/agent/secret`.
    pub fn of_node(data_dir: &Path, link: &str) -> KeyFile {
        KeyFile { data_dir: data_dir.to_owned(), link: link.into(), stored: Path::new(Self::NODE_DIR).join(link) }
    }

    /// Where the file is read.
    pub fn path(&self) -> PathBuf {
        self.data_dir.join(&self.link)
    }

    pub fn stored_path(&self) -> PathBuf {
        self.data_dir.join(&self.stored)
    }

    /// Replaces the content, and whatever is in the link's place. Creates the directories, which are private.
    pub fn write(&self, content: impl AsRef<[u8]>) -> io::Result<()> {
        self.write_with(|file| file.write_all(content.as_ref()))
    }

    /// Like [`KeyFile::write`], with what `fill` writes.
    pub fn write_with(&self, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        let stored = self.stored_path();
        create_parent(&stored)?;
        AtomicFile::new(&stored).write_with(fill)?;
        self.link()
    }

    /// Makes the path a link to a directory in the key directory, and creates that. A directory in the link's place,
    /// as in a copy that has followed links, stays in use.
    pub fn link_as_dir(&self) -> io::Result<()> {
        if fs::symlink_metadata(self.path()).is_ok_and(|metadata| metadata.is_dir()) {
            return Ok(());
        }
        create_dir(&self.stored_path())?;
        self.link()
    }

    /// Moves a regular file from the link's place into the key directory, and repairs a link whose directory has been
    /// moved. Leaves a user's link to another file alone. To be called at each start, before the file is read.
    pub fn adopt(&self) -> io::Result<()> {
        let path = self.path();
        match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_file() => match self.write(fs::read(&path)?) {
                // The user has mounted the file there.
                Err(error) if error.kind() == ErrorKind::ResourceBusy => Ok(()),
                result => result,
            },
            Ok(_) if self.is_linked() => self.link(),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Whether the link is in place. The stored file may be missing.
    pub fn is_linked(&self) -> bool {
        fs::read_link(self.path()).is_ok_and(|target| target.ends_with(&self.stored))
    }

    /// Deletes the link and the stored file, if they exist.
    pub fn remove(&self) -> io::Result<()> {
        remove_if_present(&self.path())?;
        remove_if_present(&self.stored_path())
    }

    fn link(&self) -> io::Result<()> {
        let path = self.path();
        let dir = create_parent(&path)?;
        let up: PathBuf = self.link.iter().skip(1).map(|_| "..").collect();
        // `..` does not lead back from a directory that is itself a link to another disk.
        let leads_back = fs::canonicalize(dir.join(&up))? == fs::canonicalize(&self.data_dir)?;
        let target = if leads_back { up.join(&self.stored) } else { path::absolute(self.stored_path())? };
        let _lock = LINKING.lock();
        if fs::read_link(&path).is_ok_and(|current| current == target) {
            return Ok(());
        }
        // The name of `AtomicFile`'s temporary file, so that no such copy of the key stays.
        let mut temp_path = path.clone();
        temp_path.as_mut_os_string().push(".next");
        remove_if_present(&temp_path)?;
        symlink(target, &temp_path)?;
        fs::rename(&temp_path, &path)?;
        File::open(dir)?.sync_all()
    }
}

/// Returns the directory of `file`.
fn create_parent(file: &Path) -> io::Result<&Path> {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    create_dir(dir)?;
    Ok(dir)
}

/// A new directory reaches the disk before a link into it can.
fn create_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.map_or(Ok(()), create_dir)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regular_file_wins_and_moves_into_the_key_directory() {
        let dir = tempfile::tempdir().unwrap();
        let file = KeyFile::of_node(dir.path(), "agent/secret");
        file.write("old").unwrap();
        AtomicFile::new(&file.path()).write("new").unwrap();
        file.adopt().unwrap();
        assert_eq!(fs::read_link(file.path()).unwrap(), Path::new("../tls/node/agent/secret"));
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "new");
    }

    #[test]
    fn directory_in_place_of_a_link_stays() {
        let dir = tempfile::tempdir().unwrap();
        let keys = KeyFile::new(dir.path(), "nodes/2/tls");
        fs::create_dir_all(keys.path().join("node")).unwrap();
        keys.link_as_dir().unwrap();
        assert!(keys.path().join("node").is_dir());
    }

    #[test]
    fn deleted_link_stays_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let file = KeyFile::new(dir.path(), "token");
        file.write("old").unwrap();
        fs::remove_file(file.path()).unwrap();
        file.adopt().unwrap();
        assert!(!file.path().exists());
    }

    #[test]
    fn repairs_the_link_of_a_directory_that_moved_to_another_disk() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let file = KeyFile::of_node(dir.path(), "agent/secret");
        file.write("key").unwrap();
        fs::rename(dir.path().join("agent"), disk.path().join("agent")).unwrap();
        symlink(disk.path().join("agent"), dir.path().join("agent")).unwrap();
        file.adopt().unwrap();
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "key");
    }

    #[test]
    fn keeps_the_file_while_the_key_directory_leads_nowhere() {
        let dir = tempfile::tempdir().unwrap();
        symlink("medium", dir.path().join("tls")).unwrap();
        let file = KeyFile::new(dir.path(), "token");
        fs::write(file.path(), "key").unwrap();
        assert!(file.adopt().is_err());
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "key");
    }
}
