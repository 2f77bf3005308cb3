//! Finds the directories in which a container has written data that goes with it.

use std::{
    collections::{BTreeMap, VecDeque},
    path::{Path, PathBuf},
    time::{Instant, SystemTime},
};

use api::cluster_api::observations::WrittenDirectory;
use runtime::WritableTree;

use super::{bounded, filesystem::Entry};

/// The search is breadth first, so a large tree still shows where it is.
const MAX_VISITED: usize = 2000;
const MAX_REPORTED: usize = 3;
/// Directories for what a program can do without after a restart, at any depth.
const DISPOSABLE_DIRECTORIES: &[&str] =
    &["tmp", "temp", "run", "cache", ".cache", "log", "logs", "etc", "usr", "__pycache__", "node_modules", ".npm"];
const DISPOSABLE_EXTENSIONS: &[&str] = &["pid", "log", "lock", "pyc", "tmp"];

/// Counts the files that have changed since the container was `created`. Largest first.
///
/// A file belongs to the outermost directory in which the image has nothing, since a volume there hides nothing and
/// has all of a program's data. Without one, it belongs to its parent.
pub fn directories(
    trees: &[WritableTree],
    is_in_image: impl Fn(&Path) -> bool,
    created: SystemTime,
    deadline: Instant,
) -> Vec<WrittenDirectory> {
    let mut bytes = BTreeMap::<(PathBuf, bool), u64>::new();
    let mut pending: VecDeque<_> = trees.iter().map(|tree| (tree, PathBuf::new(), None)).collect();
    let mut budget = MAX_VISITED;
    while let Some((tree, relative, outermost)) = pending.pop_front().filter(|_| Instant::now() < deadline) {
        let path = tree.container_path.join(&relative);
        let Some(entry) = Entry::open(&tree.host_path, &relative).ok().flatten() else { continue };
        if entry.meta.is_dir() && !has_name(path.file_name(), DISPOSABLE_DIRECTORIES) {
            let names = Vec::from_iter(entry.names().take(budget));
            budget -= names.len();
            // A volume at the path of an image's VOLUME replaces it, as intended.
            let is_own = || path.parent().is_some() && (path == tree.container_path || !is_in_image(&path));
            let outermost = outermost.or_else(|| is_own().then(|| path.components().collect::<PathBuf>()));
            pending.extend(names.into_iter().map(|name| (tree, relative.join(name), outermost.clone())));
        } else if entry.meta.is_file()
            && entry.meta.len() > 0
            && entry.meta.modified().is_ok_and(|time| time >= created)
            && !has_name(path.extension(), DISPOSABLE_EXTENSIONS)
            // Such as the history of a shell.
            && !path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
        {
            let parent = || (path.parent().unwrap_or(&path).to_owned(), true);
            let total = bytes.entry(outermost.map_or_else(parent, |it| (it, false))).or_default();
            *total = total.saturating_add(entry.meta.len());
        }
    }
    let describe = |((path, in_image), bytes): ((PathBuf, bool), u64)| WrittenDirectory {
        path: bounded(&path.to_string_lossy()),
        bytes,
        in_image,
    };
    let mut found = Vec::from_iter(bytes.into_iter().map(describe));
    found.sort_by_key(|it| std::cmp::Reverse(it.bytes));
    found.truncate(MAX_REPORTED);
    found
}

fn has_name(name: Option<&std::ffi::OsStr>, names: &[&str]) -> bool {
    name.and_then(|name| name.to_str()).is_some_and(|name| names.contains(&name))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink, time::Duration};

    use super::*;

    #[test]
    fn finds_data_but_neither_disposable_files_nor_what_a_link_leads_to() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            "upper/var/lib/db/a/b",
            "upper/var/lib/db/c",
            "upper/tmp/d",
            "upper/app/e.pid",
            "upper/app/h",
            "upper/root/.ash_history",
            "volume/f",
            "host/g",
        ];
        for path in files.map(|path| root.path().join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "12345").unwrap();
        }
        symlink(root.path().join("host"), root.path().join("upper/link")).unwrap();
        let trees = [("upper", "/"), ("volume", "/data")]
            .map(|(dir, path)| WritableTree { host_path: root.path().join(dir), container_path: path.into() });
        let is_in_image = |path: &Path| ["/app", "/data", "/var", "/var/lib"].iter().any(|it| path == Path::new(it));
        let find = |created| directories(&trees, is_in_image, created, Instant::now() + Duration::from_secs(600));
        let found = Vec::from_iter(find(SystemTime::UNIX_EPOCH).into_iter().map(|it| (it.path, it.bytes, it.in_image)));
        let expected = [("/var/lib/db", 10, false), ("/app", 5, true), ("/data", 5, false)];
        assert_eq!(found, expected.map(|(path, bytes, in_image)| (path.to_owned(), bytes, in_image)));
        assert_eq!(find(SystemTime::now() + Duration::from_secs(60)), []);
    }
}
