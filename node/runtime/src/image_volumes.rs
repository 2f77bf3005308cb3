//! The `VOLUME` paths of an image. Each is a directory beside the container's writable layer, filled from the image, so
//! that a program such as Docker can mount an overlay on it. Everything blocks.
//!
//! Invariant: no file is copied twice, so all of a container's volumes together are no larger than its image.

use std::{
    collections::{BTreeSet, HashMap},
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use files::{
    file_copy,
    tree::Inode,
    tree_writer::TreeWriter,
    walk::{FileId, Walk, file_id},
};
use image::{ImageConfig, Root};
use nix::{errno::Errno, fcntl::OFlag};

use super::{Access, KERNEL_MOUNTS, Mount, Propagation, mount_points, oci::normalize_path};
use crate::protocol::IdRange;

/// Images declare a handful.
const MAX_VOLUMES: usize = 64;

/// Creates the volumes in `dir`, and returns their mounts. `pod_mounts` have resolved paths.
pub fn create(
    root: &Root,
    image: &ImageConfig,
    pod_mounts: &[Mount],
    dir: &Path,
    id_range: Option<IdRange>,
) -> io::Result<Vec<Mount>> {
    let mut mounts = Vec::new();
    let paths = paths(root, image, pod_mounts);
    let mut copier = Copier { first_id: id_range.map_or(0, |ids| ids.first), linked: HashMap::new() };
    for container_path in paths.iter().cloned() {
        let host_path = dir.join(mounts.len().to_string());
        fs::create_dir_all(&host_path)?;
        fs::set_permissions(&host_path, fs::Permissions::from_mode(0o755))?;
        match root.open_at(&container_path, OFlag::O_PATH | OFlag::O_DIRECTORY) {
            Ok(source) => {
                let source = Inode::root(format!("/proc/self/fd/{}", source.as_raw_fd()).as_ref())?;
                let others = paths
                    .iter()
                    .chain(pod_mounts.iter().map(|mount| &mount.container_path))
                    .filter(|path| **path != container_path);
                let hidden = Vec::from_iter(others.filter_map(|path| path.strip_prefix(&container_path).ok()));
                copier.copy_tree(&source, &host_path, &hidden)?;
            }
            Err(Errno::ENOENT) => {}
            Err(Errno::ENOTDIR) => continue,
            Err(error) => return Err(error.into()),
        }
        mounts.push(Mount { host_path, container_path, access: Access::Write, propagation: Propagation::None });
    }
    Ok(mounts)
}

/// Unlike containerd, this leaves out a path inside a volume of the pod: it would hide that volume's data, and what is
/// written there would go with the container.
fn paths(root: &Root, image: &ImageConfig, pod_mounts: &[Mount]) -> BTreeSet<PathBuf> {
    let resolve = |path: &String| mount_points::resolve_in(root, pod_mounts, &normalize_path(path.as_ref()));
    let mounted = || pod_mounts.iter().map(|mount| mount.container_path.as_path()).chain(KERNEL_MOUNTS.map(Path::new));
    let is_free = |path: &PathBuf| path.parent().is_some() && !mounted().any(|outer| path.starts_with(outer));
    image.volumes.iter().flatten().take(MAX_VOLUMES).filter_map(resolve).filter(is_free).collect()
}

struct Copier {
    /// Undoes the ID mapping of the root file system, because the copy is mounted with that mapping too.
    first_id: u32,
    /// The copy of each file that has several names.
    linked: HashMap<FileId, PathBuf>,
}

impl Copier {
    /// Leaves out the content of the directories in `hidden`, which other mounts cover.
    fn copy_tree(&mut self, source: &Inode, target: &Path, hidden: &[&Path]) -> io::Result<()> {
        let mut walk = Walk::new(Path::new(""));
        let mut writer = TreeWriter::new(target)?;
        while let Some(path) = walk.next_path() {
            if path.parent().is_some_and(|parent| hidden.contains(&parent)) {
                continue;
            }
            let Some(mut found) = walk.visit(source, &path)? else { continue };
            for id in [&mut found.entry.uid, &mut found.entry.gid] {
                *id = id.checked_sub(self.first_id).unwrap_or(*id);
            }
            writer.add(&found.entry, |new| {
                if let Some(first) = self.linked.get(&file_id(&found.meta)) {
                    return fs::hard_link(first, new);
                }
                if found.meta.nlink() > 1 {
                    self.linked.insert(file_id(&found.meta), target.join(&path));
                }
                let original = File::open(found.inode.path())?;
                file_copy::update(&original, &File::create_new(new)?, found.meta.len(), &|| Ok(()), &|| Ok(()))
            })?;
        }
        writer.finish()
    }
}
