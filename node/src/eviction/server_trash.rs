//! Counts the deleted objects that a server in the same data directory keeps as free space, so that they cause no
//! eviction and fail no pull. The server removes them once its disk is really short.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use api::cluster_api::trash;
use parking_lot::Mutex;

/// The trash of this process's server, for code that checks a disk far from the agent's state.
static TRASH_DIR: Mutex<Option<PathBuf>> = Mutex::new(None);

pub fn register(data_dir: &Path) {
    *TRASH_DIR.lock() = Some(data_dir.join(trash::DIRECTORY));
}

/// Returns the bytes that count as available on the file system of `dir`, which has `free` bytes. Blocks.
pub fn available_bytes(dir: &Path, free: u64) -> u64 {
    dir.metadata().map_or(free, |dir| available_bytes_on(dir.dev(), free))
}

pub fn available_bytes_on(device: u64, free: u64) -> u64 {
    let trash_dir = TRASH_DIR.lock().clone();
    trash_dir.map_or(free, |trash_dir| with_trash(&trash_dir, device, free))
}

fn with_trash(trash_dir: &Path, device: u64, free: u64) -> u64 {
    let Ok(entries) = fs::read_dir(trash_dir) else { return free };
    let files = entries.flatten().filter_map(|entry| entry.metadata().ok());
    let bytes: u64 = files.filter(|file| file.dev() == device).map(|file| file.len()).sum();
    // A trash that fails to shrink still leaves the disk half of any threshold.
    free.saturating_add(bytes.min(free))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trash_counts_on_its_own_disk_and_up_to_the_free_space() {
        let dir = tempfile::tempdir().expect("a directory");
        let trash_dir = dir.path().join(trash::DIRECTORY);
        let device = dir.path().metadata().expect("metadata").dev();
        assert_eq!(with_trash(&trash_dir, device, 1000), 1000);
        fs::create_dir(&trash_dir).expect("created");
        for name in ["a", "b"] {
            fs::write(trash_dir.join(name), [0; 100]).expect("written");
        }
        assert_eq!([1000, 50, 0].map(|free| with_trash(&trash_dir, device, free)), [1200, 100, 0]);
        assert_eq!(with_trash(&trash_dir, device + 1, 1000), 1000);
    }
}
