//! Finds the manifests in a directory tree, following symlinks, and says why it skips any other entry.

use std::{
    collections::{BTreeMap, VecDeque},
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use input::MANIFEST_EXTENSIONS;

/// `NAME.skip` disables the file or directory `NAME`.
const SKIP_EXTENSION: &str = "skip";
/// Bounds the work of each poll if a link leads to a huge tree.
const MAX_DIRECTORIES: usize = 10_000;

/// Changes when a file is edited.
#[derive(PartialEq, Eq)]
pub struct FileStamp {
    modified: Option<SystemTime>,
    size: u64,
    /// Tells the targets of a switched link apart. In the Nix store, all files have the same time.
    target: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum Skip {
    #[error("its extension is not .yaml, .yml or .json")]
    Extension,
    #[error("its name starts with a dot")]
    Hidden,
    #[error("a .skip file disables it")]
    Disabled,
    #[error("it is not a regular file")]
    SpecialFile,
    #[error("it is the same directory as {}", .0.display())]
    Duplicate(PathBuf),
    #[error("it is a link to a directory that contains it")]
    Loop,
    #[error("there are more than {MAX_DIRECTORIES} directories; this one and the rest are not read")]
    TooManyDirectories,
    #[error("cannot read it, or the target of its link: {0}")]
    Unreadable(#[from] io::Error),
}

#[derive(Default)]
pub struct Scan {
    pub found: BTreeMap<PathBuf, FileStamp>,
    pub skipped: BTreeMap<PathBuf, Skip>,
    /// The path under which each directory was read, by its canonical path.
    visited: BTreeMap<PathBuf, PathBuf>,
    /// Symlinks are last, so that a directory is read under its own name if it has one in the tree.
    pending: VecDeque<PathBuf>,
}

impl Scan {
    pub fn of(root: &Path) -> Scan {
        let mut scan = Scan { pending: [root.to_owned()].into(), ..Scan::default() };
        while let Some(dir) = scan.pending.pop_front() {
            if scan.visited.len() >= MAX_DIRECTORIES {
                scan.skipped.insert(dir, Skip::TooManyDirectories);
                break;
            }
            if let Err(reason) = scan.read_dir(root, &dir) {
                scan.skipped.insert(dir, reason);
            }
        }
        scan
    }

    fn read_dir(&mut self, root: &Path, dir: &Path) -> Result<(), Skip> {
        let target = dir.canonicalize()?;
        // A link such as `..` would also bring in all that lies beside the manifests.
        let mut parents = dir.ancestors().skip(1).take_while(|parent| parent.starts_with(root));
        if dir.is_symlink() && parents.any(|parent| parent.canonicalize().is_ok_and(|it| it.starts_with(&target))) {
            return Err(Skip::Loop);
        }
        if let Some(first) = self.visited.get(&target) {
            return Err(Skip::Duplicate(first.clone()));
        }
        self.visited.insert(target, dir.to_owned());
        let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        for path in paths {
            if let Err(reason) = self.add(&path) {
                self.skipped.insert(path, reason);
            }
        }
        Ok(())
    }

    fn add(&mut self, path: &Path) -> Result<(), Skip> {
        if path.file_name().is_none_or(|name| name.as_encoded_bytes().starts_with(b".")) {
            return Err(Skip::Hidden);
        }
        if path.with_added_extension(SKIP_EXTENSION).exists() {
            return Err(Skip::Disabled);
        }
        let metadata = fs::metadata(path)?;
        if metadata.is_dir() {
            if path.is_symlink() {
                self.pending.push_back(path.to_owned());
            } else {
                self.pending.push_front(path.to_owned());
            }
            return Ok(());
        }
        if input::has_extension(path, &[SKIP_EXTENSION]) {
            return Ok(());
        }
        if !input::has_extension(path, MANIFEST_EXTENSIONS) {
            return Err(Skip::Extension);
        }
        // Opening a FIFO would block.
        if !metadata.is_file() {
            return Err(Skip::SpecialFile);
        }
        let stamp =
            FileStamp { modified: metadata.modified().ok(), size: metadata.len(), target: path.canonicalize()? };
        self.found.insert(path.to_owned(), stamp);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn follows_links_and_explains_each_skipped_entry() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("manifests");
        let manifests = ["a.yaml", "b.YML", "c.json", "sub/g.yaml", "../git/sub/deep.yaml"];
        let others = ["d.txt", ".e.yaml", "f.yaml", "f.yaml.skip", "off/h.yaml", "off.skip", "../beside.yaml"];
        for path in manifests.iter().chain(&others).map(|name| root.join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        for (link, target) in [
            ("app", "../git"),
            ("app/up", ".."),
            ("alias", "sub"),
            ("dangling", "absent"),
            ("itself", "itself"),
            ("null.yaml", "/dev/null"),
        ] {
            symlink(target, root.join(link)).unwrap();
        }
        let scan = Scan::of(&root);
        let found: Vec<_> = scan.found.keys().map(|path| path.strip_prefix(&root).unwrap().to_str().unwrap()).collect();
        assert_eq!(found, ["a.yaml", "app/sub/deep.yaml", "b.YML", "c.json", "sub/g.yaml"]);
        let skipped = [
            (".e.yaml", "a dot"),
            ("alias", "the same directory"),
            ("app/up", "contains it"),
            ("d.txt", "extension"),
            ("dangling", "cannot read"),
            ("f.yaml", "disables"),
            ("itself", "cannot read"),
            ("null.yaml", "not a regular file"),
            ("off", "disables"),
        ];
        assert_eq!(scan.skipped.len(), skipped.len(), "{:?}", scan.skipped);
        for (name, reason) in skipped {
            assert!(scan.skipped[&root.join(name)].to_string().contains(reason), "{name}");
        }
    }
}
