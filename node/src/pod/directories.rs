//! Records which directories a sandbox's containers hold. If `mv` or `cp` has replaced one, as on the way to another
//! disk, they would go on writing to the old one. Everything blocks.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use utils::AtomicFile;

/// In the sandbox's directory, which does not outlast a reboot, and neither do device numbers.
const FILE: &str = "directories.json";

#[derive(Serialize, Deserialize)]
struct Directory {
    /// Relative if it is in the data directory.
    path: PathBuf,
    device: u64,
    inode: u64,
}

/// Records the layers and `others`, unless an earlier container of the sandbox has done so.
pub fn record(sandbox_dir: &Path, data_dir: &Path, others: &[PathBuf]) -> io::Result<()> {
    let file = sandbox_dir.join(FILE);
    if file.exists() {
        return Ok(());
    }
    let describe = |path: &PathBuf| {
        let meta = fs::metadata(path).ok()?;
        Some(Directory {
            path: path.strip_prefix(data_dir).unwrap_or(path).to_owned(),
            device: meta.dev(),
            inode: meta.ino(),
        })
    };
    let layers = ["containers", "images/layers"].map(|name| data_dir.join(name));
    let directories = Vec::from_iter(layers.iter().chain(others).filter_map(describe));
    AtomicFile::new(&file).without_sync().write(serde_json::to_vec(&directories)?)
}

/// Returns a recorded directory that is gone, or is now another one.
pub fn find_replaced(sandbox_dir: &Path, data_dir: &Path) -> Option<PathBuf> {
    let recorded: Vec<Directory> = serde_json::from_slice(&fs::read(sandbox_dir.join(FILE)).ok()?).ok()?;
    let is_replaced = |dir: &&Directory| match fs::metadata(data_dir.join(&dir.path)) {
        Ok(meta) => meta.dev() != dir.device || meta.ino() != dir.inode,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    recorded.iter().find(is_replaced).map(|dir| data_dir.join(&dir.path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_of_the_data_directory_is_told_from_a_rename() {
        let root = tempfile::tempdir().expect("a directory");
        let [old, renamed, copy] = ["old", "renamed", "copy"].map(|name| root.path().join(name));
        for dir in [&old, &copy] {
            fs::create_dir_all(dir.join("v")).expect("created");
        }
        record(root.path(), &old, &[old.join("v")]).expect("recorded");
        fs::rename(&old, &renamed).expect("renamed");
        assert_eq!(find_replaced(root.path(), &renamed), None);
        assert_eq!(find_replaced(root.path(), &copy), Some(copy.join("v")));
    }
}
