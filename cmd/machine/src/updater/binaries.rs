//! The staged and previous binaries of one data directory, at `.minik8s-ID/DIGEST/NAME` beside the installed binary.
//!
//! There they can be executed and renamed into place. `NAME` is the installed binary's, because it names the process.
//! A later release finds out from this path that it is on trial, so the layout must not change.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use nix::{
    fcntl::{AT_FDCWD, AtFlags},
    unistd::{AccessFlags, access, geteuid, linkat},
};
use reporting::{Context, Result, ensure};
use ring::digest::{SHA256, digest};

use super::process::RUNNING_BINARY;
use crate::release::sha256_file;

/// Enough to tell the data directories of one machine apart.
const ID_BYTES: usize = 6;
const DOWNLOAD_FILE: &str = "download";

pub struct Binaries {
    installed: PathBuf,
    dir: PathBuf,
}

impl Binaries {
    pub fn new(installed: &Path, data_dir: &Path) -> Binaries {
        let data_dir = data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned());
        let id = hex::encode(&digest(&SHA256, data_dir.as_os_str().as_encoded_bytes()).as_ref()[..ID_BYTES]);
        Binaries { installed: installed.to_owned(), dir: installed.with_file_name(format!(".minik8s-{id}")) }
    }

    pub fn is_writable(&self) -> bool {
        access(parent(&self.installed), AccessFlags::W_OK).is_ok()
    }

    pub fn create(&self) -> Result<()> {
        let dir = self.dir.display();
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir).with_context(|| format!("create {dir}"))?;
        ensure!(self.is_own_dir(), "{dir} is a link, or belongs to another user: delete it");
        Ok(())
    }

    pub fn path(&self, digest: &str) -> PathBuf {
        self.dir.join(digest).join(self.installed.file_name().unwrap_or_default())
    }

    pub fn download_path(&self) -> PathBuf {
        self.dir.join(DOWNLOAD_FILE)
    }

    /// Verifies the content.
    pub fn contains(&self, digest: &str) -> bool {
        sha256_file(&self.path(digest)).is_ok_and(|found| found == digest)
    }

    /// Makes the download executable if it has this digest.
    pub fn accept_download(&self, digest: &str) -> Result<()> {
        let download = self.download_path();
        let found = sha256_file(&download).with_context(|| format!("read {}", download.display()))?;
        ensure!(found == digest, "the downloaded binary does not match its checksum");
        self.add(digest, |path| {
            let mode = fs::metadata(RUNNING_BINARY)?.mode() & 0o755;
            fs::set_permissions(&download, Permissions::from_mode(mode))?;
            fs::rename(&download, path)
        })
    }

    /// Keeps the running binary, whose file another process may have replaced.
    pub fn keep_running(&self, digest: &str) -> Result<()> {
        self.add(digest, |path| {
            // A link needs no space, but a deleted file cannot get one.
            linkat(AT_FDCWD, RUNNING_BINARY, AT_FDCWD, path, AtFlags::AT_SYMLINK_FOLLOW)
                .or_else(|_| fs::copy(RUNNING_BINARY, path).map(drop))
        })
    }

    /// Fails if the installed binary is neither of these, so that one installed by hand is never overwritten.
    pub fn check_installed(&self, digests: [&str; 2]) -> Result<()> {
        let path = self.installed.display();
        let found = sha256_file(&self.installed).with_context(|| format!("read {path}"))?;
        ensure!(
            digests.contains(&found.as_str()),
            "{path} was replaced while minik8s was running: continue once that machine runs it"
        );
        Ok(())
    }

    pub fn install(&self, digest: &str) -> Result<()> {
        fs::rename(self.path(digest), &self.installed)
            .and_then(|()| File::open(parent(&self.installed))?.sync_all())
            .with_context(|| format!("replace {}", self.installed.display()))
    }

    /// Deletes all but the binaries with these digests. Without any, deletes the directory too.
    pub fn prune(&self, kept: &[&str]) -> Result<()> {
        if !self.is_own_dir() {
            return Ok(());
        }
        let prune = || -> io::Result<()> {
            if kept.is_empty() {
                return remove(&self.dir);
            }
            for entry in fs::read_dir(&self.dir)? {
                let path = entry?.path();
                if !kept.iter().any(|digest| path.ends_with(digest)) {
                    remove(&path)?;
                }
            }
            Ok(())
        };
        prune().with_context(|| format!("delete binaries in {}", self.dir.display()))
    }

    /// In a directory such as `/tmp`, another user can take the name first.
    fn is_own_dir(&self) -> bool {
        fs::symlink_metadata(&self.dir).is_ok_and(|dir| dir.is_dir() && dir.uid() == geteuid().as_raw())
    }

    /// Adds the file that `create` puts at the given path, and waits for the disk.
    fn add(&self, digest: &str, create: impl FnOnce(&Path) -> io::Result<()>) -> Result<()> {
        let path = self.path(digest);
        let add = || -> io::Result<()> {
            remove(parent(&path))?;
            fs::create_dir(parent(&path))?;
            create(&path)?;
            [path.as_path(), parent(&path), &self.dir].into_iter().try_for_each(|path| File::open(path)?.sync_all())
        };
        add().with_context(|| format!("write {}", path.display()))
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installs_only_a_verified_download_over_a_known_binary() {
        let dir = tempfile::tempdir().unwrap();
        let installed = dir.path().join("minik8s");
        let [old, new] = ["old", "new"].map(|content| hex::encode(digest(&SHA256, content.as_bytes())));
        let binaries = Binaries::new(&installed, dir.path());
        binaries.create().unwrap();
        for (content, is_accepted) in [("ne", false), ("new", true)] {
            fs::write(binaries.download_path(), content).unwrap();
            assert_eq!(binaries.accept_download(&new).is_ok(), is_accepted);
            assert_eq!(binaries.path(&new).exists(), is_accepted);
        }
        for (content, is_known) in [("by hand", false), ("old", true)] {
            fs::write(&installed, content).unwrap();
            assert_eq!(binaries.check_installed([&old, &new]).is_ok(), is_known);
        }
        binaries.prune(&[&new]).unwrap();
        binaries.install(&new).unwrap();
        binaries.prune(&[]).unwrap();
        assert_eq!(fs::read_to_string(&installed).unwrap(), "new");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn does_not_follow_a_link_in_place_of_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let binaries = Binaries::new(&dir.path().join("minik8s"), dir.path());
        fs::create_dir_all(dir.path().join("other/data")).unwrap();
        std::os::unix::fs::symlink("other", &binaries.dir).unwrap();
        assert!(binaries.create().is_err());
        binaries.prune(&["digest"]).unwrap();
        assert!(dir.path().join("other/data").exists());
    }
}
