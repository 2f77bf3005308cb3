//! Finds nodes by their paths. Paths that ascend cost one pass over each tree in total.

use std::{
    ffi::{OsStr, OsString},
    path::Path,
};

use rustic_core::{Id, repofile::Node};

use super::{Nodes, subtree};
use crate::{Result, blobs::Blobs};

pub struct Cursor {
    root: Id,
    /// One for each component of the last path.
    levels: Vec<Level>,
}

struct Level {
    tree: Id,
    nodes: Nodes,
    sought: OsString,
    /// The first node that is not before `sought`.
    current: Option<Node>,
}

impl Cursor {
    pub fn new(root: Id) -> Cursor {
        Cursor { root, levels: Vec::new() }
    }

    pub fn rewind(&mut self) {
        self.levels.clear();
    }

    /// Returns `None` also for the root, which has no node.
    pub fn find(&mut self, blobs: &Blobs, path: &Path) -> Result<Option<&Node>> {
        let mut tree = Some(self.root);
        let mut found = None;
        for (depth, name) in path.iter().enumerate() {
            let Some(id) = tree else { return Ok(None) };
            self.seek(blobs, depth, id, name).inspect_err(|_| self.levels.truncate(depth))?;
            let Some(node) = self.levels[depth].current.as_ref().filter(|node| node.name() == name) else {
                return Ok(None);
            };
            tree = subtree(node);
            found = Some(depth);
        }
        Ok(found.and_then(|depth| self.levels[depth].current.as_ref()))
    }

    fn seek(&mut self, blobs: &Blobs, depth: usize, tree: Id, name: &OsStr) -> Result<()> {
        if self.levels.get(depth).is_none_or(|level| level.tree != tree || level.sought.as_os_str() > name) {
            self.levels.truncate(depth);
            let mut nodes = Nodes::of(blobs, &tree)?;
            let current = nodes.next().transpose()?;
            self.levels.push(Level { tree, nodes, sought: OsString::new(), current });
        }
        let level = &mut self.levels[depth];
        name.clone_into(&mut level.sought);
        while level.current.as_ref().is_some_and(|node| &*node.name() < name) {
            level.current = level.nodes.next().transpose()?;
        }
        Ok(())
    }
}
