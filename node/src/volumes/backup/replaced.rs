//! Keeps the data that a restore overwrites, in `.HANDLE.replaced/NUMBER` beside the volume. Everything blocks.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use host::{project_quota, util::fs_tree};
use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};

/// Includes the first, which always stays: after several restores in a row, only its data is in no backup.
const MAX_COPIES: usize = 3;

/// Keeps two restores from choosing one number.
static EXCHANGE_LOCK: Mutex<()> = Mutex::new(());

/// Puts `new` in the place of `volume`, and returns where the volume's data is now. That is never in a staging
/// directory, which would be removed after a crash.
pub fn exchange(new: &Path, volume: &Path) -> io::Result<PathBuf> {
    let _exclusive = EXCHANGE_LOCK.lock();
    let copies = copies_of(volume);
    DirBuilder::new().recursive(true).mode(0o700).create(&copies)?;
    let numbers = fs::read_dir(&copies)?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let mut numbers = Vec::from_iter(numbers);
    numbers.sort_unstable();
    let number = u64::from(numbers.last().copied().unwrap_or(0)) + 1;
    let kept = copies.join(number.to_string());
    fs::rename(new, &kept)?;
    if let Err(error) = renameat_with(CWD, &kept, CWD, volume, RenameFlags::EXCHANGE) {
        fs::rename(&kept, new)?;
        return Err(error.into());
    }
    if let Err(error) = project_quota::release_renamed(&kept, volume) {
        tracing::warn!(dir = %kept.display(), %error, "failed to clear the quota of replaced data");
    }
    if numbers.len() >= MAX_COPIES {
        let second = copies.join(numbers[1].to_string());
        if let Err(error) = fs_tree::remove(&second) {
            tracing::warn!(dir = %second.display(), %error, "failed to remove replaced data of a volume");
        }
    }
    Ok(kept)
}

/// Removes all replaced data of a volume.
pub fn remove(volume: &Path) -> io::Result<()> {
    let copies = copies_of(volume);
    // For a long handle the name is too long, and removing it would fail.
    if copies.exists() { fs_tree::remove(&copies) } else { Ok(()) }
}

/// Returns the directory of all replaced data of a volume.
pub fn copies_of(volume: &Path) -> PathBuf {
    volume.with_file_name(format!(".{}.replaced", volume.file_name().unwrap_or_default().display()))
}
