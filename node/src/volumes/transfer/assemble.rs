//! The layout of a staging directory. Turns its files into the volume's tree, and back for another pass.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, BufRead, BufReader},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use files::{Entry, Kind, tree::Inode, tree_writer::TreeWriter, walk::Walk, xattr_name};
use host::{project_quota, util::fs_tree};
use rustix::fs::removexattr;
use volume_protocol::moves::{FileId, Message};

use super::Error;

pub struct Layout {
    pub dir: PathBuf,
    /// Has the volume's name, from which its quota's project is derived. No file can be renamed into another project.
    project: PathBuf,
}

impl Layout {
    pub fn new(dir: PathBuf, handle: &str) -> Layout {
        Layout { project: dir.join(handle), dir }
    }

    pub fn create(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.project)?;
        // The volume's files would inherit it. Usually there is none.
        let _ = removexattr(&self.project, "system.posix_acl_default");
        // Unlimited until a pod mounts the volume, since deleted files stay until the end of a pass.
        project_quota::set_limit(&self.project, 0)
    }

    pub fn files(&self) -> PathBuf {
        self.project.join("files")
    }

    pub fn file(&self, (device, inode): FileId) -> PathBuf {
        self.files().join(format!("{device}-{inode}"))
    }

    pub fn file_ids(&self) -> io::Result<Vec<FileId>> {
        let parse = |name: &str| -> Option<FileId> {
            let (device, inode) = name.split_once('-')?;
            Some((device.parse().ok()?, inode.parse().ok()?))
        };
        let mut ids = Vec::new();
        for entry in fs::read_dir(self.files())? {
            ids.extend(entry?.file_name().to_str().and_then(parse));
        }
        Ok(ids)
    }

    /// Holds the `Entry` messages of the latest final pass.
    pub fn entries(&self) -> PathBuf {
        self.dir.join(".entries")
    }

    pub fn tree(&self) -> PathBuf {
        self.project.join("tree")
    }

    pub fn assemble(&self, check_space: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        fs::create_dir(self.tree())?;
        let mut writer = TreeWriter::new(&self.tree())?;
        self.for_each_entry(|entry, id| {
            check_space()?;
            writer.add(&entry, |path| fs::rename(self.file(id), path)).map_err(Error::file(&entry.path))
        })?;
        Ok(writer.finish()?)
    }

    /// Lists the tree as the source did, and compares the two lists.
    pub fn verify(&self) -> Result<(), Error> {
        let root = Inode::root(&self.tree())?;
        let mut walk = Walk::new(Path::new(""));
        self.for_each_entry(|mut expected, _| {
            let found = match walk.next_path() {
                Some(path) => walk.visit(&root, &path).map_err(Error::file(&path))?.map(|found| found.entry),
                None => None,
            };
            if let Some(found) = &found {
                allow_for_file_system(&mut expected, found);
            }
            if found.as_ref() == Some(&expected) {
                Ok(())
            } else {
                Err(Error::Mismatch(format!("{:?}", expected.path)))
            }
        })?;
        walk.next_path().map_or(Ok(()), |extra| Err(Error::Mismatch(format!("{extra:?}"))))
    }

    /// Removes the tree, which may be incomplete. A file that cannot be taken back is sent again.
    pub fn disassemble(&self) -> Result<(), Error> {
        let Ok(root) = Inode::root(&self.tree()) else { return Ok(()) };
        let taken = self.for_each_entry(|entry, id| {
            if matches!(entry.kind, Kind::File(_)) {
                // Succeeds only if no part of the path is a symlink.
                let inode = root.open(Path::new(&entry.path))?;
                if !inode.metadata()?.is_file() {
                    return Err(Error::Protocol);
                }
                for (name, _) in inode.xattrs()? {
                    removexattr(inode.path(), xattr_name::decode(&name)).map_err(io::Error::from)?;
                }
                fs::rename(self.tree().join(&entry.path), self.file(id))?;
            }
            Ok(())
        });
        if let Err(error) = taken {
            tracing::debug!(%error, "found an incomplete tree of a volume that is being moved");
        }
        Ok(fs_tree::remove(&self.tree())?)
    }

    fn for_each_entry(&self, mut visit: impl FnMut(Entry, FileId) -> Result<(), Error>) -> Result<(), Error> {
        let mut list = BufReader::new(File::open(self.entries())?);
        while !list.fill_buf()?.is_empty() {
            let Message::Entry { entry, id } = Message::read(&mut list, &mut Vec::new())? else {
                return Err(Error::Protocol);
            };
            visit(entry, id)?;
        }
        Ok(())
    }
}

/// Some file systems store only whole seconds, and only 32 bits of them.
fn allow_for_file_system(expected: &mut Entry, found: &Entry) {
    if found.mtime == (expected.mtime.0, 0) || i32::try_from(expected.mtime.0).is_err() {
        expected.mtime = found.mtime;
    }
}
