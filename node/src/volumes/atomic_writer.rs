//! Updates a directory of small files atomically.
//!
//! The files are in a versioned directory that `..data` points to, and the container sees symlinks through `..data`. An
//! update writes a new directory and swaps `..data` with one rename, so a reader sees either all of the old content or
//! all of the new. Mount points created in the volume are left alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use host::{mounts::MOUNT_POINT_MARK, util::fs_tree};
use jiff::Timestamp;

/// The link that is swapped.
const DATA_LINK: &str = "..data";
const NEXT_DATA_LINK: &str = "..data_tmp";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct File {
    pub content: Vec<u8>,
    pub mode: u32,
    /// The owner; `None` leaves the file to root.
    pub uid: Option<u32>,
}

/// Relative paths with their content.
pub type Payload = BTreeMap<String, File>;

/// Normalizes a payload path. Rejects paths that escape the volume or start with the reserved `..` prefix.
fn normalize_path(path: &str) -> io::Result<String> {
    let names: Vec<&str> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    let reason = match names.first() {
        _ if path.starts_with('/') || names.contains(&"..") => "leads out of the volume",
        Some(first) if first.starts_with("..") => "must not start with '..'",
        Some(_) if !path.contains('\0') => return Ok(names.join("/")),
        Some(_) | None => "is not a valid file name",
    };
    Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{path:?} {reason}")))
}

/// Makes `dir` contain exactly `payload`, owned by `group`. Returns whether anything changed.
pub fn write(dir: &Path, payload: &Payload, group: Option<u32>) -> io::Result<bool> {
    let cleaned = payload.iter().map(|(path, file)| Ok((normalize_path(path)?, file)));
    let payload = &cleaned.collect::<io::Result<BTreeMap<String, &File>>>()?;
    fs::create_dir_all(dir)?;
    let current = fs::read_link(dir.join(DATA_LINK)).ok();
    let is_changed = !current.is_some_and(|current| is_up_to_date(&dir.join(current), payload, group));
    let written = if is_changed { write_version(dir, payload, group) } else { Ok(()) };
    // Links come last, so that a watcher can read a file as soon as it appears. This also runs without a change, to
    // complete an update that was interrupted.
    let linked = written.and_then(|()| sync_links(dir, payload));
    linked.and(remove_unused_versions(dir)).map(|()| is_changed)
}

/// Writes a new version, and points `..data` to it.
fn write_version(dir: &Path, payload: &BTreeMap<String, &File>, group: Option<u32>) -> io::Result<()> {
    // Configuration watchers detect an update by a file's resolved path, so a name is never used again.
    let next = Timestamp::now().strftime("..%Y_%m_%d_%H_%M_%S.%9f").to_string();
    let version_dir = dir.join(&next);
    fs::create_dir(&version_dir)?;
    // With set-group-ID, the directories that are made below belong to the group too.
    let mode = if group.is_some() { 0o2755 } else { 0o755 };
    for dir in [dir, version_dir.as_path()] {
        std::os::unix::fs::chown(dir, None, group)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(mode))?;
    }
    for (path, file) in payload {
        write_file(&version_dir, path, file, group)?;
    }
    let _ = fs::remove_file(dir.join(NEXT_DATA_LINK));
    symlink(&next, dir.join(NEXT_DATA_LINK))?;
    fs::rename(dir.join(NEXT_DATA_LINK), dir.join(DATA_LINK))
}

/// Leaves exactly one link through `..data` for each top-level name of the payload.
fn sync_links(dir: &Path, payload: &BTreeMap<String, &File>) -> io::Result<()> {
    let mut missing: BTreeSet<&str> = payload.keys().filter_map(|path| path.split('/').next()).collect();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !missing.remove(name.as_str()) && name != DATA_LINK && entry.file_type()?.is_symlink() {
            fs::remove_file(entry.path())?;
        }
    }
    missing.into_iter().try_for_each(|name| symlink(Path::new(DATA_LINK).join(name), dir.join(name)))
}

/// Removes replaced and incomplete versions. Stored ones may also be named `..v0` and `..v1`.
fn remove_unused_versions(dir: &Path) -> io::Result<()> {
    let current = match fs::read_link(dir.join(DATA_LINK)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => PathBuf::new(),
        current => current?,
    };
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if matches!(name.as_encoded_bytes(), [b'.', b'.', b'v' | b'0'..=b'9', ..]) && name != current {
            fs_tree::remove(&dir.join(name))?;
        }
    }
    Ok(())
}

fn write_file(version_dir: &Path, path: &str, file: &File, group: Option<u32>) -> io::Result<()> {
    let target = version_dir.join(path);
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&target)?;
    fs::write(&target, &file.content)?;
    if file.uid.is_some() || group.is_some() {
        std::os::unix::fs::chown(&target, file.uid, group)?;
    }
    fs::set_permissions(&target, fs::Permissions::from_mode(effective_mode(file, group)))
}

/// A group that owns the volume must be able to read its files.
fn effective_mode(file: &File, group: Option<u32>) -> u32 {
    let mode = if group.is_some() { file.mode | 0o440 } else { file.mode };
    mode & 0o777
}

/// Whether `version_dir` holds these files, with their modes, and no others.
fn is_up_to_date(version_dir: &Path, payload: &BTreeMap<String, &File>, group: Option<u32>) -> bool {
    let files_match = payload.iter().all(|(path, file)| {
        let path = version_dir.join(path);
        fs::metadata(&path).is_ok_and(|meta| meta.permissions().mode() & 0o777 == effective_mode(file, group))
            && fs::read(&path).is_ok_and(|content| content == file.content)
    });
    files_match && count_files(version_dir).is_some_and(|n| n == payload.len())
}

/// Counts the files below `dir`, except mount points that the runtime has created there.
fn count_files(dir: &Path) -> Option<usize> {
    let mut files = 0;
    for entry in fs::read_dir(dir).ok()? {
        let entry = entry.ok()?;
        let meta = entry.metadata().ok()?;
        files += if meta.is_dir() {
            count_files(&entry.path())?
        } else {
            usize::from(meta.permissions().mode() & MOUNT_POINT_MARK == 0)
        };
    }
    Some(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        let file = |content: &str| File { content: content.into(), mode: 0o640, uid: None };
        files.iter().map(|(path, content)| ((*path).to_owned(), file(content))).collect()
    }

    fn visible_files(dir: &Path) -> Vec<(String, String)> {
        let mut out = Vec::new();
        for entry in fs::read_dir(dir).expect("a directory").map(|e| e.expect("an entry")) {
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.starts_with("..") && entry.path().is_file() {
                out.push((name, fs::read_to_string(entry.path()).expect("a file")));
            }
        }
        out.sort();
        out
    }

    #[test]
    fn updates_content_atomically() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let dir = temp_dir.path().join("volume");
        assert!(write(&dir, &payload(&[("a", "1"), ("sub/b", "2")]), None).expect("written"));
        assert_eq!(visible_files(&dir), [("a".to_owned(), "1".to_owned())]);
        assert_eq!(fs::read_to_string(dir.join("sub/b")).expect("a file"), "2");
        let mode = fs::metadata(dir.join("a")).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o640);

        assert!(!write(&dir, &payload(&[("a", "1"), ("sub/b", "2")]), None).expect("unchanged"));
        let before = fs::read_link(dir.join(DATA_LINK)).expect("a link");
        assert!(write(&dir, &payload(&[("a", "3"), ("c", "4")]), None).expect("written"));
        assert_ne!(fs::read_link(dir.join(DATA_LINK)).expect("a link"), before);
        assert_eq!(visible_files(&dir), [("a".to_owned(), "3".to_owned()), ("c".to_owned(), "4".to_owned())]);
        assert!(!dir.join("sub").exists() && !dir.join(before).exists());
    }

    #[test]
    fn updates_a_file_whose_mode_alone_changed() {
        for (group, expected) in [(None, 0o600), (Some(nix::unistd::getegid().as_raw()), 0o640)] {
            let dir = tempfile::tempdir().expect("a directory");
            let write_with_mode = |mode| {
                let payload = [("a".to_owned(), File { mode, ..File::default() })].into();
                write(dir.path(), &payload, group).expect("written")
            };
            assert_eq!([0o644, 0o600, 0o600].map(write_with_mode), [true, true, false]);
            assert_eq!(fs::metadata(dir.path().join("a")).expect("a file").permissions().mode() & 0o777, expected);
        }
    }

    #[test]
    fn paths_cannot_leave_the_volume() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        for bad in ["../x", "/etc/passwd", "a/../../b", "..data", "..data/x", "", ".", "./..data", "a\0"] {
            assert!(write(&temp_dir.path().join("v"), &payload(&[(bad, "")]), None).is_err(), "{bad}");
        }
    }

    #[test]
    fn normalizes_paths() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let files = payload(&[("./x", "1"), ("a/./b", "2"), ("a//c", "3"), ("d/", "4"), (".hidden", "5")]);
        assert!(write(temp_dir.path(), &files, None).expect("written"));
        let found =
            ["x", "a/b", "a/c", "d", ".hidden"].map(|path| fs::read_to_string(temp_dir.path().join(path)).expect(path));
        assert_eq!(found, ["1", "2", "3", "4", "5"]);
        assert!(!write(temp_dir.path(), &files, None).expect("unchanged"));
    }

    #[test]
    fn keeps_one_version_and_never_reuses_its_name() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let dir = temp_dir.path();
        fs::create_dir(dir.join("..v0")).expect("made");
        symlink("..v0", dir.join(DATA_LINK)).expect("linked");
        let resolved = ["1", "2", "3"].map(|content| {
            write(dir, &payload(&[("a", content)]), None).expect("written");
            dir.join("a").canonicalize().expect("a file")
        });
        assert_eq!(BTreeSet::from(resolved).len(), 3);
        assert!(write(dir, &payload(&[("b", ""), ("b/c", "")]), None).is_err());
        assert_eq!(visible_files(dir), [("a".to_owned(), "3".to_owned())]);
        assert_eq!(fs::read_dir(dir).expect("listed").count(), 3, "a, ..data and its target");
    }
}
