//! The passes in which backups and moves copy a volume that is in use. Everything blocks.

use std::{fs::File, io, time::Duration};

use serde::{Deserialize, Serialize};

use super::{file_copy, version::Version, walk::Found};

/// Its JSON is part of the volume protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pass {
    /// Copies the content of files while pods run. Another pass follows, and must see what has changed since.
    Live,
    /// Also copies names and attributes, while the pods are frozen, stopped, or prepared by a hook.
    Final,
}

/// A regular file that a pass is about to read.
pub struct SourceFile {
    pub file: File,
    /// Whether a later pass may skip the file for as long as it has the version that the walk has found.
    pub is_skippable: bool,
}

impl Pass {
    /// Opens a regular file. The wait for a lease is taken from `wait_left`, and `check` can abort it.
    pub fn open(
        self,
        found: &Found,
        wait_left: &mut Duration,
        check: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<SourceFile> {
        let file = file_copy::open(&found.inode.path(), wait_left, check)?;
        // Decided before the content is read: a writer may write and close the file during the read.
        let is_skippable = self == Pass::Live && Version::of(&found.meta).identifies_content(&file);
        Ok(SourceFile { file, is_skippable })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{tree::Inode, version::tracks_mapped_writes, walk::Walk};

    #[test]
    fn file_is_skippable_only_after_a_live_pass_without_a_writer() -> io::Result<()> {
        // Beside the test's binary, since /tmp may be a tmpfs.
        let dir = tempfile::tempdir_in(std::env::current_exe()?.with_file_name(""))?;
        let writer = File::create(dir.path().join("f"))?;
        let found = Walk::new(Path::new("")).visit(&Inode::root(dir.path())?, Path::new("f"))?.expect("a file");
        let version = Version::of(&found.meta);
        let is_settled = || Ok(version.is_settled(jiff::Timestamp::now().as_nanosecond()).then_some(()));
        harness::wait::wait("settled file", harness::wait::seconds(30), is_settled).expect("settled");
        let open = |pass: Pass| pass.open(&found, &mut Duration::default(), &|| Ok(()));

        assert!(!open(Pass::Live)?.is_skippable);
        let is_supported = tracks_mapped_writes(&writer);
        drop(writer);
        assert_eq!(open(Pass::Live)?.is_skippable, is_supported);
        assert!(!open(Pass::Final)?.is_skippable);
        Ok(())
    }
}
