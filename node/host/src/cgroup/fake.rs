//! Cgroup hierarchies in a temporary directory, for tests. Files appear when they are written, and keep the last value.

use std::fs;

use super::{Cgroups, Hierarchy};

pub struct Tree {
    pub cgroups: Cgroups,
    dir: tempfile::TempDir,
}

impl Tree {
    /// A unified hierarchy with these space-separated controllers.
    pub fn v2(controllers: &str) -> Tree {
        let dir = tempfile::tempdir().unwrap();
        let hierarchies = vec![Hierarchy { mount: dir.path().to_owned(), controllers: Vec::new() }];
        let tree = Tree::new(dir, hierarchies);
        tree.write("cgroup.controllers", controllers);
        tree
    }

    /// One v1 hierarchy per controller, in a directory of that name.
    pub fn v1(controllers: &[&str]) -> Tree {
        let dir = tempfile::tempdir().unwrap();
        let mount = |name: &&str| {
            fs::create_dir(dir.path().join(name)).unwrap();
            Hierarchy { mount: dir.path().join(name), controllers: vec![(*name).to_owned()] }
        };
        let hierarchies = controllers.iter().map(mount).collect();
        Tree::new(dir, hierarchies)
    }

    fn new(dir: tempfile::TempDir, hierarchies: Vec<Hierarchy>) -> Tree {
        Tree { cgroups: Cgroups { hierarchies, huge_page_sizes: vec![2 << 20, 1 << 30], emulated: None }, dir }
    }

    /// Writes a file, creating its directory.
    pub fn write(&self, file: &str, text: &str) {
        let path = self.dir.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Makes writes to a file fail.
    pub fn break_file(&self, file: &str) {
        fs::create_dir_all(self.dir.path().join(file)).unwrap();
    }

    pub fn remove_dir(&self, dir: &str) {
        fs::remove_dir_all(self.dir.path().join(dir)).unwrap();
    }

    /// Asserts the content of files. An empty string stands for a missing file.
    #[track_caller]
    pub fn assert_files(&self, expected: &[(&str, &str)]) {
        for (file, text) in expected {
            assert_eq!(fs::read_to_string(self.dir.path().join(file)).unwrap_or_default(), *text, "{file}");
        }
    }
}
