//! Reads the disk of a running machine, whose files come and go.

use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

use super::search::{Place, Search};

/// Image layers have programs and libraries that name private keys. So does the binary.
const IMAGE_DIRS: [&str; 3] = ["images/layers", "images/shared", "images/tmp"];
const ELF_MAGIC: &[u8] = b"\x7fELF";
const CONTAINER_LOG_DIRS: [&str; 2] = ["agent/logs", "agent/history"];

/// Searches a directory, without its key directory.
pub fn search(dir: &Path, search: &mut Search) -> Result<()> {
    let key_dir = dir.join("tls");
    for file in files(dir)? {
        let is_below = |names: &[&str]| file.ancestors().any(|parent| names.iter().any(|name| parent.ends_with(name)));
        if file.starts_with(&key_dir) || is_below(&IMAGE_DIRS) {
            continue;
        }
        let place = if is_below(&CONTAINER_LOG_DIRS) {
            Place::ContainerLog
        } else if file.ends_with("dev.log") {
            Place::Log
        } else {
            Place::Disk
        };
        if let Some(content) = read(&file)?.filter(|content| !content.starts_with(ELF_MAGIC)) {
            search.scan(place, &file.to_string_lossy(), &content);
        }
    }
    Ok(())
}

/// Lists the regular files below `root`. Follows no link, and enters no other file system, such as a pod's tmpfs.
pub fn files(root: &Path) -> Result<Vec<PathBuf>> {
    let Some(root_metadata) = unless_gone(fs::metadata(root), root)? else { return Ok(Vec::new()) };
    // On overlayfs, the device alone does not tell: a file has another than its directory.
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let mount_points = Vec::from_iter(mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new));
    let mut files = Vec::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in unless_gone(fs::read_dir(&dir), &dir)?.into_iter().flatten() {
            let path = entry?.path();
            let Some(metadata) = unless_gone(fs::symlink_metadata(&path), &path)? else { continue };
            if metadata.dev() != root_metadata.dev() && (metadata.is_dir() || mount_points.contains(&path.as_path())) {
                continue;
            }
            if metadata.is_dir() {
                pending.push(path);
            } else if metadata.is_file() {
                files.push(path);
            }
        }
    }
    Ok(files)
}

/// Returns `None` if the file does not exist.
pub fn read(file: &Path) -> Result<Option<Vec<u8>>> {
    unless_gone(fs::read(file), file)
}

fn unless_gone<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).with_context(|| format!("read {}", path.display())),
    }
}
